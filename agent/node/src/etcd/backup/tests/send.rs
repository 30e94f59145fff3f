//! Tests backup uploads with a shell script in place of the S3 uploader.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use machine_config::S3BackupStore;
use machine_pki::Secret;
use machine_plan::etcd::backup::{BackupRunResult, S3Target};
use machine_plan::etcd::membership::MemberId;

use super::{NOON, fake_backup, put};
use crate::etcd::backup::BackupJobExecutor;
use crate::etcd::backup::folder::BackupDirectory;
use crate::etcd::backup::job::BackupJob;
use crate::testing::Scratch;

fn job(keep: usize) -> BackupJob {
    let place = S3BackupStore {
        endpoint: "https://s3.example".to_owned(),
        region: "us-east-1".to_owned(),
        bucket: "backups".to_owned(),
        prefix: "demo/".to_owned(),
        path_style: true,
        keep,
        recipients: Vec::new(),
    };
    BackupJob {
        programs: None,
        began: 0,
        member: MemberId(7),
        machine: "cp1".to_owned(),
        address: [192, 0, 2, 1].into(),
        peer_url: String::new(),
        over: None,
        keep: 7,
        first_key: String::new(),
        store: Some(S3Target {
            place,
            access_key: "key".to_owned(),
            secret_key: Secret::new("secret".to_owned()),
            trusted: Vec::new(),
            proxy: None,
        }),
    }
}

fn mock_uploader(folder: &Path, text: &str) {
    let program = folder.join("machined-offsite");
    std::fs::write(&program, format!("#!/bin/sh\n{text}\n")).unwrap();
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
}

#[tokio::test]
async fn upload_failures_are_reported_and_each_backup_is_uploaded_once() {
    let scratch = Scratch::new();
    let backup = BackupJobExecutor {
        folder: BackupDirectory::at_path(scratch.path().join("backups")),
        binary_dir: scratch.path().to_owned(),
        ..BackupJobExecutor::default()
    };
    backup.folder.create_if_missing().unwrap();
    let backups = [0, 60, 120].map(|later| fake_backup(NOON + later));
    backups.iter().for_each(|copy| put(&backup.folder, copy));

    mock_uploader(
        scratch.path(),
        "cat >/dev/null; echo 'no such bucket' >&2; exit 1",
    );
    let unsent = backup.run_upload(&job(7)).await.unsent.unwrap();
    assert!(unsent.why.contains("no such bucket"), "{}", unsent.why);
    mock_uploader(
        scratch.path(),
        "cat >/dev/null; echo '<Code>RequestTimeTooSkewed</Code>' >&2; exit 1",
    );
    let unsent = backup.run_upload(&job(7)).await.unsent.unwrap();
    assert!(unsent.next.contains("clock"), "{}", unsent.next);

    // Backups that the bucket's retention would delete at once are not uploaded. A failure to prune
    // older backups does not cause another upload.
    let requests = scratch.path().join("told");
    let replies = r#"echo '{"sent":4}'; echo '{"later":1}'; echo '{"unpruned":"AccessDenied"}'"#;
    mock_uploader(
        scratch.path(),
        &format!("cat >>{}; {replies}", requests.display()),
    );
    let end = backup.run_upload(&job(2)).await;
    let unpruned = end.unpruned.unwrap();
    assert!(end.unsent.is_none() && unpruned.why.contains("AccessDenied"));
    assert_eq!(backup.run_upload(&job(2)).await, BackupRunResult::default());
    let requests = std::fs::read_to_string(requests).unwrap();
    let place = |copy: usize| requests.find(&format!("\"name\":\"{}\"", backups[copy].name));
    assert!(
        place(2).unwrap() < place(1).unwrap(),
        "the newest backup must be uploaded first: {requests}"
    );
    assert_eq!(
        (
            place(0),
            requests.matches("\"secret_key\":\"secret\"").count()
        ),
        (None, 2)
    );
}
