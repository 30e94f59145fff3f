//! Tests the steps and safety checks of machine operations: reboot, shutdown and reset.

use super::*;
use crate::drain::{DrainLimits, Drainer, NodePod};
use crate::machine_order::MachineVerb;
use crate::maintenance_lock::Purpose;
use crate::observed::{Drain, Observed};
use crate::reset::Wipe;
use crate::stages::maintenance_lock::tests::{desired, maintenance_lock as lock, well};
use crate::stages::{Stage, verdict};

/// Returns the state of one of three control planes that has a pending operation and holds the
/// maintenance lock.
fn ordered(verb: MachineVerb) -> Observed {
    let mut observed = well(&desired(), 3);
    observed.etcd.maintenance_lock = lock(1, verb.purpose(), 1);
    let order = MachineOrder {
        id: "o".to_owned(),
        verb,
        drain_seconds: 60,
        ..MachineOrder::default()
    };
    observed.orders.machine = Some(OpenOrder {
        order,
        ..OpenOrder::default()
    });
    observed.orders.going_down = true;
    observed
}

/// Like `with_operation`, but just before the last step: the node is drained and its API server is
/// stopped.
fn stopped(verb: MachineVerb) -> Observed {
    let mut observed = ordered(verb);
    open(&mut observed).drain = Some(Drain::default());
    observed.orders.retire = Retire::ApiServer;
    observed
}

fn open(observed: &mut Observed) -> &mut OpenOrder {
    observed.orders.machine.as_mut().unwrap()
}

fn reset(etcd: bool) -> MachineVerb {
    MachineVerb::Reset(Wipe {
        etcd,
        ..Wipe::default()
    })
}

fn said(observed: &Observed) -> String {
    match verdict(Stage::Order, &desired(), observed, 0).unwrap() {
        Verdict::Act { actions } => actions
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(" | "),
        Verdict::Blocked { reason, .. } => format!("waits: {reason}"),
        other => format!("{other:?}"),
    }
}

