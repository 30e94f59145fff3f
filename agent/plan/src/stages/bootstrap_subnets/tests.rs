//! Tests how the bootstrapping control plane assigns pod subnets before the controller manager
//! starts.

use super::super::etcd::tests::said;
use super::super::tests::{DOCUMENT, NOW, desired, desired_of, fresh, peer, settle};
use crate::action::Action;
use crate::desired::Desired;
use crate::membership::{Member, MemberId};
use crate::observed::{NodeSeen, Observed, PeerSeen, Probe};
use crate::stages::{Stage, plan, verdict};
use crate::verdict::Verdict;

/// Returns the bootstrapping machine's state when its API server first responds: the node has no
/// pod subnet, and the controller manager is not running.
fn bootstrap_subnets(desired: &Desired) -> Observed {
    let mut observed = fresh(desired);
    observed.orders.bootstrap_ordered = true;
    observed.kube.peers = Probe::Seen([].into());
    assert!(settle(desired, &mut observed, 0).settled());
    for file in &desired.controllers {
        observed.host.files.remove(&file.path);
    }
    observed.orders.bootstrap_ordered = true;
    observed.orders.bootstrap_done = false;
    observed.kube.node = Probe::Seen(NodeSeen {
        registered: NOW - 3,
        ..NodeSeen::default()
    });
    observed
}

/// Returns the desired state for a config that sets this controller manager flag to `false`.
fn desired_without(argument: &str) -> Desired {
    let args = format!("{{extraArgs: [{{name: {argument}, value: \"false\"}}]}}");
    let words = format!("cluster:\n  controllerManager: {args}\n");
    desired_of(&DOCUMENT.replacen("cluster:\n", &words, 1))
}

fn given(desired: &Desired, observed: &Observed) -> Vec<String> {
    let verdict = verdict(Stage::Network, desired, observed, NOW).unwrap();
    let Verdict::Act { actions } = verdict else {
        return Vec::new();
    };
    let assigned = actions.iter().filter_map(|action| match action {
        Action::AssignPodCidrs { name, cidrs } => Some(format!("{name} {}", cidrs[0])),
        _ => None,
    });
    assigned.collect()
}

fn without(name: &str, address: &str) -> PeerSeen {
    PeerSeen {
        pod_cidrs: Vec::new(),
        ..peer(name, address, "10.244.0.0/24")
    }
}

fn member(id: u64, address: &str) -> Member {
    Member {
        id: MemberId(id),
        name: format!("cp{id}"),
        peer_urls: vec![format!("https://{address}:2380")],
        learner: false,
        leader: id == 1,
        applied: Probe::Absent,
    }
}

#[test]
fn the_founder_gives_subnets_until_its_controller_manager_does() {
    let desired = desired();
    let own = &desired.hostname;
    let mut observed = bootstrap_subnets(&desired);
    assert_eq!(given(&desired, &observed), [format!("{own} 10.244.0.0/24")]);
    // Subnets are assigned before the objects that let other nodes join are applied.
    assert_eq!(
        plan(&desired, &observed, NOW).verdict(Stage::Cluster),
        Some(&Verdict::Held { by: Stage::Network })
    );
    // Each node gets a different subnet that is not in use.
    observed.kube.peers = Probe::Seen(
        [
            without("cp2", "10.0.2.16"),
            peer("cp3", "10.0.2.17", "10.244.1.0/24"),
            without("cp4", "10.0.2.18"),
        ]
        .into(),
    );
    let all = [
        format!("{own} 10.244.0.0/24"),
        "cp2 10.244.2.0/24".to_owned(),
        "cp4 10.244.3.0/24".to_owned(),
    ];
    assert_eq!(given(&desired, &observed), all);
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
    assert_eq!(given(&desired, &observed), all[1..]);
    let later = verdict(Stage::Network, &desired, &observed, NOW + 60).unwrap();
    assert!(!said(&later).contains("assign pod subnets"), "{later:?}");
    // Nothing is assigned if another machine bootstrapped the cluster, or if the controller
    // manager's manifest exists.
    let mut other = observed.clone();
    other.orders.bootstrap_done = false;
    assert!(given(&desired, &other).is_empty());
    let manager = &desired.controllers[0].path;
    let there = Probe::Unreadable("something".to_owned());
    observed.host.files.insert(manager.clone(), there);
    assert!(given(&desired, &observed).is_empty());
}

