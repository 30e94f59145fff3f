use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const NOON: i64 = 1_800_000_000;

fn member(id: u64, leader: bool) -> EtcdMember {
    EtcdMember {
        id: MemberId(id),
        name: format!("cp{id}"),
        peer_urls: vec![format!("https://192.0.2.{id}:2380")],
        learner: false,
        leader,
        applied: Probe::Seen(7),
    }
}

fn three_members() -> Vec<EtcdMember> {
    vec![member(1, true), member(2, false), member(3, false)]
}

fn record(taken: i64, taking: Option<(u64, i64)>) -> ObservedBackups {
    let record = SharedBackupRecord {
        version: SharedBackupRecord::VERSION,
        last: Some(LastBackup {
            name: "etcd-20270115T080000Z-cp2".to_owned(),
            taken,
        }),
        taking: taking.map(|(id, since)| BackupInProgress {
            member: MemberId(id),
            since,
        }),
    };
    ObservedBackups {
        record: Probe::Seen(ObservedBackupRecord {
            record,
            revision: 9,
        }),
        ..ObservedBackups::default()
    }
}

/// Returns the IDs of the members that would take a backup at this time.
fn members_due(members: &[EtcdMember], observed: &ObservedBackups, clock: i64) -> Vec<u64> {
    let up = Duration::from_secs(100_000);
    let takes = |m: &&EtcdMember| {
        due_backup_task(
            HOUR,
            false,
            members,
            m.id,
            observed,
            ClockAndUptime { clock, uptime: up },
        ) == Some(BackupTask::Take)
    };
    members.iter().filter(takes).map(|m| m.id.0).collect()
}

#[test]
fn follower_takes_the_backup_and_other_members_take_over_after_a_delay() {
    let (observed, mut members) = (record(NOON, None), three_members());
    let at = |seconds: i64| NOON + 3600 + seconds;
    assert_eq!(members_due(&members, &observed, at(-1)), [0u64; 0]);
    assert_eq!(members_due(&members, &observed, at(0)), [2]);
    assert_eq!(members_due(&members, &observed, at(600)), [2, 3]);
    assert_eq!(
        members_due(&members, &observed, at(1200)),
        [1, 2, 3],
        "the leader is the last to take over"
    );
    members[1].applied = Probe::Unreadable("off".to_owned());
    assert_eq!(
        members_due(&members, &observed, at(0)),
        [3],
        "the next follower takes over immediately if the first is unreachable"
    );
    members[2].learner = true;
    assert_eq!(
        members_due(&members, &observed, at(0)),
        [1],
        "the leader takes the backup if no other voter is available"
    );
}

#[test]
fn backup_in_progress_blocks_other_members_until_it_times_out_or_its_member_is_gone() {
    let members = three_members();
    let due = NOON + 7200;
    let taking = record(NOON, Some((3, due - 60)));
    assert_eq!(
        members_due(&members, &taking, due),
        [3],
        "a member may restart its own interrupted backup"
    );
    assert_eq!(members_due(&members, &taking, due + 3600), [1, 2, 3]);
    let mut without = members;
    without[2].applied = Probe::Unreadable("off".to_owned());
    assert_eq!(
        members_due(&without, &taking, due),
        [1, 2],
        "the other members take over if a member dies during its backup"
    );
    let from_before_recovery = record(NOON, Some((99, due - 60)));
    assert_eq!(members_due(&without, &from_before_recovery, due), [1, 2]);
}

#[test]
fn future_backup_timestamp_makes_a_backup_due_and_uptime_paces_the_next_ones() {
    let members = three_members();
    let future = record(NOON + 864_000, None);
    assert_eq!(
        members_due(&members, &future, NOON),
        [1, 2, 3],
        "a timestamp ten days in the future must not delay backups"
    );
    let ended = |end: BackupRunResult| ObservedBackups {
        backup_runs: run(10_000, Some(end)),
        ..record(NOON + 864_000, None)
    };
    let then = |observed: &ObservedBackups, up: u64| {
        let now = ClockAndUptime {
            clock: NOON,
            uptime: Duration::from_secs(up),
        };
        due_backup_task(HOUR, false, &members, MemberId(2), observed, now)
    };
    let succeeded = ended(BackupRunResult::default());
    assert_eq!(then(&succeeded, 13_599), None);
    assert_eq!(then(&succeeded, 13_600), Some(BackupTask::Take));
    let failed = ended(BackupRunResult {
        failed: Some(failure()),
        ..BackupRunResult::default()
    });
    assert_eq!(then(&failed, 10_899), None);
    assert_eq!(then(&failed, 10_900), Some(BackupTask::Take));
    let runs = ObservedBackups {
        backup_runs: run(10_000, None),
        ..record(0, None)
    };
    assert_eq!(
        then(&runs, 13_000),
        None,
        "no backup starts while another is running"
    );
    assert_eq!(
        then(&runs, 13_660),
        Some(BackupTask::Take),
        "a backup that never reported a result has timed out"
    );
}

