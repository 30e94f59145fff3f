//! Tests the steps and safety checks of machine operations: reboot, shutdown and reset.

use super::*;
use crate::etcd::maintenance_lock::LockPurpose;
use crate::kube::drain::DrainProgress;
use crate::kube::drain::{DrainLimits, DrainTracker, NodePod};
use crate::operation::MachineOperationKind;
use crate::provision::reset::ExtraWipeTargets;
use crate::reconcile::observed::ObservedState;
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::maintenance_lock::tests::{
    desired, healthy_state, maintenance_lock as lock,
};
use crate::reconcile::stages::plan_single_stage;

/// Returns the state of one of three control planes that has a pending operation and holds the
/// maintenance lock.
fn with_operation(verb: MachineOperationKind) -> ObservedState {
    let mut observed = healthy_state(&desired(), 3);
    observed.etcd.maintenance_lock = lock(1, verb.lock_purpose(), 1);
    let operation = MachineOperation {
        id: "o".to_owned(),
        verb,
        drain_seconds: 60,
        ..MachineOperation::default()
    };
    observed.orders.machine = Some(PendingOperation {
        order: operation,
        ..PendingOperation::default()
    });
    observed.orders.going_down = true;
    observed
}

/// Like `with_operation`, but just before the last step: the node is drained and its API server is
/// stopped.
fn stopped(verb: MachineOperationKind) -> ObservedState {
    let mut observed = with_operation(verb);
    open_operation(&mut observed).drain = Some(DrainProgress::default());
    observed.orders.retire = StoppedControlPlanePods::ApiServer;
    observed
}

fn open_operation(observed: &mut ObservedState) -> &mut PendingOperation {
    observed.orders.machine.as_mut().unwrap()
}

fn reset(etcd: bool) -> MachineOperationKind {
    MachineOperationKind::Reset(ExtraWipeTargets {
        etcd,
        ..ExtraWipeTargets::default()
    })
}

fn describe_plan(observed: &ObservedState) -> String {
    match plan_single_stage(Stage::Order, &desired(), observed, 0).unwrap() {
        Verdict::Act { actions } => actions
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(" | "),
        Verdict::Blocked { reason, .. } => format!("waits: {reason}"),
        other => format!("{other:?}"),
    }
}