fn members(observed: &mut Observed) -> &mut Vec<crate::membership::Member> {
    match &mut observed.etcd.members {
        Probe::Seen(members) => members,
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_step_down_is_taken_under_the_lock() {
    let keep = "renew the maintenance lock, to reboot";
    let mut observed = ordered(MachineVerb::Reboot);
    assert_eq!(said(&observed), format!("{keep} | drain (o)"));
    open(&mut observed).drain = Some(Drain::default());
    let stops = "stop controller manager and scheduler (o) | stop the API server (o)";
    assert_eq!(said(&observed), format!("{keep} | {stops}"));
    observed.orders.retire = Retire::ApiServer;
    assert_eq!(said(&observed), format!("{keep} | reboot or power off the machine (o)"));
    observed.etcd.maintenance_lock = Probe::Absent;
    assert_eq!(said(&observed), "acquire the maintenance lock, to reboot");
    open(&mut observed).committed = true;
    assert_eq!(said(&observed), "waits: this machine is about to reboot or shut down");
}

#[test]
fn a_disruption_budget_holds_the_machine_too_where_it_is_asked_to() {
    for (seconds, held, budget_seconds, expected) in [
        (59, false, 600, "drain (o), 1 pod left"),
        (60, false, 600, "stop the API server (o)"),
        (60, true, 0, "stop the API server (o)"),
        (
            659,
            true,
            600,
            "drain (o), 1 pod left; cannot evict /: db holds it",
        ),
        (660, true, 600, "cancel o: cannot evict /: db holds it"),
    ] {
        let mut observed = ordered(MachineVerb::Shutdown);
        open(&mut observed).order.budget_seconds = budget_seconds;
        let mut drainer = Drainer::new(DrainLimits::of(&open(&mut observed).order, true));
        let pod = NodePod::default();
        drainer.listed(std::slice::from_ref(&pod), Duration::ZERO);
        let eviction = if held {
            Err("db holds it".to_owned())
        } else {
            Ok(())
        };
        drainer.evicted(&pod.id, eviction, Duration::ZERO);
        let now = Duration::from_secs(seconds);
        drainer.volumes_left(Vec::new(), now);
        open(&mut observed).drain = Some(drainer.finish_pass(Ok(()), now, now));
        let said = said(&observed);
        assert!(said.ends_with(expected), "{seconds} s: {said}");
    }
}

#[test]
fn a_machine_that_is_needed_after_all_stays_unless_it_is_forced() {
    type Change = fn(&mut Observed);
    let reasons: [(&str, Change); 3] = [
        // The member keeps running without its data directory, and still counts toward quorum.
        ("a quorum needs 2", |o| {
            members(o)[2].applied = Probe::Absent;
            o.etcd.data = Probe::Absent;
        }),
        ("a quorum needs 2", |o| members(o)[2].applied = Probe::Absent),
        ("cp2 holds", |o| {
            o.etcd.maintenance_lock = lock(2, Purpose::Reboot, 1)
        }),
    ];
    for verb in [MachineVerb::Reboot, reset(false), reset(true)] {
        for (why, change) in reasons {
            let mut observed = stopped(verb.clone());
            change(&mut observed);
            for (idle, begins) in [(Duration::ZERO, "waits: "), (REFUSED, "cancel o: ")] {
                open(&mut observed).idle = idle;
                let said = said(&observed);
                assert!(said.starts_with(begins) && said.contains(why), "{said}");
            }
            open(&mut observed).order.force = true;
            assert_eq!(said(&observed), "reboot or power off the machine (o)");
        }
    }
}

#[test]
fn a_silent_etcd_holds_a_reboot_only_while_that_is_new() {
    let mut observed = stopped(MachineVerb::Reboot);
    observed.etcd.members = Probe::Unreadable("silence".to_owned());
    assert_eq!(said(&observed), "reboot or power off the machine (o)");
    observed.etcd.quorum_recently_lost = true;
    let mut desired = desired();
    desired.control_planes = vec![[192, 0, 2, 9].into(), [192, 0, 2, 8].into()];
    let waits = verdict(Stage::Order, &desired, &observed, 0);
    assert!(matches!(waits, Some(Verdict::Blocked { .. })), "{waits:?}");
}

#[test]
fn the_others_list_makes_no_voter_of_a_machine_that_is_being_reset() {
    let mut observed = ordered(reset(true));
    observed.etcd.membership = Probe::Absent;
    members(&mut observed)[0].learner = true;
    let waits = verdict(Stage::Etcd, &desired(), &observed, 0);
    assert!(matches!(waits, Some(Verdict::Blocked { .. })), "{waits:?}");
}

#[test]
fn a_member_that_has_only_its_name_is_neither_taken_out_nor_left_without_data() {
    let mut observed = stopped(reset(true));
    observed.etcd.membership = Probe::Absent;
    members(&mut observed)[0].name = "own".to_owned();
    members(&mut observed)[0].peer_urls = vec!["https://192.0.2.77:2380".to_owned()];
    assert!(
        said(&observed).starts_with("waits: cannot confirm that etcd member"),
        "{}",
        said(&observed)
    );
}

#[test]
fn etcds_data_goes_only_after_its_member() {
    assert!(!said(&stopped(reset(false))).contains("from the cluster, as requested"));
    let mut observed = stopped(reset(true));
    assert!(said(&observed).ends_with("from the cluster, as requested | reboot or power off the machine (o)"));
    // With two members neither may reboot, but either may leave.
    members(&mut observed).pop();
    assert!(said(&observed).ends_with("from the cluster, as requested | reboot or power off the machine (o)"));
    members(&mut observed).remove(0);
    assert_eq!(said(&observed), "reboot or power off the machine (o)");
    // No member responds, as in the first minutes after a power loss.
    observed.etcd.members = Probe::Unreadable("silence".to_owned());
    open(&mut observed).idle = REFUSED;
    assert!(said(&observed).starts_with("waits: cannot leave etcd"));
    open(&mut observed).idle = STUCK;
    assert!(said(&observed).starts_with("cancel o: cannot leave etcd"));
    open(&mut observed).idle = Duration::ZERO;
    (observed.etcd.data, observed.etcd.membership) = (Probe::Absent, Probe::Absent);
    assert_eq!(said(&observed), "reboot or power off the machine (o)");
    observed.orders.bootstrap_ordered = true;
    assert_eq!(
        said(&observed),
        "cancel o: this machine has a pending bootstrap request"
    );
}
