//! Tests the stages that manage the pod network, containerd, the kubelet and the Node object.

use machine_config::WORKER_ROLE_LABEL;
use serde_json::{Value, json};

use super::super::tests::{DOCUMENT, NOW, desired, desired_of, execute, fresh, peer, settle};
use super::super::{plan_all_stages, plan_single_stage};
use crate::facts::HostFacts;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::{BRIDGE_CNI_CONFIG_FILE, DesiredState};
use crate::reconcile::observed::{ObservedFile, ObservedNode, ObservedPeerNode, ObservedState};
use crate::reconcile::stage::Stage;
use crate::reconcile::verdict::Verdict;
use crate::render::files::RenderedFile;
use crate::render::{ConfigManagedKeys, NodePatch, WORKER_ROLE_ANNOTATION, desired_node_metadata};

#[test]
fn disabling_the_built_in_network_removes_only_its_own_cni_file() {
    let (bridge, none) = (
        desired(),
        desired_of(&DOCUMENT.replacen("cluster:\n", "cluster:\n  networkAddon: {type: none}\n", 1)),
    );
    let mut observed = fresh(&bridge);
    observed.orders.bootstrap_ordered = true;
    assert!(settle(&bridge, &mut observed, 0).is_settled());
    assert!(observed.host.files.contains_key(BRIDGE_CNI_CONFIG_FILE));
    settle(&none, &mut observed, 0);
    assert!(!observed.host.files.contains_key(BRIDGE_CNI_CONFIG_FILE));

    let third_party = Probe::Seen(ObservedFile {
        digest: "another network's".to_owned(),
        mode: 0o644,
    });
    observed
        .host
        .files
        .insert(BRIDGE_CNI_CONFIG_FILE.to_owned(), third_party.clone());
    settle(&none, &mut observed, 0);
    assert_eq!(
        observed.host.files.get(BRIDGE_CNI_CONFIG_FILE),
        Some(&third_party)
    );
    let now = plan_all_stages(&none, &observed, NOW);
    assert_eq!(now.verdict(Stage::Network), Some(&Verdict::Settled));
}

#[test]
fn a_plugin_that_an_addon_appends_to_the_built_in_network_is_kept() {
    let bridge = desired();
    let mut observed = fresh(&bridge);
    observed.orders.bootstrap_ordered = true;
    assert!(settle(&bridge, &mut observed, 0).is_settled());
    let content = |observed: &ObservedState| -> Value {
        serde_json::from_str(observed.host.pod_network.as_ref().unwrap().expose()).unwrap()
    };
    let write = |observed: &mut ObservedState, text: String| {
        let file = RenderedFile::world_readable(BRIDGE_CNI_CONFIG_FILE, text);
        execute(&bridge, observed, &Action::WriteFile { file });
    };
    let own = content(&observed);
    let mut chained = own.clone();
    let istio = json!({"type": "istio-cni", "token": "example-token"});
    chained["plugins"].as_array_mut().unwrap().push(istio);

    // The add-on writes the file with its own formatting and mode.
    write(&mut observed, chained.to_string());
    assert!(plan_all_stages(&bridge, &observed, NOW).is_settled());

    // A change to the built-in plugins is undone, and the add-on's settings are never printed.
    let mut changed = chained.clone();
    changed["plugins"][0]["bridge"] = "other0".into();
    write(&mut observed, changed.to_string());
    let shown = json!([plan_all_stages(&bridge, &observed, NOW), observed]).to_string();
    assert!(!shown.contains("example-token"));
    settle(&bridge, &mut observed, 0);
    assert_eq!(content(&observed), chained);

    for damaged in ["", "[]", r#"{"plugins": [1, null, {}]}"#] {
        write(&mut observed, damaged.to_owned());
        settle(&bridge, &mut observed, 0);
        assert_eq!(content(&observed), own, "{damaged}");
    }

    // The file is removed with the built-in network, or containerd would keep using it.
    write(&mut observed, chained.to_string());
    let none = DOCUMENT.replacen("cluster:\n", "cluster:\n  networkAddon: {type: none}\n", 1);
    settle(&desired_of(&none), &mut observed, 0);
    assert!(!observed.host.files.contains_key(BRIDGE_CNI_CONFIG_FILE));
}

