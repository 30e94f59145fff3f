//! Tests the last step of a takeover with kept workers and with another tool's DNS objects.

use machine_plan::reconcile::config_change::ConfigConflict;

use super::BlockerKind::*;
use super::*;

/// Returns a cluster whose file no longer has `cluster.takeover`, with the old worker w-old.
fn finishing(is_kept: bool) -> World {
    let mut world = World::running("c1");
    world.configured("c1").is_in_takeover = true;
    world.change("c1");
    world.survey.nodes.as_mut().unwrap().push(KubernetesNode {
        name: "w-old".to_owned(),
        is_kept,
        ..KubernetesNode::default()
    });
    world
}

#[test]
fn old_worker_blocks_the_finish_unless_it_is_kept() {
    let mut world = finishing(false);
    assert_eq!(world.blockers(), [TakeoverUnfinished]);
    assert!(world.plan().blockers[0].next.contains("kubectl label node"));
    world.survey.takeover_finish.labels_error = Some("down".to_owned());
    assert_eq!(world.blockers(), [TakeoverUnreachable]);

    let world = finishing(true);
    assert_eq!(world.blockers(), []);
    let warnings = world.plan().warnings.concat();
    assert!(warnings.contains("w-old") && warnings.contains("--patches"));
}

#[test]
fn kept_worker_blocks_the_finish_if_it_would_lose_an_add_on_or_runs_etcd() {
    let mut world = finishing(true);
    world.survey.takeover_finish.kept_worker_conflict = Some(ConfigConflict {
        field: "cluster.image",
        message: "no kube-proxy".to_owned(),
        hint: String::new(),
    });
    assert_eq!(world.blockers(), [TakeoverUnfinished]);

    let mut world = finishing(true);
    world.survey.members.as_mut().unwrap().push(EtcdMember {
        name: "etcd3".to_owned(),
        ..EtcdMember::default()
    });
    assert_eq!(world.blockers(), [TakeoverUnfinished]);
}

#[test]
fn dns_conflict_blocks_the_finish_and_dns_warning_does_not() {
    let mut world = finishing(true);
    world.survey.takeover_finish.dns_warnings = vec!["dns-autoscaler".to_owned()];
    assert_eq!(world.blockers(), []);
    assert!(world.plan().warnings.concat().contains("dns-autoscaler"));
    world.survey.takeover_finish.dns_conflicts = vec!["another selector".to_owned()];
    assert_eq!(world.blockers(), [TakeoverDns]);
}
