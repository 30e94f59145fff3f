//! Tests planning for dedicated etcd machines (role `etcd`) and for the control planes that use
//! them.

use machine_config::Role;

use super::{NOW, settle};
use crate::etcd::membership::{EtcdMember, MemberId};
use crate::facts::HostFacts;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::ObservedState;
use crate::reconcile::stages::*;
use crate::reconcile::verdict::Verdict;

const ETCD_MACHINE: &str =
    include_str!("../../../../../config/tests/documents/accepted/etcd-machine.yaml");
const CONTROL_PLANE_WITHOUT_ETCD: &str =
    include_str!("../../../../../config/tests/documents/accepted/etcd-members.yaml");
const OWN_PEER_URL: &str = "https://10.0.2.21:2380";

fn desired(document: &str, control_planes: &[&str]) -> DesiredState {
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let address = |ip: &&str| ip.parse().unwrap();
    let facts = HostFacts {
        control_planes: control_planes.iter().map(address).collect(),
        ..HostFacts::with_node_ip("10.0.2.21".parse().unwrap())
    };
    let secrets = bundle.secrets.unwrap();
    DesiredState::new(&bundle.config, &secrets, &facts, None, None)
}

fn fresh(desired: &DesiredState) -> ObservedState {
    let mut observed = tests::fresh(desired);
    observed.host.node_ip = Probe::Seen("10.0.2.21".parse().unwrap());
    observed
}

#[test]
fn etcd_machine_has_peers_only_if_config_lists_other_members() {
    assert!(desired(ETCD_MACHINE, &[]).has_etcd_peers());
    let alone = ETCD_MACHINE.replace(", 10.0.2.22, \"fd00::23\"]", "]");
    assert!(!desired(&alone, &[]).has_etcd_peers());
}

fn settled(desired: &DesiredState, observed: &mut ObservedState) -> ReconcilePlan {
    settle(desired, observed, 0)
}

fn member(responds: bool) -> EtcdMember {
    EtcdMember {
        id: MemberId(7),
        name: "etcd1".to_owned(),
        peer_urls: vec![OWN_PEER_URL.to_owned()],
        learner: false,
        leader: responds,
        applied: if responds {
            Probe::Seen(9)
        } else {
            Probe::Unreadable("silent".to_owned())
        },
    }
}