#[test]
fn a_registry_mirror_is_added_and_removed_without_restarting_containerd() {
    const HOSTS: &str = "/etc/containerd/certs.d/registry.example/hosts.toml";
    let mirror = "machine:\n  containerd: {registryMirrors: {registry.example: {endpoints: ['https://cache.example']}}}\n";
    let (plain, mirrored) = (
        desired(),
        desired_of(&DOCUMENT.replacen("machine:\n", mirror, 1)),
    );
    assert_eq!(plain.runtime, mirrored.runtime);
    let mut observed = fresh(&plain);
    settle(&plain, &mut observed, 0);
    for (desired, has_file) in [(&mirrored, true), (&plain, false)] {
        let next = plan_all_stages(desired, &observed, NOW);
        assert!(!matches!(
            next.verdict(Stage::Runtime),
            Some(Verdict::Act { .. })
        ));
        settle(desired, &mut observed, 0);
        assert_eq!(observed.host.files.contains_key(HOSTS), has_file);
    }
}

#[test]
fn node_without_a_pod_network_suggests_installing_a_cni_addon() {
    let none =
        desired_of(&DOCUMENT.replacen("cluster:\n", "cluster:\n  networkAddon: {type: none}\n", 1));
    let next_step_for = |desired: &DesiredState, message: &str| {
        let node = ObservedNode {
            ready_message: message.to_owned(),
            ..ObservedNode::default()
        };
        let mut observed = fresh(desired);
        observed.kube.node = Probe::Seen(node);
        match plan_single_stage(Stage::Ready, desired, &observed, NOW) {
            Some(Verdict::Blocked { next_step, .. }) => next_step.unwrap_or_default(),
            other => panic!("{other:?}"),
        }
    };
    let without = "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady \
                   message:Network plugin returns error: cni plugin not initialized";
    assert!(next_step_for(&none, without).starts_with("install a CNI add-on"));
    assert_eq!(next_step_for(&none, "kubelet is starting"), "");
    assert_eq!(
        next_step_for(&desired(), without),
        "",
        "the built-in network is installed automatically"
    );
}

/// Returns the actions planned for a node that has these taints.
fn node_actions(desired: &DesiredState, taints: &[&str]) -> Vec<String> {
    let taint = |key: &&str| ((*key).to_owned(), String::new(), "NoSchedule".to_owned());
    let node = ObservedNode {
        labels: desired.node.labels.iter().cloned().collect(),
        taints: taints.iter().map(taint).collect(),
        ..ObservedNode::default()
    };
    let mut observed = fresh(desired);
    observed.kube.node = Probe::Seen(node);
    match plan_single_stage(Stage::Node, desired, &observed, NOW) {
        Some(Verdict::Act { actions }) => actions.iter().map(ToString::to_string).collect(),
        Some(Verdict::Settled) => Vec::new(),
        other => panic!("{other:?}"),
    }
}

const ROLE: &str = "node-role.kubernetes.io/control-plane";
const OLD_ROLE: &str = "node-role.kubernetes.io/master";

#[test]
fn control_plane_taint_follows_allow_scheduling_setting_and_user_taints_are_kept() {
    let base = desired();
    let schedulable = "cluster:\n  allowSchedulingOnControlPlanes: true\n";
    let schedulable = desired_of(&DOCUMENT.replacen("cluster:\n", schedulable, 1));
    let name = &base.hostname;
    let untaint = |key: &str| format!("remove taint {key} from node {name}");
    assert_eq!(node_actions(&base, &[ROLE, "theirs"]), Vec::<String>::new());
    assert_eq!(
        node_actions(&base, &["theirs"]),
        [format!(
            "update the labels, annotations and taints of node {name}"
        )]
    );
    // Taints left by an earlier Kubernetes version or an earlier config are removed.
    assert_eq!(node_actions(&base, &[ROLE, OLD_ROLE]), [untaint(OLD_ROLE)]);
    assert_eq!(
        node_actions(&schedulable, &[ROLE, "theirs"]),
        [untaint(ROLE)]
    );
}