fn run(began: u64, ended: Option<BackupRunResult>) -> LatestBackupRuns {
    LatestBackupRuns {
        end: ended.clone(),
        last: Some(BackupRun {
            uptime_at_start: began,
            ended,
        }),
    }
}

fn failure() -> BackupFailure {
    BackupFailure {
        why: "no answer".to_owned(),
        next: "wait".to_owned(),
    }
}

#[test]
fn upload_does_not_block_new_backups_and_is_retried_after_a_failure() {
    let members = three_members();
    let at = |observed: &ObservedBackups, up: u64| {
        let now = ClockAndUptime {
            clock: NOON + 9,
            uptime: Duration::from_secs(up),
        };
        due_backup_task(HOUR, true, &members, MemberId(2), observed, now)
    };
    let with = |taking: LatestBackupRuns, sending: LatestBackupRuns| ObservedBackups {
        backup_runs: taking,
        upload_runs: sending,
        ..record(NOON, None)
    };
    // Backups left over from the previous boot are uploaded after the startup delay.
    assert_eq!(at(&record(NOON, None), 59), None);
    assert_eq!(at(&record(NOON, None), 60), Some(BackupTask::Upload));
    let succeeded = || Some(BackupRunResult::default());
    assert_eq!(at(&with(run(700, None), run(60, succeeded())), 800), None);
    let taken = with(run(700, succeeded()), run(60, succeeded()));
    assert_eq!(at(&taken, 800), Some(BackupTask::Upload));
    assert_eq!(
        at(&with(run(700, succeeded()), run(800, succeeded())), 4000),
        None
    );

    let slow = ObservedBackups {
        upload_runs: run(100, None),
        ..record(NOON - 7200, None)
    };
    assert_eq!(at(&slow, 36_000), Some(BackupTask::Take));
    assert_eq!(at(&with(run(700, succeeded()), run(100, None)), 800), None);
    let failed = |took| {
        let end = BackupRunResult {
            unsent: Some(failure()),
            took,
            ..BackupRunResult::default()
        };
        with(LatestBackupRuns::default(), run(1000, Some(end)))
    };
    assert_eq!(at(&failed(60), 1959), None);
    assert_eq!(at(&failed(60), 1960), Some(BackupTask::Upload));
    // A long failed upload is retried later, because repeatedly sending gigabytes in vain is
    // expensive.
    assert_eq!(at(&failed(10_000), 15_999), None);
    assert_eq!(at(&failed(10_000), 16_000), Some(BackupTask::Upload));
}

#[test]
fn upload_timeout_grows_with_the_backup_size() {
    assert_eq!(upload_timeout(1000), Duration::from_secs(2400));
    assert!(upload_timeout(2 << 30) > Duration::from_secs(9 * 3600));
}

#[test]
fn pruning_deletes_future_dated_then_oldest_backups_and_ignores_other_files() {
    let name = |day: i64| backup_name(NOON + (day - 15) * 86_400, "cp1.example");
    assert_eq!(name(3), "etcd-20270103T080000Z-cp1.example");
    let days: Vec<_> = [3, 1, 9, 2, 4].map(name).into();
    let mut names: Vec<_> = days.iter().map(String::as_str).collect();
    let others = [
        "etcd.db",
        "etcd-20270101-cp1",
        "etcd-20270101T080000Z-",
        "../x",
        "notes",
    ];
    names.extend(others);
    assert!(others.iter().all(|name| !is_backup_name(name)));
    // The backup dated the ninth comes from a clock that was ahead.
    let pruned = |keep| backups_to_prune(&names, NOON - 11 * 86_400, keep);
    assert_eq!(pruned(9), [""; 0]);
    assert_eq!(pruned(4), [&days[2]]);
    assert_eq!(pruned(2), [&days[3], &days[1], &days[2]]);
    assert_eq!(
        pruned(0).len(),
        4,
        "the backup that was just taken is always kept"
    );
}

#[test]
fn backup_is_refused_unless_a_tenth_of_the_disk_stays_free() {
    let room = |free: u64| FileSystemSpace {
        bytes: 8000 << 20,
        free_bytes: free << 20,
        free_files: None,
    };
    assert_eq!(disk_space_failure(room(1192), 100 << 20), None);
    let shortage = disk_space_failure(room(1191), 100 << 20).unwrap();
    assert!(shortage.why.contains("needs 392 MiB") && shortage.why.contains("1191"));
    assert!(disk_space_failure(room(0), u64::MAX).is_some());
}

#[test]
fn backup_record_round_trips_and_rejects_a_newer_format_version() {
    let text = r#"{"version":1,"last":{"name":"etcd-20270115T080000Z-cp2","taken":1800000000},"taking":{"member":"2a","since":7}}"#;
    let read = SharedBackupRecord::from_bytes(text.as_bytes()).unwrap();
    assert_eq!(read.taking.as_ref().unwrap().member, MemberId(42));
    assert_eq!(read.to_bytes().unwrap(), text.as_bytes());
    let newer = text.replace("\"version\":1", "\"version\":2");
    assert!(
        SharedBackupRecord::from_bytes(newer.as_bytes())
            .unwrap_err()
            .to_string()
            .contains('2')
    );
}
