use crate::etcd::health::ReportedEtcdMemberStatus;
use crate::facts::HostFacts;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::{ObservedPeerNode, ObservedState};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::etcd::tests::{describe_verdict, members};
use crate::reconcile::stages::plan_single_stage;
use crate::reconcile::stages::tests::{DOCUMENT, desired, desired_of};
use crate::reconcile::verdict::Verdict;
use crate::render;

fn in_takeover(virtual_ip_released: bool) -> DesiredState {
    let section = format!(
        "cluster:\n  networkAddon: none\n  virtualIP: 10.0.2.100\n  takeover: {{etcdVersion: '3.7', \
         virtualIPReleased: {virtual_ip_released}, machines: [{{name: old1, address: 10.0.2.11, role: controlplane}}]}}\n"
    );
    desired_of(&DOCUMENT.replacen("cluster:\n", &section, 1))
}

/// Returns an observation of these etcd members, which report these versions.
fn with_members(rows: &[&str], versions: &[&str]) -> ObservedState {
    let (mut observed, members) = (ObservedState::default(), members(rows));
    for (member, version) in members.iter().zip(versions) {
        let status = ReportedEtcdMemberStatus {
            version: (*version).to_owned(),
            ..Default::default()
        };
        observed.etcd.told.insert(member.id, status);
    }
    observed.etcd.members = Probe::Seen(members);
    observed.kube.cluster_minor = Some(37);
    observed
}

#[track_caller]
fn assert_plans(stage: Stage, desired: &DesiredState, observed: &ObservedState, expected: &str) {
    let planned = describe_verdict(&plan_single_stage(stage, desired, observed, 0).unwrap());
    assert!(planned.starts_with(expected), "{planned}");
}

#[test]
fn machine_joins_only_members_of_its_own_etcd_minor_version() {
    for (version, expected) in [
        ("3.7.1", "add etcd member"),
        ("3.6.5", "etcd member old2 runs etcd 3.6.5"),
    ] {
        let observed = with_members(&["a old1 a 100", "b old2 b 100"], &["3.7.0", version]);
        assert_plans(Stage::Etcd, &in_takeover(false), &observed, expected);
    }
}

#[test]
fn learner_with_another_minor_version_is_not_promoted_in_a_takeover() {
    for (desired, version, expected) in [
        (in_takeover(false), "3.7.1", "promote"),
        (
            in_takeover(false),
            "3.8.0",
            "etcd member cp2 runs etcd 3.8.0",
        ),
        (desired(), "3.8.0", "promote"),
    ] {
        let observed = with_members(&["a old1 a 100", "b cp2 b l100"], &["3.7.0", version]);
        assert_plans(Stage::Members, &desired, &observed, expected);
    }
}

#[test]
fn joining_old_control_planes_needs_the_section_and_their_kubernetes_version() {
    let mut observed = with_members(&["a old1 a 100"], &["3.7.0"]);
    let old = ObservedPeerNode {
        name: "old1".to_owned(),
        control_plane: true,
        runs_other_os: true,
        ..Default::default()
    };
    observed.kube.peers = Probe::Seen([old].into());
    observed.kube.cluster_minor = Some(36);
    for stage in [Stage::Etcd, Stage::ControlPlane] {
        assert_plans(
            stage,
            &desired(),
            &observed,
            "refusing to join: control plane old1",
        );
        assert_plans(
            stage,
            &in_takeover(false),
            &observed,
            "refusing to join with Kubernetes v1.37",
        );
    }
}

fn with_external_etcd(mut desired: DesiredState) -> DesiredState {
    (desired.etcd.start, desired.etcd.elsewhere) = (None, true);
    desired.control_planes.clear();
    desired
}

#[test]
fn first_join_waits_until_the_cluster_is_known_to_have_no_old_control_plane() {
    for (desired, joins) in [
        (desired(), "add etcd member"),
        (with_external_etcd(desired()), "Settled"),
    ] {
        for (probe, expected) in [
            (
                Probe::Unreadable("timeout".to_owned()),
                "waiting for an API server",
            ),
            (
                Probe::Seen("old1".to_owned()),
                "refusing to join: control plane old1",
            ),
            (Probe::Absent, joins),
        ] {
            let mut observed = with_members(&["a old1 a 100"], &["3.7.0"]);
            observed.kube.endpoint = Probe::Seen(());
            observed.kube.old_control_plane = probe;
            assert_plans(Stage::Etcd, &desired, &observed, expected);
        }
    }
}

#[test]
fn first_join_in_a_takeover_waits_for_the_kubernetes_version() {
    for (desired, joins) in [
        (in_takeover(false), "add etcd member"),
        (with_external_etcd(in_takeover(false)), "Settled"),
    ] {
        for (minor, expected) in [
            (None, "the kubeadm cluster"),
            (Some(36), "refusing to join with Kubernetes v1.37"),
            (Some(37), joins),
        ] {
            let mut observed = with_members(&["a old1 a 100"], &["3.7.0"]);
            observed.kube.endpoint = Probe::Seen(());
            observed.kube.cluster_minor = minor;
            assert_plans(Stage::Etcd, &desired, &observed, expected);
        }
    }
}

/// The power is cut before the machine has stored its Kubernetes version.
#[test]
fn joined_control_plane_starts_after_a_power_cut_although_no_api_server_responds() {
    let mut observed = ObservedState::default();
    observed.etcd.data = Probe::Seen(());
    observed.kube.old_control_plane = Probe::Unreadable("connection refused".to_owned());
    for stacked in [desired(), in_takeover(false)] {
        for stage in [Stage::Etcd, Stage::ControlPlane] {
            let verdict = plan_single_stage(stage, &stacked, &observed, 0);
            assert!(matches!(verdict, Some(Verdict::Act { .. })), "{verdict:?}");
        }
        let mut external = with_external_etcd(stacked);
        external.control_planes.push([10, 0, 2, 15].into());
        assert_plans(Stage::Etcd, &external, &observed, "Settled");
    }
}

#[test]
fn unreachable_old_cluster_does_not_request_a_bootstrap() {
    assert_plans(
        Stage::Etcd,
        &in_takeover(false),
        &ObservedState::default(),
        "the kubeadm cluster",
    );
}

#[test]
fn takeover_creates_missing_rbac_objects_but_no_addons() {
    let verdict = plan_single_stage(
        Stage::Cluster,
        &in_takeover(false),
        &ObservedState::default(),
        0,
    );
    let Some(Verdict::Act { actions }) = verdict else {
        panic!("no action is planned")
    };
    let [
        Action::ApplyObjects {
            objects,
            create_only: true,
            ..
        },
    ] = actions.as_slice()
    else {
        panic!("{actions:?}")
    };
    let has = |name: &str| {
        objects
            .iter()
            .any(|object| object["metadata"]["name"] == name)
    };
    assert!(has("machined-takeover") && has("machined:read-nodes"));
    assert!(!has("kube-proxy") && !has("coredns") && !has("kube-dns"));
}

#[test]
fn virtual_ip_is_off_until_the_old_machines_have_released_it() {
    let mut facts = HostFacts::with_node_ip("10.0.2.15".parse().unwrap());
    facts.interface = Some("eth0".to_owned());
    for released in [false, true] {
        let files = render::keepalived_files(&in_takeover(released).config, &facts);
        assert_eq!(files.is_some(), released);
    }
}
