//! Tests how the bootstrapping control plane assigns pod subnets before the controller manager
//! starts.

use super::super::etcd::tests::describe_verdict;
use super::super::tests::{DOCUMENT, NOW, desired, desired_of, fresh, peer, settle};
use crate::etcd::membership::{EtcdMember, MemberId};
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::{ObservedNode, ObservedPeerNode, ObservedState};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::{plan_all_stages, plan_single_stage};
use crate::reconcile::verdict::Verdict;

/// Returns the bootstrapping machine's state when its API server first responds: the node has no
/// pod subnet, and the controller manager is not running.
fn just_bootstrapped(desired: &DesiredState) -> ObservedState {
    let mut observed = fresh(desired);
    observed.orders.bootstrap_ordered = true;
    observed.kube.peers = Probe::Seen([].into());
    assert!(settle(desired, &mut observed, 0).is_settled());
    for file in &desired.controllers {
        observed.host.files.remove(&file.path);
    }
    observed.orders.bootstrap_ordered = true;
    observed.orders.bootstrap_done = false;
    observed.kube.node = Probe::Seen(ObservedNode {
        registered: NOW - 3,
        ..ObservedNode::default()
    });
    observed
}

/// Returns the desired state for a config that sets this controller manager flag to `false`.
fn desired_without(argument: &str) -> DesiredState {
    let args = format!("{{extraArgs: [{{name: {argument}, value: \"false\"}}]}}");
    let settings = format!("cluster:\n  controllerManager: {args}\n");
    desired_of(&DOCUMENT.replacen("cluster:\n", &settings, 1))
}

fn assigned_subnets(desired: &DesiredState, observed: &ObservedState) -> Vec<String> {
    let verdict = plan_single_stage(Stage::Network, desired, observed, NOW).unwrap();
    let Verdict::Act { actions } = verdict else {
        return Vec::new();
    };
    let assigned = actions.iter().filter_map(|action| match action {
        Action::AssignPodCidrs { name, cidrs } => Some(format!("{name} {}", cidrs[0])),
        _ => None,
    });
    assigned.collect()
}

fn peer_without_subnet(name: &str, address: &str) -> ObservedPeerNode {
    ObservedPeerNode {
        pod_cidrs: Vec::new(),
        ..peer(name, address, "10.244.0.0/24")
    }
}

fn member(id: u64, address: &str) -> EtcdMember {
    EtcdMember {
        id: MemberId(id),
        name: format!("cp{id}"),
        peer_urls: vec![format!("https://{address}:2380")],
        learner: false,
        leader: id == 1,
        applied: Probe::Absent,
    }
}

#[test]
fn first_control_plane_assigns_pod_subnets_until_controller_manager_runs() {
    let desired = desired();
    let own = &desired.hostname;
    let mut observed = just_bootstrapped(&desired);
    assert_eq!(
        assigned_subnets(&desired, &observed),
        [format!("{own} 10.244.0.0/24")]
    );
    // Subnets are assigned before the objects that let other nodes join are applied.
    assert_eq!(
        plan_all_stages(&desired, &observed, NOW).verdict(Stage::Cluster),
        Some(&Verdict::Held { by: Stage::Network })
    );
    // Each node gets a different subnet that is not in use.
    observed.kube.peers = Probe::Seen(
        [
            peer_without_subnet("cp2", "10.0.2.16"),
            peer("cp3", "10.0.2.17", "10.244.1.0/24"),
            peer_without_subnet("cp4", "10.0.2.18"),
        ]
        .into(),
    );
    let all = [
        format!("{own} 10.244.0.0/24"),
        "cp2 10.244.2.0/24".to_owned(),
        "cp4 10.244.3.0/24".to_owned(),
    ];
    assert_eq!(assigned_subnets(&desired, &observed), all);
    // After its own node has a subnet and the bootstrap is done, the machine keeps assigning
    // subnets to other nodes for a short time.
    let Probe::Seen(node) = &mut observed.kube.node else {
        panic!("expected a registered node")
    };
    node.pod_cidrs = vec!["10.244.0.0/24".parse().unwrap()];
    (
        observed.orders.bootstrap_ordered,
        observed.orders.bootstrap_done,
    ) = (false, true);
    assert_eq!(assigned_subnets(&desired, &observed), all[1..]);
    let later = plan_single_stage(Stage::Network, &desired, &observed, NOW + 60).unwrap();
    assert!(
        !describe_verdict(&later).contains("assign pod subnets"),
        "{later:?}"
    );
    // Nothing is assigned if another machine bootstrapped the cluster, or if the controller
    // manager's manifest exists.
    let mut other = observed.clone();
    other.orders.bootstrap_done = false;
    assert!(assigned_subnets(&desired, &other).is_empty());
    let manager = &desired.controllers[0].path;
    let present = Probe::Unreadable("something".to_owned());
    observed.host.files.insert(manager.clone(), present);
    assert!(assigned_subnets(&desired, &observed).is_empty());
}