fn members(observed: &mut ObservedState) -> &mut Vec<crate::etcd::membership::EtcdMember> {
    match &mut observed.etcd.members {
        Probe::Seen(members) => members,
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_reboot_step_runs_under_the_maintenance_lock() {
    let renew = "renew the maintenance lock, to reboot";
    let mut observed = with_operation(MachineOperationKind::Reboot);
    assert_eq!(
        describe_plan(&observed),
        format!("{renew} | drain the node (o)")
    );
    open_operation(&mut observed).drain = Some(DrainProgress::default());
    let stops = "stop controller manager and scheduler (o) | stop the API server (o)";
    assert_eq!(describe_plan(&observed), format!("{renew} | {stops}"));
    observed.orders.retire = StoppedControlPlanePods::ApiServer;
    assert_eq!(
        describe_plan(&observed),
        format!("{renew} | reboot or power off the machine (o)")
    );
    observed.etcd.maintenance_lock = Probe::Absent;
    assert_eq!(
        describe_plan(&observed),
        "acquire the maintenance lock, to reboot"
    );
    open_operation(&mut observed).committed = true;
    assert_eq!(
        describe_plan(&observed),
        "waits: this machine is about to reboot or shut down"
    );
}

#[test]
fn pod_disruption_budget_delays_then_cancels_shutdown_if_a_budget_timeout_is_set() {
    for (seconds, held, budget_seconds, expected) in [
        (59, false, 600, "drain the node (o), 1 pod left"),
        (60, false, 600, "stop the API server (o)"),
        (60, true, 0, "stop the API server (o)"),
        (
            659,
            true,
            600,
            "drain the node (o), 1 pod left; cannot evict /: db holds it",
        ),
        (660, true, 600, "cancel o: cannot evict /: db holds it"),
    ] {
        let mut observed = with_operation(MachineOperationKind::Shutdown);
        open_operation(&mut observed).order.budget_seconds = budget_seconds;
        let mut drainer = DrainTracker::new(DrainLimits::for_operation(
            &open_operation(&mut observed).order,
            true,
        ));
        let pod = NodePod::default();
        drainer.track_and_select_pods_to_evict(std::slice::from_ref(&pod), Duration::ZERO);
        let eviction = if held {
            Err("db holds it".to_owned())
        } else {
            Ok(())
        };
        drainer.record_eviction(&pod.id, eviction, Duration::ZERO);
        let now = Duration::from_secs(seconds);
        drainer.record_attached_volumes(Vec::new(), now);
        open_operation(&mut observed).drain = Some(drainer.finish_pass(Ok(()), now, now));
        let summary = describe_plan(&observed);
        assert!(summary.ends_with(expected), "{seconds} s: {summary}");
    }
}

#[test]
fn reboot_or_reset_waits_then_is_cancelled_on_quorum_risk_or_lost_lock_unless_forced() {
    type Change = fn(&mut ObservedState);
    let reasons: [(&str, Change); 3] = [
        // The member keeps running without its data directory, and still counts toward quorum.
        ("a quorum needs 2", |o| {
            members(o)[2].applied = Probe::Absent;
            o.etcd.data = Probe::Absent;
        }),
        ("a quorum needs 2", |o| {
            members(o)[2].applied = Probe::Absent
        }),
        ("cp2 holds", |o| {
            o.etcd.maintenance_lock = lock(2, LockPurpose::Reboot, 1)
        }),
    ];
    for verb in [MachineOperationKind::Reboot, reset(false), reset(true)] {
        for (expected_reason, change) in reasons {
            let mut observed = stopped(verb.clone());
            change(&mut observed);
            for (idle, prefix) in [
                (Duration::ZERO, "waits: "),
                (SAFETY_CHECK_TIMEOUT, "cancel o: "),
            ] {
                open_operation(&mut observed).idle = idle;
                let summary = describe_plan(&observed);
                assert!(
                    summary.starts_with(prefix) && summary.contains(expected_reason),
                    "{summary}"
                );
            }
            open_operation(&mut observed).order.force = true;
            assert_eq!(
                describe_plan(&observed),
                "reboot or power off the machine (o)"
            );
        }
    }
}

#[test]
fn unreachable_etcd_blocks_a_reboot_only_if_quorum_was_lost_recently() {
    let mut observed = stopped(MachineOperationKind::Reboot);
    observed.etcd.members = Probe::Unreadable("silence".to_owned());
    assert_eq!(
        describe_plan(&observed),
        "reboot or power off the machine (o)"
    );
    observed.etcd.quorum_recently_lost = true;
    let mut desired = desired();
    desired.control_planes = vec![[192, 0, 2, 9].into(), [192, 0, 2, 8].into()];
    let result = plan_single_stage(Stage::Order, &desired, &observed, 0);
    assert!(
        matches!(result, Some(Verdict::Blocked { .. })),
        "{result:?}"
    );
}

#[test]
fn etcd_stage_is_blocked_for_a_learner_whose_machine_is_being_reset() {
    let mut observed = with_operation(reset(true));
    observed.etcd.membership = Probe::Absent;
    members(&mut observed)[0].learner = true;
    let result = plan_single_stage(Stage::Etcd, &desired(), &observed, 0);
    assert!(
        matches!(result, Some(Verdict::Blocked { .. })),
        "{result:?}"
    );
}

#[test]
fn reset_waits_if_an_etcd_member_matches_by_name_but_not_address() {
    let mut observed = stopped(reset(true));
    observed.etcd.membership = Probe::Absent;
    members(&mut observed)[0].name = "own".to_owned();
    members(&mut observed)[0].peer_urls = vec!["https://192.0.2.77:2380".to_owned()];
    assert!(
        describe_plan(&observed).starts_with("waits: cannot confirm that etcd member"),
        "{}",
        describe_plan(&observed)
    );
}

#[test]
fn reset_that_wipes_etcd_data_removes_the_member_before_rebooting() {
    assert!(!describe_plan(&stopped(reset(false))).contains("from the cluster, as requested"));
    let mut observed = stopped(reset(true));
    assert!(
        describe_plan(&observed)
            .ends_with("from the cluster, as requested | reboot or power off the machine (o)")
    );
    // With two members neither may reboot, but either may leave.
    members(&mut observed).pop();
    assert!(
        describe_plan(&observed)
            .ends_with("from the cluster, as requested | reboot or power off the machine (o)")
    );
    members(&mut observed).remove(0);
    assert_eq!(
        describe_plan(&observed),
        "reboot or power off the machine (o)"
    );
    // No member responds, as in the first minutes after a power loss.
    observed.etcd.members = Probe::Unreadable("silence".to_owned());
    open_operation(&mut observed).idle = SAFETY_CHECK_TIMEOUT;
    assert!(describe_plan(&observed).starts_with("waits: cannot leave etcd"));
    open_operation(&mut observed).idle = STEP_TIMEOUT;
    assert!(describe_plan(&observed).starts_with("cancel o: cannot leave etcd"));
    open_operation(&mut observed).idle = Duration::ZERO;
    (observed.etcd.data, observed.etcd.membership) = (Probe::Absent, Probe::Absent);
    assert_eq!(
        describe_plan(&observed),
        "reboot or power off the machine (o)"
    );
    observed.orders.bootstrap_ordered = true;
    assert_eq!(
        describe_plan(&observed),
        "cancel o: this machine has a pending bootstrap request"
    );
}
