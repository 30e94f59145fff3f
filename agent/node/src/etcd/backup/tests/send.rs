//! Tests backup uploads with a shell script in place of the S3 uploader.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use machine_config::BackupStore;
use machine_pki::Secret;
use machine_plan::backup::{RunEnd, Store};
use machine_plan::membership::MemberId;

use super::{NOON, kept, put};
use crate::etcd::backup::Backup;
use crate::etcd::backup::folder::Folder;
use crate::etcd::backup::job::Job;
use crate::testing::Scratch;

fn job(keep: usize) -> Job {
    let place = BackupStore {
        endpoint: "https://s3.example".to_owned(),
        region: "us-east-1".to_owned(),
        bucket: "backups".to_owned(),
        prefix: "demo/".to_owned(),
        path_style: true,
        keep,
        recipients: Vec::new(),
    };
    Job {
        programs: None,
        began: 0,
        member: MemberId(7),
        machine: "cp1".to_owned(),
        address: [192, 0, 2, 1].into(),
        peer_url: String::new(),
        over: None,
        keep: 7,
        first_key: String::new(),
        store: Some(Store {
            place,
            access_key: "key".to_owned(),
            secret_key: Secret::new("secret".to_owned()),
            trusted: Vec::new(),
            proxy: None,
        }),
    }
}

fn script(folder: &Path, text: &str) {
    let program = folder.join("machined-offsite");
    std::fs::write(&program, format!("#!/bin/sh\n{text}\n")).unwrap();
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
}

#[tokio::test]
async fn what_is_not_sent_is_said_and_what_is_sent_is_sent_once() {
    let scratch = Scratch::new();
    let backup = Backup {
        folder: Folder::at(scratch.path().join("backups")),
        programs: scratch.path().to_owned(),
        ..Backup::default()
    };
    backup.folder.make().unwrap();
    let copies = [0, 60, 120].map(|later| kept(NOON + later));
    copies.iter().for_each(|copy| put(&backup.folder, copy));

    script(
        scratch.path(),
        "cat >/dev/null; echo 'no such bucket' >&2; exit 1",
    );
    let unsent = backup.sent(&job(7)).await.unsent.unwrap();
    assert!(unsent.why.contains("no such bucket"), "{}", unsent.why);
    script(
        scratch.path(),
        "cat >/dev/null; echo '<Code>RequestTimeTooSkewed</Code>' >&2; exit 1",
    );
    let unsent = backup.sent(&job(7)).await.unsent.unwrap();
    assert!(unsent.next.contains("clock"), "{}", unsent.next);

    // Backups that the bucket's retention would delete at once are not uploaded. A failure to prune
    // older backups does not cause another upload.
    let told = scratch.path().join("told");
    let says = r#"echo '{"sent":4}'; echo '{"later":1}'; echo '{"unpruned":"AccessDenied"}'"#;
    script(scratch.path(), &format!("cat >>{}; {says}", told.display()));
    let end = backup.sent(&job(2)).await;
    let unpruned = end.unpruned.unwrap();
    assert!(end.unsent.is_none() && unpruned.why.contains("AccessDenied"));
    assert_eq!(backup.sent(&job(2)).await, RunEnd::default());
    let told = std::fs::read_to_string(told).unwrap();
    let place = |copy: usize| told.find(&format!("\"name\":\"{}\"", copies[copy].name));
    assert!(
        place(2).unwrap() < place(1).unwrap(),
        "the newest backup must be uploaded first: {told}"
    );
    assert_eq!(
        (place(0), told.matches("\"secret_key\":\"secret\"").count()),
        (None, 2)
    );
}
