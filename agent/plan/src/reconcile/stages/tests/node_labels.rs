//! Tests which changes of `machine.kubelet` restart kubelet.

use super::*;

const METADATA: &str =
    "nodeLabels: {tier: a}, nodeAnnotations: {owner: b}, taints: ['db=1:NoSchedule']";

fn with_kubelet(settings: &str) -> DesiredState {
    desired_with(&format!("  kubelet: {{{settings}}}\n"))
}

fn running(desired: &DesiredState) -> ObservedState {
    let mut observed = fresh(desired);
    observed.orders.bootstrap_ordered = true;
    settle(desired, &mut observed, 0);
    observed
}

fn restarts_kubelet(desired: &DesiredState, observed: &ObservedState) -> bool {
    match plan_single_stage(Stage::Kubelet, desired, observed, NOW) {
        Some(Verdict::Act { actions }) => {
            matches!(actions.last(), Some(Action::RestartUnit { .. }))
        }
        other => panic!("the flags file is not rewritten: {other:?}"),
    }
}

#[test]
fn labels_and_taints_are_added_and_removed_without_a_restart() {
    let mut observed = running(&desired());
    for (desired, has_label) in [(with_kubelet(METADATA), true), (desired(), false)] {
        assert!(!restarts_kubelet(&desired, &observed));
        settle(&desired, &mut observed, 0);
        let node = observed.kube.node.seen().unwrap();
        assert_eq!(node.labels.contains_key("tier"), has_label);
        assert_eq!(node.taints.iter().any(|taint| taint.0 == "db"), has_label);
    }
}

#[test]
fn kubelet_that_has_not_registered_restarts_with_the_new_taints() {
    let mut observed = running(&desired());
    observed.kube.node = Probe::Absent;
    assert!(restarts_kubelet(&with_kubelet(METADATA), &observed));
}

#[test]
fn other_flag_beside_a_label_restarts_kubelet() {
    let changed = with_kubelet(&format!("{METADATA}, extraArgs: {{v: '4'}}"));
    assert!(restarts_kubelet(&changed, &running(&desired())));
}
