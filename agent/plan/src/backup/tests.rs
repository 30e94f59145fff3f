use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const NOON: i64 = 1_800_000_000;

fn member(id: u64, leader: bool) -> Member {
    Member {
        id: MemberId(id),
        name: format!("cp{id}"),
        peer_urls: vec![format!("https://192.0.2.{id}:2380")],
        learner: false,
        leader,
        applied: Probe::Seen(7),
    }
}

fn three() -> Vec<Member> {
    vec![member(1, true), member(2, false), member(3, false)]
}

fn record(taken: i64, taking: Option<(u64, i64)>) -> BackupsSeen {
    let record = BackupRecord {
        version: BackupRecord::VERSION,
        last: Some(LastBackup {
            name: "etcd-20270115T080000Z-cp2".to_owned(),
            taken,
        }),
        taking: taking.map(|(id, since)| Taking {
            member: MemberId(id),
            since,
        }),
    };
    BackupsSeen {
        record: Probe::Seen(RecordSeen {
            record,
            revision: 9,
        }),
        ..BackupsSeen::default()
    }
}

/// Returns the IDs of the members that would take a backup at this time.
fn who(members: &[Member], seen: &BackupsSeen, clock: i64) -> Vec<u64> {
    let up = Duration::from_secs(100_000);
    let takes =
        |m: &&Member| due(HOUR, false, members, m.id, seen, Now { clock, up }) == Some(Due::Take);
    members.iter().filter(takes).map(|m| m.id.0).collect()
}

#[test]
fn a_follower_takes_it_and_another_machine_where_that_one_does_not() {
    let (seen, mut members) = (record(NOON, None), three());
    let at = |seconds: i64| NOON + 3600 + seconds;
    assert_eq!(who(&members, &seen, at(-1)), [0u64; 0]);
    assert_eq!(who(&members, &seen, at(0)), [2]);
    assert_eq!(who(&members, &seen, at(600)), [2, 3]);
    assert_eq!(who(&members, &seen, at(1200)), [1, 2, 3], "the leader is the last to take over");
    members[1].applied = Probe::Unreadable("off".to_owned());
    assert_eq!(who(&members, &seen, at(0)), [3], "the next follower takes over immediately if the first is unreachable");
    members[2].learner = true;
    assert_eq!(who(&members, &seen, at(0)), [1], "the leader takes the backup if no other voter is available");
}

#[test]
fn only_one_takes_it_at_a_time() {
    let members = three();
    let due = NOON + 7200;
    let taking = record(NOON, Some((3, due - 60)));
    assert_eq!(who(&members, &taking, due), [3], "a member may restart its own interrupted backup");
    assert_eq!(who(&members, &taking, due + 3600), [1, 2, 3]);
    let mut without = members;
    without[2].applied = Probe::Unreadable("off".to_owned());
    assert_eq!(
        who(&without, &taking, due),
        [1, 2],
        "the other members take over if a member dies during its backup"
    );
    let of_before_a_recovery = record(NOON, Some((99, due - 60)));
    assert_eq!(who(&without, &of_before_a_recovery, due), [1, 2]);
}

#[test]
fn a_clock_that_is_wrong_costs_one_copy_and_no_more() {
    let members = three();
    let future = record(NOON + 864_000, None);
    assert_eq!(
        who(&members, &future, NOON),
        [1, 2, 3],
        "a timestamp ten days in the future must not delay backups"
    );
    let ended = |end: RunEnd| BackupsSeen {
        taking: run(10_000, Some(end)),
        ..record(NOON + 864_000, None)
    };
    let then = |seen: &BackupsSeen, up: u64| {
        let now = Now {
            clock: NOON,
            up: Duration::from_secs(up),
        };
        due(HOUR, false, &members, MemberId(2), seen, now)
    };
    let well = ended(RunEnd::default());
    assert_eq!(then(&well, 13_599), None);
    assert_eq!(then(&well, 13_600), Some(Due::Take));
    let failed = ended(RunEnd {
        failed: Some(failure()),
        ..RunEnd::default()
    });
    assert_eq!(then(&failed, 10_899), None);
    assert_eq!(then(&failed, 10_900), Some(Due::Take));
    let runs = BackupsSeen {
        taking: run(10_000, None),
        ..record(0, None)
    };
    assert_eq!(then(&runs, 13_000), None, "no backup starts while another is running");
    assert_eq!(
        then(&runs, 13_660),
        Some(Due::Take),
        "a backup that never reported a result has timed out"
    );
}