#[test]
fn without_leader_election_only_the_first_node_is_assigned_a_subnet() {
    let desired = desired_without("leader-elect");
    let own = &desired.hostname;
    let mut observed = just_bootstrapped(&desired);
    let first = [format!("{own} 10.244.0.0/24")];
    observed.kube.peers = Probe::Seen([peer_without_subnet("cp2", "10.0.2.16")].into());
    for (voters, expected) in [(1, &first[..]), (2, &[])] {
        let member = |id| member(id, &format!("10.0.2.{id}"));
        observed.etcd.members = Probe::Seen((1..=voters).map(member).collect());
        assert_eq!(assigned_subnets(&desired, &observed), expected);
        let verdict = plan_single_stage(Stage::Controllers, &desired, &observed, NOW).unwrap();
        assert!(
            describe_verdict(&verdict).starts_with("write"),
            "{verdict:?}"
        );
    }
}

#[test]
fn controller_manager_waits_for_the_first_nodes_pod_subnet() {
    let desired = desired();
    let mut observed = just_bootstrapped(&desired);
    observed.kube.node = Probe::Absent;
    observed.orders.bootstrap_since = NOW - 10;
    let planned = |observed: &ObservedState, now| {
        describe_verdict(&plan_single_stage(Stage::Controllers, &desired, observed, now).unwrap())
    };
    assert!(
        planned(&observed, NOW).contains(
            "the controller manager starts after this machine's node has its pod subnets"
        )
    );
    // The wait times out, and does not apply in later boots.
    assert!(planned(&observed, NOW + 60).starts_with("write"));
    let mut done = observed;
    done.orders.bootstrap_ordered = false;
    assert!(planned(&done, NOW).starts_with("write"));
}

#[test]
fn controller_manager_waits_briefly_for_configured_control_planes() {
    let named = "cluster:\n  controlPlanes: [10.0.2.15, 10.0.2.16]\n";
    let desired = desired_of(&DOCUMENT.replacen("cluster:\n", named, 1));
    let mut observed = just_bootstrapped(&desired);
    observed.etcd.members = Probe::Seen(Vec::new());
    observed.host.addresses = vec!["10.0.2.15".parse().unwrap()];
    let planned = |observed: &ObservedState, now| {
        describe_verdict(&plan_single_stage(Stage::Controllers, &desired, observed, now).unwrap())
    };
    assert!(planned(&observed, NOW).contains("waiting for the node of 10.0.2.16"));
    // The wait is short, because a configured control plane may join much later.
    assert!(planned(&observed, NOW + 2).starts_with("write"));
    observed.kube.peers = Probe::Seen([peer("cp2", "10.0.2.16", "10.244.1.0/24")].into());
    assert!(planned(&observed, NOW).starts_with("write"));
}

#[test]
fn controller_manager_waits_briefly_for_joining_nodes() {
    let desired = desired();
    let mut observed = just_bootstrapped(&desired);
    let planned = |observed: &ObservedState, now| {
        describe_verdict(&plan_single_stage(Stage::Controllers, &desired, observed, now).unwrap())
    };
    let own = desired.etcd.peer_url.clone();
    let alone = EtcdMember {
        peer_urls: vec![own],
        ..member(1, "10.0.2.15")
    };
    let waiting = "assigning pod subnets to joining nodes before the controller manager starts: waiting for the node of cp2";
    observed.etcd.members = Probe::Seen(vec![alone.clone()]);
    assert!(
        planned(&observed, NOW).starts_with("write"),
        "no other node is joining"
    );
    assert!(planned(&observed, NOW - 2).contains("waiting briefly for other nodes to join"));
    // The stage waits for an etcd member that has no node yet, or whose node has no subnet.
    observed.etcd.members = Probe::Seen(vec![alone, member(2, "10.0.2.16")]);
    assert!(planned(&observed, NOW).contains(waiting));
    observed.kube.peers = Probe::Seen([peer_without_subnet("cp2", "10.0.2.16")].into());
    assert!(planned(&observed, NOW).contains(waiting));
    for (now, peers) in [
        // The wait ends when the node has its subnet, when the wait times out, or when the clock
        // has moved backward.
        (NOW, vec![peer("cp2", "10.0.2.16", "10.244.1.0/24")]),
        (NOW + 60, Vec::new()),
        (NOW - 60, Vec::new()),
    ] {
        observed.kube.peers = Probe::Seen(peers.into());
        assert!(planned(&observed, now).starts_with("write"), "{now}");
    }
}