fn blocked(plan: &ReconcilePlan, stage: Stage) -> (String, String) {
    match plan.verdict(stage) {
        Some(Verdict::Blocked {
            reason, next_step, ..
        }) => (reason.clone(), next_step.clone().unwrap_or_default()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn etcd_machine_runs_etcd_and_no_kubernetes_components() {
    let desired = desired(ETCD_MACHINE, &[]);
    assert_eq!(desired.role, Role::Etcd);
    let leaves: Vec<_> = desired.leaves.iter().map(|leaf| leaf.name).collect();
    assert_eq!(
        leaves,
        ["etcd/server", "etcd/peer", "etcd/healthcheck-client"]
    );
    let keys = desired.files().filter(|file| file.content.is_secret());
    assert_eq!(
        keys.count(),
        0,
        "no CA private key may be written to a file"
    );
    let etcd = desired.etcd.start.as_ref().unwrap();
    assert!(etcd.path == crate::render::ETCD_ENV_FILE && desired.etcd.is_unit);
    assert!(
        etcd.content
            .expose()
            .contains("--quota-backend-bytes=4294967296")
    );
    let paths: Vec<_> = desired.files().map(|file| file.path.as_str()).collect();
    for kubernetes_path in [
        "/manifests/",
        "kubelet",
        "containerd",
        "haproxy",
        "cni",
        ".conf.d",
    ] {
        assert!(
            !paths.iter().any(|path| path.contains(kubernetes_path)),
            "{paths:?}"
        );
    }
    let units: Vec<_> = desired.observed_unit_names().collect();
    assert!(units.contains(&crate::reconcile::desired::ETCD_UNIT));
    assert!(!units.contains(&"kubelet.service") && !units.contains(&"containerd.service"));
    assert!(desired.api_server.is_none() && desired.controllers.is_empty());
    assert!(
        desired.objects.wanted.is_empty() && desired.built_in_cni_config_if_enabled(&[]).is_none()
    );
}

#[test]
fn etcd_bootstrap_needs_a_request_and_finishes_when_member_serves() {
    let desired = desired(ETCD_MACHINE, &[]);
    let mut observed = fresh(&desired);
    let waiting_plan = settled(&desired, &mut observed);
    let (reason, next) = blocked(&waiting_plan, Stage::Etcd);
    assert!(
        reason.contains("waiting for the bootstrap order"),
        "{reason}"
    );
    assert!(next.starts_with("run machinectl bootstrap on exactly one machine of role etcd"));
    let others = [
        Stage::Host,
        Stage::Firewall,
        Stage::Certs,
        Stage::Runtime,
        Stage::Endpoint,
        Stage::Kubelet,
        Stage::Node,
        Stage::Network,
        Stage::Ready,
        Stage::Routes,
        Stage::MaintenanceLock,
    ];
    for stage in others {
        assert_eq!(
            waiting_plan.verdict(stage),
            Some(&Verdict::Settled),
            "{stage:?}"
        );
    }
    // An unreachable member may belong to an existing cluster, so the machine reports the error and
    // does not bootstrap.
    observed.etcd.members = Probe::Unreadable("10.0.2.22: no route".to_owned());
    let (reason, _) = blocked(&plan_all_stages(&desired, &observed, NOW), Stage::Etcd);
    assert!(reason.contains("10.0.2.22: no route"), "{reason}");
    let mut former_member = observed.clone();
    former_member.orders.bootstrap_done = true;
    let (reason, _) = blocked(&plan_all_stages(&desired, &former_member, NOW), Stage::Etcd);
    assert!(
        reason.contains("will not bootstrap a second cluster"),
        "{reason}"
    );

    // No other members are queried while the machine bootstraps a cluster.
    (observed.orders.bootstrap_ordered, observed.etcd.members) = (true, Probe::Absent);
    let started = settled(&desired, &mut observed);
    let unit = observed
        .host
        .units
        .get(crate::reconcile::desired::ETCD_UNIT)
        .and_then(Probe::seen);
    assert_eq!(unit.map(|unit| unit.active_state.as_str()), Some("active"));
    let (reason, _) = blocked(&started, Stage::Cluster);
    assert_eq!(
        reason,
        "the bootstrap is not finished because etcd is not serving requests yet"
    );
    observed.etcd.data = Probe::Seen(());
    observed.etcd.members = Probe::Seen(vec![member(false)]);
    settled(&desired, &mut observed);
    assert!(
        observed.orders.bootstrap_ordered,
        "the bootstrap must stay pending while the member is listed but not serving"
    );
    observed.etcd.members = Probe::Seen(vec![member(true)]);
    let end = settled(&desired, &mut observed);
    assert!(
        end.is_settled() && observed.orders.bootstrap_done,
        "{end:?}"
    );
    assert!(
        observed
            .etcd
            .membership
            .seen()
            .is_some_and(|membership| membership.voter)
    );
}

#[test]
fn etcd_machine_joins_existing_cluster_and_first_removes_its_own_stale_member() {
    let desired = desired(ETCD_MACHINE, &[]);
    let mut observed = fresh(&desired);
    settled(&desired, &mut observed);
    let other = EtcdMember {
        id: MemberId(8),
        name: "etcd2".to_owned(),
        peer_urls: vec!["https://10.0.2.22:2380".to_owned()],
        ..member(true)
    };
    observed.etcd.members = Probe::Seen(vec![other.clone()]);
    let now = plan_all_stages(&desired, &observed, NOW);
    let Some(Verdict::Act { actions }) = now.verdict(Stage::Etcd) else {
        panic!("{now:?}")
    };
    let join = Action::JoinEtcd {
        name: "etcd1".to_owned(),
        peer_url: OWN_PEER_URL.to_owned(),
    };
    assert_eq!(actions, &[join]);
    // The machine was a member and has lost its disk, so its old member is removed first.
    let third = EtcdMember {
        id: MemberId(9),
        name: "etcd3".to_owned(),
        peer_urls: vec!["https://10.0.2.23:2380".to_owned()],
        ..member(true)
    };
    observed.etcd.members = Probe::Seen(vec![member(false), other, third]);
    let now = plan_all_stages(&desired, &observed, NOW);
    let Some(Verdict::Act { actions }) = now.verdict(Stage::Etcd) else {
        panic!("{now:?}")
    };
    assert!(matches!(
        actions[..],
        [Action::RemoveMember {
            id: MemberId(7),
            ..
        }]
    ));
}

#[test]
fn control_plane_uses_dedicated_etcd_machines_and_waits_for_them() {
    let apart = desired(CONTROL_PLANE_WITHOUT_ETCD, &[]);
    assert!(apart.etcd.start.is_none() && apart.etcd.begun.is_empty() && !apart.etcd.is_unit);
    let etcd_certificates = apart
        .leaves
        .iter()
        .filter(|leaf| leaf.name.contains("etcd"));
    let etcd_certificates: Vec<_> = etcd_certificates.map(|leaf| leaf.name).collect();
    assert_eq!(etcd_certificates, ["apiserver-etcd-client"]);
    let api_server = apart.api_server.as_ref().unwrap();
    let servers =
        "--etcd-servers=https://10.0.2.21:2379,https://10.0.2.22:2379,https://[fd00::23]:2379";
    assert!(api_server.content.expose().contains(servers));

    let etcd = |desired: &DesiredState, observed: &ObservedState| {
        plan_single_stage(Stage::Etcd, desired, observed, 0).unwrap()
    };
    let nothing = ObservedState::default();
    let Verdict::Blocked { next_step, .. } = etcd(&apart, &nothing) else {
        panic!("starting the API server would create a cluster without a bootstrap request")
    };
    assert!(
        next_step
            .unwrap()
            .starts_with("if this is a new cluster, run machinectl bootstrap")
    );
    let mut ordered = ObservedState::default();
    ordered.orders.bootstrap_ordered = true;
    let Verdict::Blocked {
        reason, next_step, ..
    } = etcd(&apart, &ordered)
    else {
        panic!("the API server would crash repeatedly without etcd")
    };
    let expected = "no etcd member is listening at 10.0.2.21, 10.0.2.22, fd00::23";
    assert!(
        reason.starts_with(expected) && next_step.is_none(),
        "{reason}"
    );
    let mut listens = ordered.clone();
    listens.etcd.listens = Probe::Seen(());
    let mut answered = ObservedState::default();
    answered.kube.endpoint = Probe::Seen(());
    let manifest = Probe::Unreadable(String::new());
    let mut started = ordered.clone();
    started.host.files = [(api_server.path.clone(), manifest)].into();
    for observed in [&listens, &answered, &started] {
        assert_eq!(etcd(&apart, observed), Verdict::Settled);
    }
    // After all machines lose power at once, no member responds. This must not block a control
    // plane that has run before.
    let rebooted = desired(CONTROL_PLANE_WITHOUT_ETCD, &["10.0.2.31"]);
    assert_eq!(etcd(&rebooted, &nothing), Verdict::Settled);
}

#[test]
fn etcd_machine_is_not_settled_until_a_member_responds() {
    let machine = desired(ETCD_MACHINE, &[]);
    let mut unreachable = ObservedState::default();
    unreachable.etcd.members = Probe::Unreadable("no answer".to_owned());
    let members = |desired: &DesiredState| {
        plan_single_stage(Stage::Members, desired, &unreachable, 0).unwrap()
    };
    let waiting_plan = Verdict::waiting("no etcd member is responding yet: no answer");
    assert_eq!(members(&machine), waiting_plan);
    // On a control plane, the API server's health already shows that etcd is down.
    assert_eq!(
        members(&desired(CONTROL_PLANE_WITHOUT_ETCD, &[])),
        Verdict::Settled
    );
}
