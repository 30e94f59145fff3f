//! Tests backup uploads under conditions that S3 test servers do not reproduce: rules specific to
//! Amazon S3, restricted permissions and slow connections.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]
#![allow(clippy::disallowed_methods, reason = "a test's own files")]

mod server;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use machine_plan::etcd::backup::backup_name;
use serde_json::{Value, json};
use server::{Bucket, Server};

const PREFIX: &str = "demo-0123abcd/";
const DAY: i64 = 86_400;

/// The timeout for waits. No test should take half as long.
const TIMEOUT: Duration = Duration::from_secs(120);

fn upload_job(server: &Server, name: &str, file: &Path) -> Value {
    json!({
        "store": {
            "endpoint": format!("http://127.0.0.1:{}", server.port),
            "region": "us-east-1",
            "bucket": "backups",
            "prefix": PREFIX,
            "path_style": true,
            "keep": 7,
            "recipients": [],
            "access_key": "rack",
            "secret_key": "secret",
            "trusted": [],
            "proxy": null,
        },
        "name": name,
        "path": file.display().to_string(),
        "seconds": 100,
    })
}

/// Returns the path of the uploader binary, which is in the parent of this test binary's directory.
fn uploader_path() -> PathBuf {
    let own = std::env::current_exe().unwrap();
    own.ancestors().nth(2).unwrap().join("machined-offsite")
}

fn spawn_uploader(job: &Value) -> Child {
    let mut child = Command::new(uploader_path())
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let input = job.to_string();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    child
}

fn run_uploader(job: &Value) -> Output {
    spawn_uploader(job).wait_with_output().unwrap()
}

/// Runs an upload that must succeed, and returns the uploader's standard output.
fn upload_ok(job: &Value) -> String {
    let output = run_uploader(job);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{printed}");
    String::from_utf8(output.stdout).unwrap()
}

fn backup_file(bytes: usize) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(&vec![7; bytes]).unwrap();
    file
}

/// A size that requires a multipart upload.
const MULTIPART_SIZE: usize = (16 << 20) + 5;

fn now() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    i64::try_from(now.unwrap().as_secs()).unwrap()
}

fn object_key(name: &str) -> String {
    format!("{PREFIX}{name}.db")
}

#[test]
fn pruning_keeps_the_newest_backups_regardless_of_upload_order() {
    let days: Vec<_> = (0..10)
        .map(|day| backup_name(now() - (10 - day) * DAY, "cp1"))
        .collect();
    let old = days[..7].iter().map(|name| (object_key(name), vec![7]));
    let wrong = [
        object_key(&backup_name(now() + 30 * DAY, "cp1")),
        format!("{PREFIX}notes.db"),
    ];
    let server = Server::start(Bucket {
        objects: old.chain(wrong.clone().map(|key| (key, vec![7]))).collect(),
        ..Bucket::default()
    });
    let file = backup_file(3);
    // The storage was unavailable for three days, and the backups arrive out of order.
    for name in [&days[9], &days[7], &days[8]] {
        upload_ok(&upload_job(&server, name, file.path()));
    }
    let left: Vec<_> = server.bucket().objects.keys().cloned().collect();
    let mut expected: Vec<_> = days[3..].iter().map(|name| object_key(name)).collect();
    // The unrelated file is kept. The backup with a future date, from a wrong clock, is deleted.
    expected.push(wrong[1].clone());
    assert_eq!(left, expected);
}

#[test]
fn uploads_small_and_multipart_backups_to_a_bucket_with_object_lock() {
    let server = Server::start(Bucket {
        object_lock: true,
        ..Bucket::default()
    });
    for (day, bytes) in [(2, 3), (1, MULTIPART_SIZE)] {
        let name = backup_name(now() - day * DAY, "cp1");
        upload_ok(&upload_job(&server, &name, backup_file(bytes).path()));
        assert_eq!(server.bucket().objects[&object_key(&name)].len(), bytes);
    }
}

#[test]
fn upload_succeeds_if_the_endpoint_has_an_explicit_default_port() {
    let server = Server::start(Bucket::default());
    let (name, file) = (backup_name(now(), "cp1"), backup_file(3));
    let mut job = upload_job(&server, &name, file.path());
    // Use the test server as the proxy, so that it receives the requests for any host.
    job["store"]["proxy"] = json!(format!("http://127.0.0.1:{}", server.port));
    job["store"]["endpoint"] = json!("http://S3.example:80");
    upload_ok(&job);
    assert!(server.bucket().objects.contains_key(&object_key(&name)));
}

