//! Tests when the etcd leader transfers leadership to another member.

use super::*;
use crate::maintenance_lock::{LockSeen, MaintenanceLock, Purpose};
use crate::membership::MemberId;
use crate::observed::{Observed, Probe, SlowWrites};
use crate::stages::etcd::tests::{desired_at, members, said};
use crate::stages::{Stage, verdict};

const ROWS: [&str; 3] = ["1 own own 90", "2 b b 90", "3 c c 90"];

const SILENT: [&str; 3] = ["1 own own 90", "2 b b 90", "3 c c -"];

/// Returns a cluster of three voters in which this machine is the etcd leader and holds the virtual
/// IP.
fn both() -> Observed {
    let mut observed = Observed::default();
    observed.host.holds_virtual_ip = true;
    observed.etcd.members = led(&ROWS, 0);
    observed
}

fn led(rows: &[&str], leader: usize) -> Probe<Vec<Member>> {
    let mut members = members(rows);
    members[leader].leader = true;
    Probe::Seen(members)
}

fn lock_of(member: u64) -> Probe<LockSeen> {
    let maintenance_lock = MaintenanceLock {
        version: MaintenanceLock::VERSION,
        holder: "b".to_owned(),
        member: MemberId(member),
        purpose: Purpose::RestartEtcd,
        boot: String::new(),
        since: 0,
        order: None,
    };
    Probe::Seen(LockSeen {
        maintenance_lock,
        revision: 7,
    })
}

type Change = fn(&mut Observed);

fn decided(observed: &Observed) -> Verdict {
    let desired = desired_at("192.0.2.9", None);
    verdict(Stage::Members, &desired, observed, 0).unwrap()
}

#[test]
fn who_holds_the_address_does_not_lead() {
    let mut gone = both();
    gone.etcd.maintenance_lock = lock_of(9);
    // A maintenance lock held by a removed member is ignored.
    for observed in [both(), gone] {
        assert_eq!(
            said(&decided(&observed)),
            "transfer leadership away from etcd member own (1): the etcd leader is on the machine that holds the virtual IP"
        );
    }
}

#[test]
fn nothing_is_handed_over_that_need_not_or_should_not_be() {
    let changes: [(&str, Change); 8] = [
        ("another member is the leader", |o| o.etcd.members = led(&ROWS, 1)),
        ("a member is not responding", |o| o.etcd.members = led(&SILENT, 0)),
        ("the other member alone is not a quorum", |o| o.etcd.members = led(&ROWS[..2], 0)),
        ("the virtual IP is on another machine", |o| o.host.holds_virtual_ip = false),
        ("it is too soon for another transfer", |o| o.etcd.keeps_leadership = true),
        ("the machine is shutting down", |o| o.orders.going_down = true),
        ("the maintenance lock is unreadable", |o| {
            o.etcd.maintenance_lock = Probe::Unreadable(String::new())
        }),
        ("another machine holds the maintenance lock", |o| o.etcd.maintenance_lock = lock_of(2)),
    ];
    for (why, change) in changes {
        let mut observed = both();
        change(&mut observed);
        assert_eq!(decided(&observed), Verdict::Settled, "{why}");
    }
}

#[test]
fn who_writes_slowly_does_not_lead() {
    let mut slow = both();
    slow.host.holds_virtual_ip = false;
    slow.etcd.slow_writes = Some(SlowWrites {
        slow: 30,
        all: 300,
        seconds: 60,
    });
    assert_eq!(
        said(&decided(&slow)),
        "transfer leadership away from etcd member own (1): the etcd leader's disk is too slow"
    );
    let changes: [(&str, Change); 4] = [
        ("another member is the leader", |o| o.etcd.members = led(&ROWS, 1)),
        ("a transfer was tried recently", |o| o.etcd.leads_though_slow = true),
        ("a member is not responding", |o| o.etcd.members = led(&SILENT, 0)),
        ("the cluster has only two members", |o| {
            o.etcd.members = led(&ROWS[..2], 0)
        }),
    ];
    for (why, change) in changes {
        let mut observed = slow.clone();
        change(&mut observed);
        assert_eq!(decided(&observed), Verdict::Settled, "{why}");
    }
}
