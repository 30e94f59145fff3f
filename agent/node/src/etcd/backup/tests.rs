use machine_plan::backup::{BackupRun, BackupsSeen, Failure, RunEnd, Runs, is_name, name};
use machine_plan::observed::Probe;

use super::TAKES;
use super::folder::Folder;
use crate::durable;
use crate::etcd::backup::conditions;
use crate::testing::Scratch;
use crate::testing::backups::{kept, put};

#[allow(clippy::disallowed_methods, reason = "a test's own files")]
mod real;
#[allow(clippy::disallowed_methods, reason = "a test's own files")]
mod send;

const NOON: i64 = 1_800_000_000;

#[test]
fn what_was_cut_short_is_no_copy() {
    let scratch = Scratch::new();
    let place = scratch.path().join("state/backups");
    let folder = Folder::at(&place);
    assert_eq!(folder.list().unwrap(), []);
    folder.make().unwrap();
    let (old, new) = (kept(NOON), kept(NOON + 60));
    put(&folder, &old);
    put(&folder, &new);
    // Four incomplete backups: partly received, partly test-restored, data without metadata, and
    // metadata without data.
    let cut = |seconds: i64| name(NOON + seconds, "cp1");
    durable::replace(&folder.part(&cut(120)), b"da", 0o600).unwrap();
    std::fs::create_dir_all(folder.scratch().join("data/member")).unwrap();
    durable::replace(&folder.data(&cut(180)), b"data", 0o600).unwrap();
    folder.note(&kept(NOON + 240)).unwrap();
    // An unrelated file, which must be left alone.
    durable::replace(&place.join("notes.db"), b"mine", 0o600).unwrap();
    assert_eq!(folder.list().unwrap(), [new.clone(), old.clone()]);
    folder.tidy().unwrap();
    folder.tidy().unwrap();
    assert_eq!(folder.list().unwrap(), [new.clone(), old.clone()]);
    let mut files: Vec<_> = std::fs::read_dir(&place)
        .unwrap()
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .filter(|file| !is_name(file.split('.').next().unwrap()))
        .collect();
    assert_eq!(files.pop().as_deref(), Some("notes.db"));
    assert_eq!(std::fs::read_dir(&place).unwrap().count(), 5);
    folder.remove(&old.name).unwrap();
    assert_eq!(folder.list().unwrap(), [new]);
}

#[test]
fn what_fails_is_said_until_it_is_over() {
    let failure = |why: &str| Failure {
        why: why.to_owned(),
        next: "free space".to_owned(),
    };
    let ended = |end: RunEnd| Runs {
        last: None,
        end: Some(RunEnd { at: NOON, ..end }),
    };
    let seen = |record: &str| BackupsSeen {
        record: match record {
            "" => Probe::Absent,
            text => Probe::Seen(machine_plan::backup::RecordSeen {
                record: machine_plan::backup::BackupRecord::read(text.as_bytes()).unwrap(),
                revision: 4,
            }),
        },
        taking: ended(RunEnd {
            failed: Some(failure("no room")),
            ..RunEnd::default()
        }),
        sending: ended(RunEnd {
            unsent: Some(failure("no bucket")),
            ..RunEnd::default()
        }),
    };
    let said = |record: &str| {
        let all = conditions(&seen(record)).into_iter();
        all.map(|one| (one.kind.word(), one.object, one.message, one.next_step))
            .collect::<Vec<_>>()
    };
    let line = |object: &str, why: &str| {
        let words = [object, why, "free space"].map(str::to_owned);
        let [object, why, next] = words;
        ("backup-failed", object, why, next)
    };
    let both = [line("etcd", "no room"), line("storage", "no bucket")];
    assert_eq!(said(""), both);
    let of = |taken: i64| format!(r#"{{"version":1,"last":{{"name":"x","taken":{taken}}}}}"#);
    assert_eq!(said(&of(NOON - 9)), both);
    assert_eq!(said(&of(NOON + 9)), both[1..], "another machine has taken a newer backup");
    assert!(conditions(&BackupsSeen::default()).is_empty());
    // A failure to prune old uploads is reported even though the upload succeeded.
    let left = BackupsSeen {
        sending: ended(RunEnd {
            unpruned: Some(failure("AccessDenied")),
            ..RunEnd::default()
        }),
        ..BackupsSeen::default()
    };
    assert_eq!(conditions(&left)[0].message, "AccessDenied");
}

#[test]
fn a_run_has_ended_when_its_own_end_is_written_down() {
    let scratch = Scratch::new();
    let at = scratch.path();
    let seen = || TAKES.runs_in(at);
    assert_eq!(seen(), Runs::default());
    let write = |name: &str, text: String| {
        durable::replace(&at.join(name), text.as_bytes(), 0o600).unwrap();
    };
    write(TAKES.job, r#"{"began":7}"#.to_owned());
    let runs = |began| Some(BackupRun { began, ended: None });
    let (last, end) = (runs(7), None);
    assert_eq!(seen(), Runs { last, end });
    let ended = BackupRun {
        began: 7,
        ended: Some(RunEnd::default()),
    };
    write(TAKES.end, serde_json::to_string(&ended).unwrap());
    let end = Some(RunEnd::default());
    let last = Some(ended);
    assert_eq!(
        seen(),
        Runs {
            last,
            end: end.clone()
        }
    );
    write(TAKES.job, r#"{"began":9}"#.to_owned());
    let last = runs(9);
    assert_eq!(seen(), Runs { last, end }, "the stored result belongs to the previous run");
}