#[test]
fn upload_succeeds_without_s3_delete_and_head_permissions() {
    let days: Vec<_> = (0..8)
        .map(|day| backup_name(now() - (8 - day) * DAY, "cp1"))
        .collect();
    let old = days[..7].iter().map(|name| (object_key(name), vec![7]));
    let server = Server::start(Bucket {
        objects: old.collect(),
        forbidden_methods: vec!["DELETE", "HEAD"],
        ..Bucket::default()
    });
    let printed = upload_ok(&upload_job(&server, &days[7], backup_file(3).path()));
    assert!(printed.contains("AccessDenied"), "{printed}");
    assert_eq!(server.bucket().objects.len(), 8);
}

#[test]
fn upload_retries_after_s3_slow_down_responses() {
    let server = Server::start(Bucket {
        slow_down_responses: 6,
        ..Bucket::default()
    });
    let name = backup_name(now(), "cp1");
    upload_ok(&upload_job(
        &server,
        &name,
        backup_file(MULTIPART_SIZE).path(),
    ));
    assert_eq!(server.bucket().uploads_started, 1);
}

#[test]
fn lost_completion_response_does_not_cause_a_second_upload() {
    let server = Server::start(Bucket {
        drops_completion_response: true,
        ..Bucket::default()
    });
    let name = backup_name(now(), "cp1");
    upload_ok(&upload_job(
        &server,
        &name,
        backup_file(MULTIPART_SIZE).path(),
    ));
    assert_eq!(
        server.bucket().objects[&object_key(&name)].len(),
        MULTIPART_SIZE
    );
    assert_eq!(server.bucket().uploads_started, 1);
}

/// Starts an upload that makes no progress, and waits until the server has registered it.
fn start_stalled_upload(server: &Server, job: &Value) -> Child {
    server.bucket().drops_parts = true;
    let child = spawn_uploader(job);
    let started = Instant::now();
    while server.bucket().uploads.is_empty() {
        assert!(
            started.elapsed() < TIMEOUT,
            "timed out waiting for the upload to start"
        );
        std::thread::sleep(Duration::from_millis(10));
    }
    child
}

#[test]
fn own_multipart_upload_is_aborted_on_sigterm_or_by_the_next_run_after_a_crash() {
    let server = Server::start(Bucket::default());
    let (name, file) = (backup_name(now(), "cp1"), backup_file(MULTIPART_SIZE));
    let job = upload_job(&server, &name, file.path());
    let child = start_stalled_upload(&server, &job);
    let ended = Command::new("kill").arg(child.id().to_string()).status();
    assert!(ended.unwrap().success());
    let output = child.wait_with_output().unwrap();
    assert!(!output.status.success() && server.bucket().uploads.is_empty());

    // Simulate a power failure. The next attempt aborts this machine's incomplete upload, but not
    // another machine's.
    let mut child = start_stalled_upload(&server, &job);
    child.kill().unwrap();
    child.wait().unwrap();
    let other = (object_key("etcd-20270105T080000Z-cp2"), Default::default());
    server.bucket().uploads.insert("other".to_owned(), other);
    assert_eq!(server.bucket().uploads.len(), 2);
    server.bucket().drops_parts = false;
    upload_ok(&job);
    let left: Vec<_> = server.bucket().uploads.keys().cloned().collect();
    assert_eq!(left, ["other"]);
}

#[test]
fn stalled_upload_times_out_and_is_aborted() {
    let server = Server::start(Bucket {
        drops_parts: true,
        ..Bucket::default()
    });
    let file = backup_file(MULTIPART_SIZE);
    let mut job = upload_job(&server, &backup_name(now(), "cp1"), file.path());
    job["seconds"] = json!(2);
    let output = run_uploader(&job);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(
        !output.status.success() && printed.contains("within 2 s"),
        "{printed}"
    );
    assert!(server.bucket().uploads.is_empty());
}

#[test]
fn upload_reports_that_the_bucket_has_versioning_enabled() {
    let server = Server::start(Bucket {
        versioning: true,
        ..Bucket::default()
    });
    let printed = upload_ok(&upload_job(
        &server,
        &backup_name(now(), "cp1"),
        backup_file(3).path(),
    ));
    assert!(printed.contains("versions"), "{printed}");
}
