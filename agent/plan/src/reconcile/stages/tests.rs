//! Tests all stages together against a model of a single machine, and provides that model to the
//! tests of individual stages.

mod key_rotation;
mod minors;
mod node_labels;
mod pod_tunnel;
mod removed_settings;
mod role;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use machine_pki::{CaKind, CertificateAuthority, inspect_certificate};

use super::*;
use crate::facts::HostFacts;
use crate::health::probe::Probe;
use crate::kube::drain::DrainProgress;
use crate::reconcile::action::Action;
use crate::reconcile::observed::{
    ObservedFile, ObservedLeafCertificate, ObservedNode, ObservedPeerNode, ObservedUnit,
    PendingOperation,
};
use crate::render::files::RenderedFile;

pub(super) const DOCUMENT: &str =
    include_str!("../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
pub(super) const NOW: i64 = 1_800_000_000;

pub(super) fn desired() -> DesiredState {
    desired_with("")
}

/// Returns the desired state with `text` added to the config's `machine` section.
pub(super) fn desired_with(text: &str) -> DesiredState {
    desired_of(&DOCUMENT.replacen("machine:\n", &format!("machine:\n{text}"), 1))
}

fn with_etcd_as_a_unit() -> DesiredState {
    let text = "cluster:\n  etcd: { runAs: unit }\n";
    desired_of(&DOCUMENT.replacen("cluster:\n", text, 1))
}

pub(super) fn desired_of(document: &str) -> DesiredState {
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let node_ip: IpAddr = "10.0.2.15".parse().unwrap();
    let facts = HostFacts::with_node_ip(node_ip);
    let facts = HostFacts {
        control_planes: vec![node_ip],
        ..facts
    };
    DesiredState::new(
        &bundle.config,
        &bundle.secrets.unwrap(),
        &facts,
        Some(UNIX_EPOCH),
        None,
    )
}

/// Returns the state of a new machine: no unit has run, and there are no files and no cluster.
pub(super) fn fresh(desired: &DesiredState) -> ObservedState {
    let unit = |name: &str| (name.to_owned(), Probe::Seen(ObservedUnit::default()));
    let mut observed = ObservedState::default();
    observed.host.hostname = "machined".to_owned();
    observed.host.node_ip = Probe::Seen("10.0.2.15".parse().unwrap());
    observed.host.units = desired.observed_unit_names().map(unit).collect();
    observed.host.routes = Probe::Seen(Vec::new());
    observed
}

/// Applies the effect of an action to the observed state, as the real agent would.
pub(super) fn execute(desired: &DesiredState, observed: &mut ObservedState, action: &Action) {
    match action {
        Action::WriteFile { file } => {
            if file.path == crate::reconcile::desired::BRIDGE_CNI_CONFIG_FILE {
                let text = file.content.expose().to_owned();
                observed.host.pod_network = Some(machine_pki::Secret::new(text));
            }
            let current = ObservedFile {
                digest: file.digest(),
                mode: file.mode,
            };
            observed
                .host
                .files
                .insert(file.path.clone(), Probe::Seen(current));
        }
        Action::RemoveFile { path } => {
            if path == crate::reconcile::desired::BRIDGE_CNI_CONFIG_FILE {
                observed.host.pod_network = None;
            }
            observed.host.files.remove(path);
        }
        Action::SetHostname { name } => observed.host.hostname.clone_from(name),
        Action::RemoveLink { .. } | Action::StopOutdatedPod { .. } => {}
        Action::IssueLeaf { leaf, .. } => {
            let ca = machine_pki::CertificateAuthority::generate(leaf.authority, at(NOW)).unwrap();
            let issued = ca.issue(&leaf.request, at(NOW)).unwrap();
            let current = ObservedLeafCertificate {
                is_from_previous_ca: false,
                has_outdated_trust_bundle: false,
                facts: inspect_certificate(&issued.certificate_pem).unwrap(),
                key_matches: true,
                authority_matches: true,
                authority_ends: i64::MAX,
                server: leaf.kubeconfig_server().map(str::to_owned),
            };
            observed
                .host
                .leaves
                .insert(leaf.name.to_owned(), Probe::Seen(current));
        }
        Action::ReloadManager | Action::ReleaseVirtualIp { .. } => {}
        Action::EvictPods { .. } => {
            observed.orders.machine.as_mut().unwrap().drain = Some(DrainProgress::default())
        }
        Action::StopPods {
            pods, manifests, ..
        } => {
            observed
                .host
                .files
                .retain(|path, _| !manifests.contains(path));
            observed.orders.retire = *pods;
        }
        Action::GoDown { .. } => observed.orders.machine.as_mut().unwrap().committed = true,
        Action::CallOff { .. } => observed.orders.machine = None,
        Action::RestartUnit { unit, inputs }
        | Action::ReloadUnit { unit, inputs }
        | Action::StartUnit { unit, inputs } => {
            let current = ObservedUnit {
                active_state: "active".to_owned(),
                inputs: Some(inputs.clone()),
                ..ObservedUnit::default()
            };
            observed
                .host
                .units
                .insert(unit.clone(), Probe::Seen(current));
        }
        Action::StopUnit { unit } => {
            observed
                .host
                .units
                .insert(unit.clone(), Probe::Seen(ObservedUnit::default()));
        }
        Action::ApplyObjects { digest, .. } => observed.kube.applied = Some(digest.clone()),
        Action::DrainNode { .. } => {
            if let Probe::Seen(node) = &mut observed.kube.node {
                node.cordoned_here = true;
            }
        }
        Action::UncordonNode { .. } => {
            if let Probe::Seen(node) = &mut observed.kube.node {
                node.cordoned_here = false;
            }
        }
        Action::MarkNode { change, .. } => {
            if let Probe::Seen(node) = &mut observed.kube.node {
                for (marks, all) in [
                    (&change.annotations, &mut node.annotations),
                    (&change.labels, &mut node.labels),
                ] {
                    for (key, value) in marks {
                        match value {
                            Some(value) => drop(all.insert(key.clone(), value.clone())),
                            None => drop(all.remove(key)),
                        }
                    }
                }
                let gone = |taint: &(String, String, String)| {
                    let is =
                        |(key, effect): &(String, String)| (key, effect) == (&taint.0, &taint.2);
                    change.taints.contains(taint) || change.untaint.iter().any(is)
                };
                node.taints.retain(|taint| !gone(taint));
                node.taints.extend(change.taints.iter().cloned());
            }
        }
        Action::UntaintNode { key, .. } => {
            if let Probe::Seen(node) = &mut observed.kube.node {
                node.taints.retain(|(one, ..)| one != key);
            }
        }
        Action::AssignPodCidrs { name, cidrs } => {
            if let Probe::Seen(node) = &mut observed.kube.node
                && *name == desired.hostname
            {
                node.pod_cidrs.clone_from(cidrs);
            }
            if let Probe::Seen(peers) = &mut observed.kube.peers
                && let Some(peer) = Arc::make_mut(peers)
                    .iter_mut()
                    .find(|peer| peer.name == *name)
            {
                peer.pod_cidrs.clone_from(cidrs);
            }
        }
        Action::SetRoutes { add, remove } => {
            let Probe::Seen(routes) = &mut observed.host.routes else {
                panic!("routes were set before they were observed")
            };
            routes.retain(|have| !remove.contains(have) && !add.iter().any(|a| a.to == have.to));
            routes.extend(add.iter().cloned());
        }
        Action::SetTunnel { device } => pod_tunnel::set_device(observed, device),
        Action::SetTunnelPeers { set, remove } => pod_tunnel::set_peers(observed, set, remove),
        Action::RemoveTunnel => {
            observed.host.tunnel = Probe::Absent;
            observed.host.has_tunnel_key = false;
        }
        Action::JoinEtcd { .. }
        | Action::PromoteMember { .. }
        | Action::RemoveMember { .. }
        | Action::KeepControlPlanes { .. }
        | Action::StorePeerAddresses { .. }
        | Action::UpdateMember { .. }
        | Action::AcquireLock { .. }
        | Action::ReleaseLock { .. }
        | Action::DisarmAlarm { .. }
        | Action::DefragmentEtcd { .. }
        | Action::RecordSettings { .. }
        | Action::PinVersions { .. }
        | Action::ApproveServing { .. }
        | Action::TellServing { .. }
        | Action::BackUpEtcd { .. }
        | Action::ForfeitLeadership { .. }
        | Action::LeaveEtcd { .. }
        | Action::RestoreEtcd { .. }
        | Action::PlaceEtcd { .. }
        | Action::SetEtcdAside { .. }
        | Action::FinishEtcdOrder { .. } => {
            panic!("{action}: not supported by the single-machine model")
        }
        Action::KeepMembership { membership } => {
            observed.etcd.membership = Probe::Seen(membership.clone());
        }
        Action::FinishBootstrap => {
            (
                observed.orders.bootstrap_ordered,
                observed.orders.bootstrap_done,
            ) = (false, true);
        }
    }
    simulate_cluster(desired, observed);
}

/// Simulates what the kubelet and the control plane do automatically once they can run.
fn simulate_cluster(desired: &DesiredState, observed: &mut ObservedState) {
    let written =
        |m: &RenderedFile| observed.has_file_with_digest_and_mode(&m.path, &m.digest(), m.mode);
    let active = |name: &str| {
        let unit = observed.host.units.get(name).and_then(Probe::seen);
        unit.is_some_and(|u| u.active_state == "active")
    };
    let serves = desired
        .etcd
        .start
        .iter()
        .chain(&desired.api_server)
        .all(written);
    // The model ignores which certificate the controllers' manifests refer to.
    let present = |m: &RenderedFile| observed.host.files.contains_key(&m.path);
    let controlled = desired.controllers.iter().all(present);
    let etcd = !desired.etcd.is_unit || active(crate::reconcile::desired::ETCD_UNIT);
    if serves && etcd && active("kubelet.service") {
        observed.etcd.data = Probe::Seen(());
        observed.kube.api_server = Probe::Seen(());
        if observed.kube.node.seen().is_none() {
            observed.kube.node = Probe::Seen(ObservedNode::default());
        }
    }
    if controlled && let Probe::Seen(node) = &mut observed.kube.node {
        node.pod_cidrs = vec!["10.244.0.0/24".parse().unwrap()];
    }
    let network = observed
        .host
        .files
        .contains_key(crate::reconcile::desired::BRIDGE_CNI_CONFIG_FILE);
    if let Probe::Seen(node) = &mut observed.kube.node {
        node.ready = network;
    }
}

fn at(seconds: i64) -> std::time::SystemTime {
    UNIX_EPOCH + std::time::Duration::from_secs(u64::try_from(seconds).unwrap())
}

/// Plans and executes until no actions remain. Every `drop_every`th action is lost, along with the
/// rest of its stage's actions; zero loses none.
pub(super) fn settle(
    desired: &DesiredState,
    observed: &mut ObservedState,
    drop_every: usize,
) -> ReconcilePlan {
    let mut count = 0;
    for _ in 0..200 {
        let now = plan_all_stages(desired, observed, NOW);
        let mut acted = false;
        for (_, verdict) in &now.stages {
            let Verdict::Act { actions } = verdict else {
                continue;
            };
            for action in actions {
                acted = true;
                count += 1;
                if drop_every > 0 && count % drop_every == 0 {
                    break;
                }
                execute(desired, observed, action);
            }
        }
        if !acted {
            return now;
        }
    }
    panic!(
        "the plan never converges: {:?}",
        plan_all_stages(desired, observed, NOW)
    );
}

#[test]
fn no_cluster_is_created_without_a_bootstrap_request() {
    let desired = desired();
    let mut observed = fresh(&desired);
    let end = settle(&desired, &mut observed, 0);
    assert!(matches!(
        end.verdict(Stage::Etcd),
        Some(Verdict::Blocked { .. })
    ));
    assert!(matches!(
        end.verdict(Stage::ControlPlane),
        Some(Verdict::Held { .. })
    ));
    assert!(matches!(
        end.verdict(Stage::Kubelet),
        Some(Verdict::Blocked { .. })
    ));
    assert!(
        !observed
            .host
            .files
            .contains_key("/etc/kubernetes/manifests/etcd.yaml")
    );
}

#[test]
fn bootstrap_reaches_a_ready_node_even_if_actions_are_lost() {
    for desired in [desired(), with_etcd_as_a_unit()] {
        for drop_every in [0, 2, 3, 5, 7] {
            let mut observed = fresh(&desired);
            observed.orders.bootstrap_ordered = true;
            let end = settle(&desired, &mut observed, drop_every);
            assert!(
                end.is_settled(),
                "every {drop_every}th effect lost: {end:?}"
            );
            assert!(observed.orders.bootstrap_done && !observed.orders.bootstrap_ordered);
        }
    }
}

#[test]
fn ready_stage_waits_90_seconds_after_components_were_restarted() {
    let desired = desired();
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_ordered = true;
    assert!(settle(&desired, &mut observed, 0).is_settled());
    let ready = |renewed| {
        let mut observed = observed.clone();
        observed.kube.renewed = renewed;
        plan_single_stage(Stage::Ready, &desired, &observed, NOW).unwrap()
    };
    assert_eq!(ready(0), Verdict::Settled);
    assert_ne!(ready(NOW - 89), Verdict::Settled);
    assert_eq!(ready(NOW - 90), Verdict::Settled);
    // A clock that moved backward does not prolong the wait.
    assert_eq!(ready(NOW + 1), Verdict::Settled);
}

#[test]
fn scheduler_manifest_changes_if_its_certificate_is_reissued_but_not_if_unreadable() {
    let desired = desired();
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_ordered = true;
    assert!(settle(&desired, &mut observed, 0).is_settled());
    let manifests = |observed: &ObservedState| {
        let names = [
            "etcd",
            "kube-apiserver",
            "kube-controller-manager",
            "kube-scheduler",
        ];
        names.map(|name| {
            observed.host.files[&format!("{}/{name}.yaml", crate::render::STATIC_POD_DIR)].clone()
        })
    };
    let before = manifests(&observed);
    // A certificate that is temporarily unreadable causes no restart.
    let kept = observed.host.leaves.clone();
    let unreadable = Probe::Unreadable("busy".to_owned());
    let name = "scheduler.conf".to_owned();
    observed.host.leaves.insert(name.clone(), unreadable);
    let plan = plan_single_stage(Stage::Controllers, &desired, &observed, NOW).unwrap();
    assert_eq!(plan, Verdict::Settled);
    observed.host.leaves = kept;
    observed.host.leaves.remove(&name);
    assert!(settle(&desired, &mut observed, 0).is_settled());
    let after = manifests(&observed);
    assert_eq!(before[..3], after[..3]);
    assert_ne!(before[3], after[3]);
}

#[test]
fn pending_machine_operation_removes_all_static_pods_but_etcd_until_cancelled() {
    let desired = desired();
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_ordered = true;
    assert!(settle(&desired, &mut observed, 0).is_settled());
    let present = |observed: &ObservedState| -> Vec<String> {
        let manifests = observed.host.files.keys().filter_map(|path| {
            let name = path.strip_prefix("/etc/kubernetes/manifests/")?;
            Some(name.trim_end_matches(".yaml").to_owned())
        });
        manifests.collect()
    };
    let all = present(&observed);
    assert_eq!(all.len(), 4);
    observed.orders.machine = Some(PendingOperation::default());
    settle(&desired, &mut observed, 0);
    assert_eq!(present(&observed), ["etcd"]);
    // Another pass changes nothing.
    settle(&desired, &mut observed, 0);
    assert_eq!(present(&observed), ["etcd"]);
    observed.kube.api_server = Probe::Absent;
    // When the operation is cancelled, the manifests are restored.
    observed.orders.machine = None;
    assert!(settle(&desired, &mut observed, 0).is_settled());
    assert_eq!(present(&observed), all);
}

#[test]
fn removing_settings_deletes_their_files_and_updates_their_units() {
    let ca = CertificateAuthority::generate(CaKind::Machine, at(1_750_000_000)).unwrap();
    let more = desired_with(&format!(
        "  network:\n    interfaces: [{{name: eth0, dhcp: true}}, {{name: eth1, dhcp: true}}]\n    \
         ethernet: [{{name: eth0, rings: {{rx: 512}}}}]\n    \
         nameservers: [192.0.2.1]\n    timeServers: [192.0.2.2]\n  \
         volumes: [{{name: a, disk: {{serial: S1}}, mountPath: /var/mnt/a}}]\n  \
         kernelModules: [nf_conntrack hashsize=131072]\n  trustedCAs: [{}]\n  \
         kernelArguments: [a]\n  udevRules: ['A==\"b\"']\n  watchdog: {{}}\n  swap: {{size: 1GiB}}\n  iscsi: {{enabled: true}}\n  \
         syslog: {{server: 'udp://192.0.2.5'}}\n  extensions: [zfs]\n",
        serde_json::Value::from(ca.certificate_pem())
    ));
    let less = desired_with("  network:\n    interfaces: [{name: eth0, dhcp: true}]\n");
    for drop_every in [0, 2, 3] {
        let mut observed = fresh(&more);
        observed.orders.bootstrap_ordered = true;
        assert!(settle(&more, &mut observed, 0).is_settled());
        let gone = [
            "/etc/systemd/network/10-machined-01.network",
            "/etc/systemd/resolved.conf.d/90-machined.conf",
            "/etc/systemd/timesyncd.conf.d/90-machined.conf",
            "/etc/machined/volumes.json",
            "/etc/modprobe.d/90-machined.conf",
            "/etc/ssl/certs/machined-trusted.pem",
            "/etc/kernel/cmdline",
            "/etc/udev/rules.d/90-machined.rules",
            "/etc/systemd/system.conf.d/90-machined.conf",
            "/etc/machined-swap/bytes",
            "/etc/machined-storage/plan.json",
            "/etc/machined-ethernet/settings.json",
            "/etc/iscsi/initiatorname.iscsi",
            "/etc/systemd/netlogd.conf",
        ];
        assert!(
            gone.iter()
                .all(|path| observed.host.files.contains_key(*path))
        );
        assert!(settle(&less, &mut observed, drop_every).is_settled());
        assert!(
            !gone
                .iter()
                .any(|path| observed.host.files.contains_key(*path))
        );
        // The unit of the extensions gets its file from the store, not from the config.
        let from_config = |unit: &&crate::reconcile::desired::DesiredUnit| {
            unit.name != crate::extensions::EXTENSIONS_UNIT
        };
        for unit in less.host.iter().filter(from_config) {
            let Some(Probe::Seen(current)) = observed.host.units.get(unit.name) else {
                panic!("unit {} was not observed", unit.name)
            };
            assert_eq!(current.inputs.as_ref(), Some(&unit.inputs), "{}", unit.name);
        }
    }
    // A unit that never had a config file is not touched.
    let mut observed = fresh(&less);
    settle(&less, &mut observed, 0);
    let resolved = observed.host.units.get("systemd-resolved.service");
    assert_eq!(resolved, Some(&Probe::Seen(ObservedUnit::default())));
}

#[test]
fn every_stage_comes_after_its_dependencies() {
    for (index, (stage, needs, _)) in STAGE_TABLE.iter().enumerate() {
        let earlier = |need| STAGE_TABLE[..index].iter().any(|(stage, ..)| stage == need);
        assert!(needs.iter().all(earlier), "{stage:?} needs {needs:?}");
    }
}

#[test]
fn etcd_member_that_lost_its_data_never_starts_a_second_cluster() {
    let desired = desired();
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_done = true;
    let end = settle(&desired, &mut observed, 0);
    assert!(
        matches!(end.verdict(Stage::Etcd), Some(Verdict::Blocked { .. })),
        "{end:?}"
    );
    assert!(
        !observed
            .host
            .files
            .contains_key("/etc/kubernetes/manifests/etcd.yaml")
    );
}

#[test]
fn no_actions_are_planned_if_api_server_node_and_etcd_data_are_unreadable() {
    let desired = desired();
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_ordered = true;
    settle(&desired, &mut observed, 0);
    observed.kube.api_server = Probe::Unreadable("timeout".to_owned());
    observed.kube.node = Probe::Unreadable("timeout".to_owned());
    observed.etcd.data = Probe::Unreadable("I/O error".to_owned());
    let now = plan_all_stages(&desired, &observed, NOW);
    assert!(
        !now.stages
            .iter()
            .any(|(_, v)| matches!(v, Verdict::Act { .. })),
        "{now:?}"
    );
}

#[test]
fn failed_unit_is_started_and_activating_unit_is_left_alone() {
    let desired = desired();
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_ordered = true;
    settle(&desired, &mut observed, 0);
    let set = |observed: &mut ObservedState, state: &str| {
        let Some(Probe::Seen(unit)) = observed.host.units.get_mut("kubelet.service") else {
            panic!("the kubelet unit was not observed");
        };
        unit.active_state = state.to_owned();
    };
    set(&mut observed, "failed");
    let now = plan_all_stages(&desired, &observed, NOW);
    let Some(Verdict::Act { actions }) = now.verdict(Stage::Kubelet) else {
        panic!("{now:?}")
    };
    assert!(
        matches!(actions.as_slice(), [Action::StartUnit { .. }]),
        "{actions:?}"
    );
    set(&mut observed, "activating");
    let now = plan_all_stages(&desired, &observed, NOW);
    assert!(matches!(
        now.verdict(Stage::Kubelet),
        Some(Verdict::Blocked { .. })
    ));
}

#[test]
fn host_stage_blocks_certificates_until_the_machine_has_an_address() {
    let desired = desired();
    let mut observed = fresh(&desired);
    observed.host.node_ip = Probe::Absent;
    let end = settle(&desired, &mut observed, 0);
    assert!(
        matches!(end.verdict(Stage::Host), Some(Verdict::Blocked { .. })),
        "{end:?}"
    );
    assert!(observed.host.leaves.is_empty());
}

#[test]
fn plan_debug_and_json_output_contain_no_private_keys() {
    let desired = desired();
    let now = plan_all_stages(&desired, &fresh(&desired), NOW);
    let shown = format!("{now:?}{}", serde_json::to_string(&now).unwrap());
    assert!(!shown.contains("PRIVATE KEY"));
}

pub(super) fn peer(name: &str, address: &str, pods: &str) -> ObservedPeerNode {
    ObservedPeerNode {
        name: name.to_owned(),
        control_plane: false,
        addresses: vec![address.parse().unwrap()],
        pod_cidrs: vec![pods.parse().unwrap()],
        ..ObservedPeerNode::default()
    }
}

fn routes(observed: &ObservedState) -> Vec<String> {
    let current = observed.host.routes.seen().unwrap();
    let mut text: Vec<_> = current
        .iter()
        .map(|r| format!("{} {}", r.to, r.via))
        .collect();
    text.sort();
    text
}

#[test]
fn pod_routes_follow_nodes_and_survive_an_api_server_outage() {
    // The model has a fixed desired state, so its firewall cannot follow the nodes.
    let no_firewall = "machine:\n  network: {firewall: {enabled: false}}\n";
    let desired = desired_of(&DOCUMENT.replacen("machine:\n", no_firewall, 1));
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_ordered = true;
    settle(&desired, &mut observed, 0);
    let this = peer(&desired.hostname, "10.0.2.15", "10.244.0.0/24");
    let (w1, w2) = (
        peer("n1", "10.0.2.16", "10.244.1.0/24"),
        peer("n2", "10.0.2.17", "10.244.2.0/24"),
    );
    // A node must not attract traffic for addresses outside the pod subnet.
    let rogue = peer("n3", "10.0.2.18", "10.96.0.0/24");
    observed.kube.peers = Probe::Seen([this, w1.clone(), w2, rogue].into());
    for drop_every in [0, 2] {
        assert!(settle(&desired, &mut observed, drop_every).is_settled());
    }
    let both = ["10.244.1.0/24 10.0.2.16", "10.244.2.0/24 10.0.2.17"];
    assert_eq!(routes(&observed), both);

    observed.kube.peers = Probe::Unreadable("timeout".to_owned());
    let end = settle(&desired, &mut observed, 0);
    assert!(!end.is_settled(), "{end:?}");
    assert_eq!(end.verdict(Stage::Ready), Some(&Verdict::Settled));
    assert_eq!(routes(&observed), both);

    let moved = peer("n1", "10.0.2.20", "10.244.1.0/24");
    observed.kube.peers = Probe::Seen([moved].into());
    assert!(settle(&desired, &mut observed, 0).is_settled());
    assert_eq!(routes(&observed), ["10.244.1.0/24 10.0.2.20"]);
}

#[test]
fn pod_routes_use_the_node_address_of_the_same_ip_family() {
    let text = "  networking: {podSubnet: \"10.244.0.0/16,fd44::/56\", \
        serviceSubnet: \"10.96.0.0/16,fd96::/112\"}\n";
    let document = DOCUMENT.replacen("cluster:\n", &format!("cluster:\n{text}"), 1);
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let facts = HostFacts::with_node_ip("10.0.2.15".parse().unwrap());
    let secrets = bundle.secrets.unwrap();
    let desired = DesiredState::new(&bundle.config, &secrets, &facts, Some(UNIX_EPOCH), None);
    let pods: [_; 2] = ["10.244.1.0/24", "fd44:0:0:1::/64"].map(|net| net.parse().unwrap());
    let node = |addresses: &[&str]| ObservedPeerNode {
        addresses: addresses.iter().map(|ip| ip.parse().unwrap()).collect(),
        pod_cidrs: pods.into(),
        ..peer("n1", "10.0.2.16", "10.244.1.0/24")
    };
    let mut observed = fresh(&desired);
    let mut added = |peer: ObservedPeerNode| {
        observed.kube.peers = Probe::Seen([peer].into());
        match plan_single_stage(Stage::Routes, &desired, &observed, NOW) {
            Some(Verdict::Act { actions }) => match actions.as_slice() {
                [Action::SetRoutes { add, .. }] => add
                    .iter()
                    .map(|route| format!("{} {}", route.to, route.via))
                    .collect::<Vec<_>>(),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    };
    let both = added(node(&["10.0.2.16", "fd00:2::16"]));
    let (v4, v6) = ("10.244.1.0/24 10.0.2.16", "fd44:0:0:1::/64 fd00:2::16");
    assert_eq!(both, [v4, v6]);
    assert_eq!(added(node(&["fd00:2::16", "10.0.2.16"])), [v4, v6]);
    assert_eq!(added(node(&["10.0.2.16"])), [v4]);
}

#[test]
fn node_cordoned_by_the_agent_is_uncordoned_if_no_operation_is_pending() {
    let desired = desired();
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_ordered = true;
    settle(&desired, &mut observed, 0);
    let Probe::Seen(node) = &mut observed.kube.node else {
        panic!("no node: {:?}", observed.kube.node)
    };
    node.cordoned_here = true;
    let name = desired.hostname.clone();
    let expected = Verdict::from_actions(vec![Action::UncordonNode { name }]);
    let planned = plan_all_stages(&desired, &observed, NOW);
    assert_eq!(planned.verdict(Stage::Node), Some(&expected));
    settle(&desired, &mut observed, 0);
    let planned = plan_all_stages(&desired, &observed, NOW);
    assert_eq!(planned.verdict(Stage::Node), Some(&Verdict::Settled));
}

#[test]
fn worker_kubelet_waits_for_cluster_endpoint_then_certificate_or_falls_back_to_token() {
    let document = include_str!("../../../../config/tests/documents/frozen/v1/worker.yaml");
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let facts = HostFacts {
        node_ip: "10.0.2.15".parse().unwrap(),
        addresses: Vec::new(),
        ..HostFacts::with_node_ip("10.0.2.15".parse().unwrap())
    };
    let desired = DesiredState::new(&bundle.config, &bundle.secrets.unwrap(), &facts, None, None);
    let mut observed = fresh(&desired);
    let started = |observed: &ObservedState| {
        let unit = observed
            .host
            .units
            .get("kubelet.service")
            .and_then(Probe::seen);
        unit.is_some_and(|unit| unit.active_state == "active")
    };
    let end = settle(&desired, &mut observed, 0);
    assert!(
        matches!(end.verdict(Stage::Kubelet), Some(Verdict::Blocked { .. })),
        "{end:?}"
    );
    assert!(!started(&observed));
    observed.kube.endpoint = Probe::Seen(());
    let end = settle(&desired, &mut observed, 0);
    assert!(
        matches!(end.verdict(Stage::Kubelet), Some(Verdict::Blocked { .. })),
        "the kubelet must wait for its client certificate: {end:?}"
    );
    observed.kube.kubelet_certificate = Probe::Unreadable("port 50000 is closed".to_owned());
    settle(&desired, &mut observed, 0);
    assert!(
        started(&observed),
        "the kubelet must fall back to the bootstrap token"
    );
    // If the certificate arrives later, the kubelet is restarted once.
    observed.kube.kubelet_certificate = Probe::Seen(());
    let now = plan_all_stages(&desired, &observed, NOW);
    let verdict = now.verdict(Stage::Kubelet);
    assert!(matches!(verdict, Some(Verdict::Act { .. })), "{now:?}");
    settle(&desired, &mut observed, 0);
    // A running kubelet is not stopped when the endpoint becomes unavailable.
    observed.kube.endpoint = Probe::Absent;
    let end = settle(&desired, &mut observed, 0);
    assert_eq!(end.verdict(Stage::Kubelet), Some(&Verdict::Settled));
}

#[test]
fn no_unit_actions_are_planned_while_systemd_is_not_responding() {
    let desired = desired();
    let mut observed = fresh(&desired);
    for _ in 0..2 {
        for stage in [Stage::Host, Stage::Firewall] {
            if let Some(Verdict::Act { actions }) =
                plan_single_stage(stage, &desired, &observed, NOW)
            {
                actions
                    .iter()
                    .for_each(|a| execute(&desired, &mut observed, a));
            }
        }
    }
    assert_eq!(
        plan_single_stage(Stage::Host, &desired, &observed, NOW),
        Some(Verdict::Settled)
    );
    for current in observed.host.units.values_mut() {
        *current = Probe::Unreadable("D-Bus is unavailable".to_owned());
    }
    for stage in [Stage::Host, Stage::Firewall] {
        let result = plan_single_stage(stage, &desired, &observed, NOW);
        let Some(Verdict::Blocked { reason, .. }) = result else {
            panic!("{stage:?}: {result:?}")
        };
        assert!(reason.contains("D-Bus is unavailable"), "{reason}");
    }
}