#[test]
fn where_no_lease_is_held_only_the_first_node_is_given_one() {
    let desired = desired_without("leader-elect");
    let own = &desired.hostname;
    let mut observed = bootstrap_subnets(&desired);
    let first = [format!("{own} 10.244.0.0/24")];
    observed.kube.peers = Probe::Seen([without("cp2", "10.0.2.16")].into());
    for (voters, expected) in [(1, &first[..]), (2, &[])] {
        let member = |id| member(id, &format!("10.0.2.{id}"));
        observed.etcd.members = Probe::Seen((1..=voters).map(member).collect());
        assert_eq!(given(&desired, &observed), expected);
        let verdict = verdict(Stage::Controllers, &desired, &observed, NOW).unwrap();
        assert!(said(&verdict).starts_with("write"), "{verdict:?}");
    }
}

#[test]
fn the_controller_manager_waits_for_the_first_node() {
    let desired = desired();
    let mut observed = bootstrap_subnets(&desired);
    observed.kube.node = Probe::Absent;
    observed.orders.bootstrap_since = NOW - 10;
    let says = |observed: &Observed, now| {
        said(&verdict(Stage::Controllers, &desired, observed, now).unwrap())
    };
    assert!(says(&observed, NOW).contains("the controller manager starts after this machine's node has its pod subnets"));
    // The wait times out, and does not apply in later boots.
    assert!(says(&observed, NOW + 60).starts_with("write"));
    let mut done = observed;
    done.orders.bootstrap_ordered = false;
    assert!(says(&done, NOW).starts_with("write"));
}

#[test]
fn the_controller_manager_waits_some_seconds_for_control_planes_that_are_named() {
    let named = "cluster:\n  controlPlanes: [10.0.2.15, 10.0.2.16]\n";
    let desired = desired_of(&DOCUMENT.replacen("cluster:\n", named, 1));
    let mut observed = bootstrap_subnets(&desired);
    observed.etcd.members = Probe::Seen(Vec::new());
    observed.host.addresses = vec!["10.0.2.15".parse().unwrap()];
    let says = |observed: &Observed, now| {
        said(&verdict(Stage::Controllers, &desired, observed, now).unwrap())
    };
    assert!(says(&observed, NOW).contains("waiting for the node of 10.0.2.16"));
    // The wait is short, because a configured control plane may join much later.
    assert!(says(&observed, NOW + 2).starts_with("write"));
    observed.kube.peers = Probe::Seen([peer("cp2", "10.0.2.16", "10.244.1.0/24")].into());
    assert!(says(&observed, NOW).starts_with("write"));
}

#[test]
fn the_controller_manager_waits_a_moment_for_nodes_that_come() {
    let desired = desired();
    let mut observed = bootstrap_subnets(&desired);
    let says = |observed: &Observed, now| {
        said(&verdict(Stage::Controllers, &desired, observed, now).unwrap())
    };
    let own = desired.etcd.peer_url.clone();
    let alone = Member {
        peer_urls: vec![own],
        ..member(1, "10.0.2.15")
    };
    let waits = "assigning pod subnets to joining nodes before the controller manager starts: waiting for the node of cp2";
    observed.etcd.members = Probe::Seen(vec![alone.clone()]);
    assert!(says(&observed, NOW).starts_with("write"), "no other node is joining");
    assert!(says(&observed, NOW - 2).contains("waiting briefly for other nodes to join"));
    // The stage waits for an etcd member that has no node yet, or whose node has no subnet.
    observed.etcd.members = Probe::Seen(vec![alone, member(2, "10.0.2.16")]);
    assert!(says(&observed, NOW).contains(waits));
    observed.kube.peers = Probe::Seen([without("cp2", "10.0.2.16")].into());
    assert!(says(&observed, NOW).contains(waits));
    for (now, peers) in [
        // The wait ends when the node has its subnet, when the wait times out, or when the clock
        // has moved backward.
        (NOW, vec![peer("cp2", "10.0.2.16", "10.244.1.0/24")]),
        (NOW + 60, Vec::new()),
        (NOW - 60, Vec::new()),
    ] {
        observed.kube.peers = Probe::Seen(peers.into());
        assert!(says(&observed, now).starts_with("write"), "{now}");
    }
}