#[test]
fn load_balancer_exclusion_label_is_removed_only_on_request() {
    let label = crate::render::EXCLUDE_FROM_LB_LABEL;
    let included = "  excludeControlPlanesFromLoadBalancers: false\n";
    let own_label = format!("  kubelet: {{nodeLabels: {{{label}: ''}}}}\n");
    let mut observed = fresh(&desired());
    observed.kube.node = Probe::Seen(ObservedNode::default());
    for (machine, cluster, expected) in [
        ("", "  allowSchedulingOnControlPlanes: true\n", true),
        ("", included, false),
        ("", "", true),
        (own_label.as_str(), included, true),
    ] {
        let document = DOCUMENT
            .replacen("machine:\n", &format!("machine:\n{machine}"), 1)
            .replacen("cluster:\n", &format!("cluster:\n{cluster}"), 1);
        let desired = desired_of(&document);
        let change = super::node_metadata_change(&desired, observed.kube.node.seen().unwrap());
        let name = desired.hostname.clone();
        execute(&desired, &mut observed, &Action::MarkNode { name, change });
        let labels = &observed.kube.node.seen().unwrap().labels;
        assert_eq!(labels.contains_key(label), expected, "{machine}{cluster}");
    }
}

#[test]
fn a_worker_does_not_try_to_change_its_taints() {
    let document = include_str!("../../../../../config/tests/documents/frozen/v1/worker.yaml");
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let facts = HostFacts::with_node_ip("10.0.2.15".parse().unwrap());
    let mut worker =
        DesiredState::new(&bundle.config, &bundle.secrets.unwrap(), &facts, None, None);
    let taint = ("new".to_owned(), String::new(), "NoSchedule".to_owned());
    worker.node.taints.push(taint);
    assert_eq!(node_actions(&worker, &["theirs"]), Vec::<String>::new());
}

/// A worker's kubelet may not set its own role label, but a control plane's agent may.
#[test]
fn worker_requests_its_role_label_and_a_control_plane_sets_it() {
    let document = include_str!("../../../../../config/tests/documents/accepted/least.yaml");
    let label =
        "machine:\n  kubelet: {nodeLabels: {node-role.kubernetes.io/worker: yes, tier: a}}\n";
    let bundle =
        machine_config::parse_and_validate(document.replacen("machine:\n", label, 1).as_bytes());
    let marks = desired_node_metadata(&bundle.unwrap().config, &Default::default());
    let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    assert_eq!(marks.labels, [pair("tier", "a")].into());
    assert_eq!(
        marks.annotations.get(WORKER_ROLE_ANNOTATION),
        Some(&"yes".to_owned())
    );
    let own = ConfigManagedKeys::from_annotations(&marks.annotations);
    assert_eq!(
        (own.labels, own.annotations),
        (
            vec!["tier".to_owned()],
            vec![WORKER_ROLE_ANNOTATION.to_owned()]
        )
    );

    let desired = desired();
    let requesting_peer = |control_plane| ObservedPeerNode {
        control_plane,
        asks_role: Some("yes".to_owned()),
        ..peer("w1", "10.0.2.16", "10.244.1.0/24")
    };
    let mut observed = fresh(&desired);
    settle(&desired, &mut observed, 0);
    let mut serving_verdict = |peer: ObservedPeerNode| {
        observed.kube.peers = Probe::Seen([peer].into());
        plan_single_stage(Stage::Serving, &desired, &observed, NOW)
    };
    assert_eq!(
        serving_verdict(requesting_peer(false)),
        Some(Verdict::from_actions(vec![Action::MarkNode {
            name: "w1".to_owned(),
            change: NodePatch {
                labels: [(WORKER_ROLE_LABEL.to_owned(), Some("yes".to_owned()))].into(),
                ..NodePatch::default()
            },
        }]))
    );
    assert_eq!(
        serving_verdict(requesting_peer(true)),
        Some(Verdict::Settled)
    );
    let served = peer("w1", "10.0.2.16", "10.244.1.0/24");
    assert_eq!(serving_verdict(served), Some(Verdict::Settled));
}