fn run(began: u64, ended: Option<RunEnd>) -> Runs {
    Runs {
        end: ended.clone(),
        last: Some(BackupRun { began, ended }),
    }
}

fn failure() -> Failure {
    Failure {
        why: "no answer".to_owned(),
        next: "wait".to_owned(),
    }
}

#[test]
fn sending_keeps_no_copy_from_being_taken_and_is_tried_again() {
    let members = three();
    let at = |seen: &BackupsSeen, up: u64| {
        let now = Now {
            clock: NOON + 9,
            up: Duration::from_secs(up),
        };
        due(HOUR, true, &members, MemberId(2), seen, now)
    };
    let with = |taking: Runs, sending: Runs| BackupsSeen {
        taking,
        sending,
        ..record(NOON, None)
    };
    // Backups left over from the previous boot are uploaded after the startup delay.
    assert_eq!(at(&record(NOON, None), 59), None);
    assert_eq!(at(&record(NOON, None), 60), Some(Due::Send));
    let well = || Some(RunEnd::default());
    assert_eq!(at(&with(run(700, None), run(60, well())), 800), None);
    let taken = with(run(700, well()), run(60, well()));
    assert_eq!(at(&taken, 800), Some(Due::Send));
    assert_eq!(at(&with(run(700, well()), run(800, well())), 4000), None);

    let slow = BackupsSeen {
        sending: run(100, None),
        ..record(NOON - 7200, None)
    };
    assert_eq!(at(&slow, 36_000), Some(Due::Take));
    assert_eq!(at(&with(run(700, well()), run(100, None)), 800), None);
    let failed = |took| {
        let end = RunEnd {
            unsent: Some(failure()),
            took,
            ..RunEnd::default()
        };
        with(Runs::default(), run(1000, Some(end)))
    };
    assert_eq!(at(&failed(60), 1959), None);
    assert_eq!(at(&failed(60), 1960), Some(Due::Send));
    // A long failed upload is retried later, because repeatedly sending gigabytes in vain is
    // expensive.
    assert_eq!(at(&failed(10_000), 15_999), None);
    assert_eq!(at(&failed(10_000), 16_000), Some(Due::Send));
}

#[test]
fn a_large_copy_has_the_time_of_a_slow_line() {
    assert_eq!(time_for(1000), Duration::from_secs(2400));
    assert!(time_for(2 << 30) > Duration::from_secs(9 * 3600));
}

#[test]
fn the_oldest_go_and_only_ours() {
    let name = |day: i64| name(NOON + (day - 15) * 86_400, "cp1.example");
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
    assert!(others.iter().all(|name| !is_name(name)));
    // The backup dated the ninth comes from a clock that was ahead.
    let gone = |keep| superfluous(&names, NOON - 11 * 86_400, keep);
    assert_eq!(gone(9), [""; 0]);
    assert_eq!(gone(4), [&days[2]]);
    assert_eq!(gone(2), [&days[3], &days[1], &days[2]]);
    assert_eq!(gone(0).len(), 4, "the backup that was just taken is always kept");
}

#[test]
fn a_tenth_of_the_disk_stays_free() {
    let room = |free: u64| Room {
        bytes: 8000 << 20,
        free_bytes: free << 20,
        free_files: None,
    };
    assert_eq!(lacks_room(room(1192), 100 << 20), None);
    let refused = lacks_room(room(1191), 100 << 20).unwrap();
    assert!(refused.why.contains("needs 392 MiB") && refused.why.contains("1191"));
    assert!(lacks_room(room(0), u64::MAX).is_some());
}

#[test]
fn a_record_is_read_as_it_was_written() {
    let text = r#"{"version":1,"last":{"name":"etcd-20270115T080000Z-cp2","taken":1800000000},"taking":{"member":"2a","since":7}}"#;
    let read = BackupRecord::read(text.as_bytes()).unwrap();
    assert_eq!(read.taking.as_ref().unwrap().member, MemberId(42));
    assert_eq!(read.written().unwrap(), text.as_bytes());
    let newer = text.replace("\"version\":1", "\"version\":2");
    assert!(
        BackupRecord::read(newer.as_bytes())
            .unwrap_err()
            .contains('2')
    );
}
