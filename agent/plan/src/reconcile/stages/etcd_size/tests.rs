//! Tests automatic etcd defragmentation and recovery from the NOSPACE alarm.

use std::collections::BTreeMap;

use super::*;
use crate::etcd::maintenance_lock::{MaintenanceLock, ObservedLock};
use crate::etcd::membership::MemberId;
use crate::reconcile::observed::ObservedState;
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::etcd::tests::{describe_verdict, desired_at, members};
use crate::reconcile::stages::plan_single_stage;
use crate::storage::disk_space::FileSystemSpace;

const MIB: u64 = 1 << 20;
const NOW: i64 = 1_800_000_000;

/// Returns a cluster of up to three members, of which member 1 is this machine's. `leader` is the
/// leader's index, and `files` has each database's size and used size in MiB. The etcd quota is the
/// default of 2048 MiB.
fn cluster_with(leader: usize, files: &[(u64, u64)]) -> ObservedState {
    let rows = ["1 own own 90", "2 b 192.0.2.2 90", "3 c 192.0.2.3 90"];
    let mut members = members(&rows[..files.len()]);
    members[leader].leader = true;
    let status = |(member, (file, used)): (&EtcdMember, &(u64, u64))| {
        let status = ReportedEtcdMemberStatus {
            db_bytes: file * MIB,
            db_bytes_in_use: used * MIB,
            ..ReportedEtcdMemberStatus::default()
        };
        (member.id, status)
    };
    let mut observed = ObservedState::default();
    observed.etcd.told = members.iter().zip(files).map(status).collect();
    observed.etcd.members = Probe::Seen(members);
    observed.etcd.maintenance_lock = Probe::Absent;
    observed.host.file_systems = [(ETCD_DATA_DIR.to_owned(), free(1000))].into();
    observed
}

fn free(mib: u64) -> Probe<FileSystemSpace> {
    Probe::Seen(FileSystemSpace {
        free_bytes: mib * MIB,
        ..FileSystemSpace::default()
    })
}

fn describe_plan(observed: &ObservedState) -> String {
    let desired = desired_at("192.0.2.9", None);
    describe_verdict(&plan_single_stage(Stage::Space, &desired, observed, NOW).unwrap())
}

fn lock(member: u64) -> Probe<ObservedLock> {
    let maintenance_lock = MaintenanceLock {
        version: MaintenanceLock::VERSION,
        holder: "own".to_owned(),
        member: MemberId(member),
        purpose: LockPurpose::RestartEtcd,
        boot: String::new(),
        since: NOW,
        order: None,
    };
    Probe::Seen(ObservedLock {
        maintenance_lock,
        revision: 7,
    })
}

const ACQUIRE_LOCK: &str = "acquire the maintenance lock, to defragment etcd";
const IDLE: &str = "Settled";

#[test]
fn fragmented_database_is_defragmented_under_the_maintenance_lock() {
    let fragmented = (400, 100);
    for (leader, files, expected) in [
        (1, &[fragmented, (90, 80), (90, 80)][..], ACQUIRE_LOCK),
        // A small or mostly used database is not worth the pause.
        (1, &[(90, 9), fragmented, fragmented], IDLE),
        (1, &[(400, 300), fragmented, fragmented], IDLE),
        // The leader is defragmented last.
        (0, &[fragmented, fragmented, (90, 80)], IDLE),
        (0, &[fragmented, (90, 80), (90, 80)], ACQUIRE_LOCK),
        // If the pause would make etcd unavailable, the database is defragmented only when it
        // approaches the quota.
        (0, &[fragmented], IDLE),
        (0, &[(1100, 100)], "defragment etcd member own (1)"),
        (1, &[fragmented, (90, 80)], IDLE),
        (1, &[(1100, 100), (90, 80)], ACQUIRE_LOCK),
    ] {
        assert_eq!(
            describe_plan(&cluster_with(leader, files)),
            expected,
            "{files:?}"
        );
    }
    let three = [fragmented, (90, 80), (90, 80)];
    let mut lock_held = cluster_with(1, &three);
    lock_held.etcd.maintenance_lock = lock(1);
    let expected = "renew the maintenance lock, to defragment etcd, defragment etcd member own (1)";
    assert_eq!(describe_plan(&lock_held), expected);
    type Change = fn(&mut ObservedState);
    let changes: [(&str, Change); 6] = [
        (
            "the disk has no space for a second copy of the database",
            |o| {
                o.host
                    .file_systems
                    .insert(ETCD_DATA_DIR.to_owned(), free(199));
            },
        ),
        ("the member was defragmented recently", |o| {
            o.etcd.defragmented = [MemberId(1)].into()
        }),
        ("another machine holds the maintenance lock", |o| {
            o.etcd.maintenance_lock = lock(2)
        }),
        ("the machine is shutting down", |o| {
            o.orders.going_down = true
        }),
        ("a member is not responding", |o| {
            let rows = ["1 own own 90", "2 b b 90", "3 c c -"];
            o.etcd.members = Probe::Seen(members(&rows));
        }),
        ("a member is still a learner", |o| {
            let rows = ["1 own own 90", "2 b b 90", "3 c c l90"];
            o.etcd.members = Probe::Seen(members(&rows));
        }),
    ];
    for (case, change) in changes {
        let mut observed = cluster_with(1, &three);
        change(&mut observed);
        assert_eq!(describe_plan(&observed), IDLE, "{case}");
    }
}

#[test]
fn leader_clears_nospace_alarm_by_compacting_members_one_at_a_time() {
    let full = (2047, 2040);
    let alarmed = |leader, files: &[(u64, u64)], recently_defragmented: &[u64]| {
        let mut observed = cluster_with(leader, files);
        observed.etcd.alarms = vec![(MemberId(2), NOSPACE_ALARM.to_owned())];
        observed.etcd.defragmented = recently_defragmented
            .iter()
            .map(|id| MemberId(*id))
            .collect();
        // The maintenance lock cannot be acquired while etcd is full.
        observed.etcd.maintenance_lock = Probe::Unreadable("full".to_owned());
        observed
    };
    let all = [full, full, full];
    let compaction =
        |member: &str| format!("compact and defragment etcd member {member} to free space");
    assert_eq!(
        describe_plan(&alarmed(1, &all, &[])),
        IDLE,
        "only the leader acts"
    );
    assert_eq!(describe_plan(&alarmed(0, &all, &[])), compaction("b (2)"));
    let one = [full, (90, 80), full];
    assert_eq!(describe_plan(&alarmed(0, &one, &[2])), compaction("c (3)"));
    let two = [full, (90, 80), (90, 80)];
    assert_eq!(
        describe_plan(&alarmed(0, &two, &[2, 3])),
        compaction("own (1)")
    );
    // If live data fills the database, the user must delete some, so compaction is not retried
    // forever.
    assert_eq!(describe_plan(&alarmed(0, &two, &[1, 2, 3])), IDLE);
    let done = alarmed(0, &[(90, 80); 3], &[1, 2, 3]);
    assert_eq!(
        describe_plan(&done),
        "disarm etcd alarm NOSPACE of 2: the etcd database has free space again"
    );
    // Without its status, the member that raised the alarm may still be full.
    let mut no_status = done.clone();
    no_status.etcd.told = BTreeMap::new();
    assert_eq!(describe_plan(&no_status), IDLE);
    let mut corrupt = done;
    corrupt.etcd.alarms = vec![(MemberId(2), "CORRUPT".to_owned())];
    assert_eq!(describe_plan(&corrupt), IDLE);
}
