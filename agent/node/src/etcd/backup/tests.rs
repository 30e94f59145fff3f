use machine_plan::etcd::backup::{
    BackupFailure, BackupRun, BackupRunResult, LatestBackupRuns, ObservedBackups, backup_name,
    is_backup_name,
};
use machine_plan::health::probe::Probe;

use super::BACKUP_HELPER;
use super::folder::BackupDirectory;
use crate::durable;
use crate::etcd::backup::backup_conditions;
use crate::testing::Scratch;
use crate::testing::backups::{fake_backup, put};

#[allow(clippy::disallowed_methods, reason = "a test's own files")]
mod real;
#[allow(clippy::disallowed_methods, reason = "a test's own files")]
mod send;

const NOON: i64 = 1_800_000_000;

#[test]
fn incomplete_backups_are_not_listed_and_are_cleaned_up() {
    let scratch = Scratch::new();
    let place = scratch.path().join("state/backups");
    let folder = BackupDirectory::at_path(&place);
    assert_eq!(folder.list_complete_backups().unwrap(), []);
    folder.create_if_missing().unwrap();
    let (old, new) = (fake_backup(NOON), fake_backup(NOON + 60));
    put(&folder, &old);
    put(&folder, &new);
    // Four incomplete backups: partly received, partly test-restored, data without metadata, and
    // metadata without data.
    let cut = |seconds: i64| backup_name(NOON + seconds, "cp1");
    durable::write_atomically(&folder.partial_path(&cut(120)), b"da", 0o600).unwrap();
    std::fs::create_dir_all(folder.test_restore_dir().join("data/member")).unwrap();
    durable::write_atomically(&folder.snapshot_path(&cut(180)), b"data", 0o600).unwrap();
    folder.write_metadata(&fake_backup(NOON + 240)).unwrap();
    // An unrelated file, which must be left alone.
    durable::write_atomically(&place.join("notes.db"), b"mine", 0o600).unwrap();
    assert_eq!(
        folder.list_complete_backups().unwrap(),
        [new.clone(), old.clone()]
    );
    folder.remove_incomplete().unwrap();
    folder.remove_incomplete().unwrap();
    assert_eq!(
        folder.list_complete_backups().unwrap(),
        [new.clone(), old.clone()]
    );
    let mut files: Vec<_> = std::fs::read_dir(&place)
        .unwrap()
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .filter(|file| !is_backup_name(file.split('.').next().unwrap()))
        .collect();
    assert_eq!(files.pop().as_deref(), Some("notes.db"));
    assert_eq!(std::fs::read_dir(&place).unwrap().count(), 5);
    folder.remove_backup(&old.name).unwrap();
    assert_eq!(folder.list_complete_backups().unwrap(), [new]);
}

#[test]
fn failures_raise_conditions_and_a_newer_backup_clears_backup_but_not_upload_failure() {
    let failure = |why: &str| BackupFailure {
        why: why.to_owned(),
        next: "free space".to_owned(),
    };
    let ended = |end: BackupRunResult| LatestBackupRuns {
        last: None,
        end: Some(BackupRunResult { at: NOON, ..end }),
    };
    let observe = |record: &str| ObservedBackups {
        record: match record {
            "" => Probe::Absent,
            text => Probe::Seen(machine_plan::etcd::backup::ObservedBackupRecord {
                record: machine_plan::etcd::backup::SharedBackupRecord::from_bytes(text.as_bytes())
                    .unwrap(),
                revision: 4,
            }),
        },
        backup_runs: ended(BackupRunResult {
            failed: Some(failure("no room")),
            ..BackupRunResult::default()
        }),
        upload_runs: ended(BackupRunResult {
            unsent: Some(failure("no bucket")),
            ..BackupRunResult::default()
        }),
    };
    let reported = |record: &str| {
        let all = backup_conditions(&observe(record)).into_iter();
        all.map(|one| {
            (
                one.kind.identifier(),
                one.object,
                one.message,
                one.next_step,
            )
        })
        .collect::<Vec<_>>()
    };
    let line = |object: &str, why: &str| {
        let words = [object, why, "free space"].map(str::to_owned);
        let [object, why, next] = words;
        ("backup-failed", object, why, next)
    };
    let both = [line("etcd", "no room"), line("storage", "no bucket")];
    assert_eq!(reported(""), both);
    let record_taken_at =
        |taken: i64| format!(r#"{{"version":1,"last":{{"name":"x","taken":{taken}}}}}"#);
    assert_eq!(reported(&record_taken_at(NOON - 9)), both);
    assert_eq!(
        reported(&record_taken_at(NOON + 9)),
        both[1..],
        "another machine has taken a newer backup"
    );
    assert!(backup_conditions(&ObservedBackups::default()).is_empty());
    // A failure to prune old uploads is reported even though the upload succeeded.
    let left = ObservedBackups {
        upload_runs: ended(BackupRunResult {
            unpruned: Some(failure("AccessDenied")),
            ..BackupRunResult::default()
        }),
        ..ObservedBackups::default()
    };
    assert_eq!(backup_conditions(&left)[0].message, "AccessDenied");
}

#[test]
fn backup_run_counts_as_finished_only_when_its_own_result_is_stored() {
    let scratch = Scratch::new();
    let at = scratch.path();
    let observe = || BACKUP_HELPER.read_latest_runs_in(at);
    assert_eq!(observe(), LatestBackupRuns::default());
    let write = |name: &str, text: String| {
        durable::write_atomically(&at.join(name), text.as_bytes(), 0o600).unwrap();
    };
    write(BACKUP_HELPER.job_file, r#"{"began":7}"#.to_owned());
    let runs = |began| {
        Some(BackupRun {
            uptime_at_start: began,
            ended: None,
        })
    };
    let (last, end) = (runs(7), None);
    assert_eq!(observe(), LatestBackupRuns { last, end });
    let ended = BackupRun {
        uptime_at_start: 7,
        ended: Some(BackupRunResult::default()),
    };
    write(
        BACKUP_HELPER.result_file,
        serde_json::to_string(&ended).unwrap(),
    );
    let end = Some(BackupRunResult::default());
    let last = Some(ended);
    assert_eq!(
        observe(),
        LatestBackupRuns {
            last,
            end: end.clone()
        }
    );
    write(BACKUP_HELPER.job_file, r#"{"began":9}"#.to_owned());
    let last = runs(9);
    assert_eq!(
        observe(),
        LatestBackupRuns { last, end },
        "the stored result belongs to the previous run"
    );
}
