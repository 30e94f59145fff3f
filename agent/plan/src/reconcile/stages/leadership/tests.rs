//! Tests when the etcd leader transfers leadership to another member.

use super::*;
use crate::etcd::maintenance_lock::{LockPurpose, MaintenanceLock, ObservedLock};
use crate::etcd::membership::MemberId;
use crate::health::probe::Probe;
use crate::reconcile::observed::{ObservedState, SlowWalSyncStats};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::etcd::tests::{describe_verdict, desired_at, members};
use crate::reconcile::stages::plan_single_stage;

const ROWS: [&str; 3] = ["1 own own 90", "2 b b 90", "3 c c 90"];

const ONE_UNREACHABLE: [&str; 3] = ["1 own own 90", "2 b b 90", "3 c c -"];

/// Returns a cluster of three voters in which this machine is the etcd leader and holds the virtual
/// IP.
fn leader_with_virtual_ip() -> ObservedState {
    let mut observed = ObservedState::default();
    observed.host.holds_virtual_ip = true;
    observed.etcd.members = members_led_by(&ROWS, 0);
    observed
}

fn members_led_by(rows: &[&str], leader: usize) -> Probe<Vec<EtcdMember>> {
    let mut members = members(rows);
    members[leader].leader = true;
    Probe::Seen(members)
}

fn lock_of(member: u64) -> Probe<ObservedLock> {
    let maintenance_lock = MaintenanceLock {
        version: MaintenanceLock::VERSION,
        holder: "b".to_owned(),
        member: MemberId(member),
        purpose: LockPurpose::RestartEtcd,
        boot: String::new(),
        since: 0,
        order: None,
    };
    Probe::Seen(ObservedLock {
        maintenance_lock,
        revision: 7,
    })
}

type Change = fn(&mut ObservedState);

fn members_verdict(observed: &ObservedState) -> Verdict {
    let desired = desired_at("192.0.2.9", None);
    plan_single_stage(Stage::Members, &desired, observed, 0).unwrap()
}

#[test]
fn virtual_ip_holder_transfers_etcd_leadership() {
    let mut stale_lock = leader_with_virtual_ip();
    stale_lock.etcd.maintenance_lock = lock_of(9);
    // A maintenance lock held by a removed member is ignored.
    for observed in [leader_with_virtual_ip(), stale_lock] {
        assert_eq!(
            describe_verdict(&members_verdict(&observed)),
            "transfer etcd leadership away from etcd member own (1): the etcd leader is on the machine that holds the virtual IP"
        );
    }
}

#[test]
fn vip_holder_keeps_leadership_on_quorum_risk_held_lock_shutdown_or_recent_transfer() {
    let changes: [(&str, Change); 8] = [
        ("another member is the leader", |o| {
            o.etcd.members = members_led_by(&ROWS, 1)
        }),
        ("a member is not responding", |o| {
            o.etcd.members = members_led_by(&ONE_UNREACHABLE, 0)
        }),
        ("the other member alone is not a quorum", |o| {
            o.etcd.members = members_led_by(&ROWS[..2], 0)
        }),
        ("the virtual IP is on another machine", |o| {
            o.host.holds_virtual_ip = false
        }),
        ("it is too soon for another transfer", |o| {
            o.etcd.keeps_leadership = true
        }),
        ("the machine is shutting down", |o| {
            o.orders.going_down = true
        }),
        ("the maintenance lock is unreadable", |o| {
            o.etcd.maintenance_lock = Probe::Unreadable(String::new())
        }),
        ("another machine holds the maintenance lock", |o| {
            o.etcd.maintenance_lock = lock_of(2)
        }),
    ];
    for (case, change) in changes {
        let mut observed = leader_with_virtual_ip();
        change(&mut observed);
        assert_eq!(members_verdict(&observed), Verdict::Settled, "{case}");
    }
}

#[test]
fn etcd_leader_with_a_slow_disk_transfers_leadership() {
    let mut slow = leader_with_virtual_ip();
    slow.host.holds_virtual_ip = false;
    slow.etcd.slow_writes = Some(SlowWalSyncStats {
        slow: 30,
        all: 300,
        seconds: 60,
    });
    assert_eq!(
        describe_verdict(&members_verdict(&slow)),
        "transfer etcd leadership away from etcd member own (1): the etcd leader's disk is too slow"
    );
    let changes: [(&str, Change); 4] = [
        ("another member is the leader", |o| {
            o.etcd.members = members_led_by(&ROWS, 1)
        }),
        ("a transfer was tried recently", |o| {
            o.etcd.leads_though_slow = true
        }),
        ("a member is not responding", |o| {
            o.etcd.members = members_led_by(&ONE_UNREACHABLE, 0)
        }),
        ("the cluster has only two members", |o| {
            o.etcd.members = members_led_by(&ROWS[..2], 0)
        }),
    ];
    for (case, change) in changes {
        let mut observed = slow.clone();
        change(&mut observed);
        assert_eq!(members_verdict(&observed), Verdict::Settled, "{case}");
    }
}
