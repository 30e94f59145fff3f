//! Tests automatic etcd defragmentation and recovery from the NOSPACE alarm.

use std::collections::BTreeMap;

use super::*;
use crate::maintenance_lock::{LockSeen, MaintenanceLock};
use crate::membership::MemberId;
use crate::observed::{Observed, Room};
use crate::stages::etcd::tests::{desired_at, members, said};
use crate::stages::{Stage, verdict};

const MIB: u64 = 1 << 20;
const NOW: i64 = 1_800_000_000;

/// Returns a cluster of up to three members, of which member 1 is this machine's. `leader` is the
/// leader's index, and `files` has each database's size and used size in MiB. The etcd quota is the
/// default of 2048 MiB.
fn of(leader: usize, files: &[(u64, u64)]) -> Observed {
    let rows = ["1 own own 90", "2 b 192.0.2.2 90", "3 c 192.0.2.3 90"];
    let mut members = members(&rows[..files.len()]);
    members[leader].leader = true;
    let told = |(member, (file, used)): (&Member, &(u64, u64))| {
        let told = MemberStatus {
            db_bytes: file * MIB,
            db_bytes_in_use: used * MIB,
            ..MemberStatus::default()
        };
        (member.id, told)
    };
    let mut observed = Observed::default();
    observed.etcd.told = members.iter().zip(files).map(told).collect();
    observed.etcd.members = Probe::Seen(members);
    observed.etcd.maintenance_lock = Probe::Absent;
    observed.host.file_systems = [(DATA.to_owned(), free(1000))].into();
    observed
}

fn free(mib: u64) -> Probe<Room> {
    Probe::Seen(Room {
        free_bytes: mib * MIB,
        ..Room::default()
    })
}

fn decided(observed: &Observed) -> String {
    let desired = desired_at("192.0.2.9", None);
    said(&verdict(Stage::Space, &desired, observed, NOW).unwrap())
}

fn lock(member: u64) -> Probe<LockSeen> {
    let maintenance_lock = MaintenanceLock {
        version: MaintenanceLock::VERSION,
        holder: "own".to_owned(),
        member: MemberId(member),
        purpose: Purpose::RestartEtcd,
        boot: String::new(),
        since: NOW,
        order: None,
    };
    Probe::Seen(LockSeen {
        maintenance_lock,
        revision: 7,
    })
}

const TURN: &str = "acquire the maintenance lock, to defragment etcd";
const IDLE: &str = "Settled";

#[test]
fn what_is_not_used_is_given_back_in_ones_turn() {
    let empty = (400, 100);
    for (leader, files, expected) in [
        (1, &[empty, (90, 80), (90, 80)][..], TURN),
        // A small or mostly used database is not worth the pause.
        (1, &[(90, 9), empty, empty], IDLE),
        (1, &[(400, 300), empty, empty], IDLE),
        // The leader is defragmented last.
        (0, &[empty, empty, (90, 80)], IDLE),
        (0, &[empty, (90, 80), (90, 80)], TURN),
        // If the pause would make etcd unavailable, the database is defragmented only when it
        // approaches the quota.
        (0, &[empty], IDLE),
        (0, &[(1100, 100)], "defragment etcd member own (1)"),
        (1, &[empty, (90, 80)], IDLE),
        (1, &[(1100, 100), (90, 80)], TURN),
    ] {
        assert_eq!(decided(&of(leader, files)), expected, "{files:?}");
    }
    let three = [empty, (90, 80), (90, 80)];
    let mut ours = of(1, &three);
    ours.etcd.maintenance_lock = lock(1);
    let expected = "renew the maintenance lock, to defragment etcd, defragment etcd member own (1)";
    assert_eq!(decided(&ours), expected);
    type Change = fn(&mut Observed);
    let changes: [(&str, Change); 6] = [
        ("the disk has no space for a second copy of the database", |o| {
            o.host.file_systems.insert(DATA.to_owned(), free(199));
        }),
        ("the member was defragmented recently", |o| {
            o.etcd.defragmented = [MemberId(1)].into()
        }),
        ("another machine holds the maintenance lock", |o| {
            o.etcd.maintenance_lock = lock(2)
        }),
        ("the machine is shutting down", |o| o.orders.going_down = true),
        ("a member is not responding", |o| {
            let rows = ["1 own own 90", "2 b b 90", "3 c c -"];
            o.etcd.members = Probe::Seen(members(&rows));
        }),
        ("a member is still a learner", |o| {
            let rows = ["1 own own 90", "2 b b 90", "3 c c l90"];
            o.etcd.members = Probe::Seen(members(&rows));
        }),
    ];
    for (why, change) in changes {
        let mut observed = of(1, &three);
        change(&mut observed);
        assert_eq!(decided(&observed), IDLE, "{why}");
    }
}

#[test]
fn a_full_etcd_is_given_room_by_who_leads_one_member_after_the_other() {
    let full = (2047, 2040);
    let raised = |leader, files: &[(u64, u64)], lately: &[u64]| {
        let mut observed = of(leader, files);
        observed.etcd.alarms = vec![(MemberId(2), NOSPACE.to_owned())];
        observed.etcd.defragmented = lately.iter().map(|id| MemberId(*id)).collect();
        // The maintenance lock cannot be acquired while etcd is full.
        observed.etcd.maintenance_lock = Probe::Unreadable("full".to_owned());
        observed
    };
    let all = [full, full, full];
    let room = |member: &str| format!("compact and defragment etcd member {member} to free space");
    assert_eq!(decided(&raised(1, &all, &[])), IDLE, "only the leader acts");
    assert_eq!(decided(&raised(0, &all, &[])), room("b (2)"));
    let one = [full, (90, 80), full];
    assert_eq!(decided(&raised(0, &one, &[2])), room("c (3)"));
    let two = [full, (90, 80), (90, 80)];
    assert_eq!(decided(&raised(0, &two, &[2, 3])), room("own (1)"));
    // If live data fills the database, the user must delete some, so compaction is not retried
    // forever.
    assert_eq!(decided(&raised(0, &two, &[1, 2, 3])), IDLE);
    let done = raised(0, &[(90, 80); 3], &[1, 2, 3]);
    assert_eq!(
        decided(&done),
        "disarm etcd alarm NOSPACE of 2: the etcd database has free space again"
    );
    // Without its status, the member that raised the alarm may still be full.
    let mut silent = done.clone();
    silent.etcd.told = BTreeMap::new();
    assert_eq!(decided(&silent), IDLE);
    let mut corrupt = done;
    corrupt.etcd.alarms = vec![(MemberId(2), "CORRUPT".to_owned())];
    assert_eq!(decided(&corrupt), IDLE);
}