#[test]
fn node_is_drained_before_the_cpu_manager_policy_changes() {
    let base = desired();
    let other = "machine:\n  kubelet: {extraConfig: {cpuManagerPolicy: static, kubeReserved: {cpu: 200m}}}\n";
    let other = desired_of(&DOCUMENT.replacen("machine:\n", other, 1));
    let mut observed = fresh(&base);
    observed.orders.bootstrap_ordered = true;
    settle(&base, &mut observed, 0);
    let planned =
        |observed: &ObservedState| match plan_single_stage(Stage::Kubelet, &other, observed, NOW) {
            Some(Verdict::Act { actions }) => actions.iter().map(ToString::to_string).collect(),
            other => panic!("{other:?}"),
        };
    let plain: Vec<String> = planned(&observed);
    assert!(
        !plain.iter().any(|action| action.starts_with("drain")),
        "{plain:?}"
    );
    observed.kube.kubelet_gives_anew = true;
    let drains = planned(&observed);
    assert_eq!(drains[0], format!("drain node {}", base.hostname));
    assert_eq!(drains[1..], plain);
    // A failed kubelet cannot terminate pods, so the node is not drained.
    let Some(Probe::Seen(unit)) = observed.host.units.get_mut("kubelet.service") else {
        panic!("expected an observed kubelet unit")
    };
    unit.active_state = "failed".to_owned();
    assert_eq!(planned(&observed), plain);
    mark_kubelet_active(&mut observed);
    settle(&other, &mut observed, 0);
    let node = observed.kube.node.seen().unwrap();
    assert!(!node.cordoned_here, "the node must be uncordoned afterward");
}

fn mark_kubelet_active(observed: &mut ObservedState) {
    if let Some(Probe::Seen(unit)) = observed.host.units.get_mut("kubelet.service") {
        unit.active_state = "active".to_owned();
    }
}

#[test]
fn ready_stage_only_observes_once_the_restarted_components_have_shown_that_they_work() {
    let desired = desired();
    let mut restarted = fresh(&desired);
    restarted.orders.bootstrap_ordered = true;
    assert!(settle(&desired, &mut restarted, 0).is_settled());
    restarted.kube.renewed = NOW - 20;
    restarted.kube.kubelet_restarted_at = Some(restarted.host.up);
    restarted.host.up += std::time::Duration::from_secs(20);
    let verdict = |heartbeat, change: fn(&mut ObservedState)| {
        let mut observed = restarted.clone();
        if let Probe::Seen(node) = &mut observed.kube.node {
            node.heartbeat = heartbeat;
        }
        change(&mut observed);
        match plan_single_stage(Stage::Ready, &desired, &observed, NOW) {
            Some(Verdict::Blocked { cause, reason, .. }) => format!("{}: {reason}", cause.as_str()),
            other => panic!("{other:?}"),
        }
    };
    assert!(verdict(NOW - 18, |_| {}).starts_with("observing: "));
    assert!(verdict(NOW - 25, |_| {}).starts_with("waits: waiting for the restarted kubelet"));
    let scheduler = verdict(NOW, |now| {
        now.kube.controller_not_listening = Some("kube-scheduler")
    });
    assert!(scheduler.starts_with("waits: waiting for kube-scheduler"));
    let api_server = verdict(NOW, |now| now.kube.api_server_pod_is_pending = true);
    assert!(api_server.starts_with("waits: waiting for kube-apiserver"));
}
