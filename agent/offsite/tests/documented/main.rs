//! Tests backup uploads under conditions that S3 test servers do not reproduce: rules specific to
//! Amazon S3, restricted permissions and slow connections.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]
#![allow(clippy::disallowed_methods, reason = "a test's own files")]

mod server;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use machine_plan::backup::name;
use serde_json::{Value, json};
use server::{Bucket, Server};

const FOLDER: &str = "demo-0123abcd/";
const DAY: i64 = 86_400;

/// The timeout for waits. No test should take half as long.
const LONG: Duration = Duration::from_secs(120);

fn sending(server: &Server, name: &str, file: &Path) -> Value {
    json!({
        "store": {
            "endpoint": format!("http://127.0.0.1:{}", server.port),
            "region": "us-east-1",
            "bucket": "backups",
            "prefix": FOLDER,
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
fn program() -> PathBuf {
    let own = std::env::current_exe().unwrap();
    own.ancestors().nth(2).unwrap().join("machined-offsite")
}

fn begin(sending: &Value) -> Child {
    let mut child = Command::new(program())
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let told = sending.to_string();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(told.as_bytes())
        .unwrap();
    child
}

fn send(sending: &Value) -> Output {
    begin(sending).wait_with_output().unwrap()
}

/// Runs an upload that must succeed, and returns the uploader's standard output.
fn sent(sending: &Value) -> String {
    let output = send(sending);
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{said}");
    String::from_utf8(output.stdout).unwrap()
}

fn copy(bytes: usize) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(&vec![7; bytes]).unwrap();
    file
}

/// A size that requires a multipart upload.
const LARGE: usize = (16 << 20) + 5;

fn now() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    i64::try_from(now.unwrap().as_secs()).unwrap()
}

fn at(name: &str) -> String {
    format!("{FOLDER}{name}.db")
}

#[test]
fn the_newest_copies_stay_whatever_is_sent_last() {
    let days: Vec<_> = (0..10)
        .map(|day| name(now() - (10 - day) * DAY, "cp1"))
        .collect();
    let old = days[..7].iter().map(|name| (at(name), vec![7]));
    let wrong = [
        at(&name(now() + 30 * DAY, "cp1")),
        format!("{FOLDER}notes.db"),
    ];
    let server = Server::start(Bucket {
        objects: old.chain(wrong.clone().map(|key| (key, vec![7]))).collect(),
        ..Bucket::default()
    });
    let file = copy(3);
    // The storage was unavailable for three days, and the backups arrive out of order.
    for name in [&days[9], &days[7], &days[8]] {
        sent(&sending(&server, name, file.path()));
    }
    let left: Vec<_> = server.bucket().objects.keys().cloned().collect();
    let mut expected: Vec<_> = days[3..].iter().map(|name| at(name)).collect();
    // The unrelated file is kept. The backup with a future date, from a wrong clock, is deleted.
    expected.push(wrong[1].clone());
    assert_eq!(left, expected);
}

#[test]
fn a_bucket_with_object_lock_takes_copies_of_any_size() {
    let server = Server::start(Bucket {
        locked: true,
        ..Bucket::default()
    });
    for (day, bytes) in [(2, 3), (1, LARGE)] {
        let name = name(now() - day * DAY, "cp1");
        sent(&sending(&server, &name, copy(bytes).path()));
        assert_eq!(server.bucket().objects[&at(&name)].len(), bytes);
    }
}

#[test]
fn a_port_that_goes_without_saying_may_be_said() {
    let server = Server::start(Bucket::default());
    let (name, file) = (name(now(), "cp1"), copy(3));
    let mut sending = sending(&server, &name, file.path());
    // Use the test server as the proxy, so that it receives the requests for any host.
    sending["store"]["proxy"] = json!(format!("http://127.0.0.1:{}", server.port));
    sending["store"]["endpoint"] = json!("http://S3.example:80");
    sent(&sending);
    assert!(server.bucket().objects.contains_key(&at(&name)));
}

#[test]
fn what_is_there_is_sent_whatever_else_the_key_may_not_do() {
    let days: Vec<_> = (0..8)
        .map(|day| name(now() - (8 - day) * DAY, "cp1"))
        .collect();
    let old = days[..7].iter().map(|name| (at(name), vec![7]));
    let server = Server::start(Bucket {
        objects: old.collect(),
        forbidden: vec!["DELETE", "HEAD"],
        ..Bucket::default()
    });
    let said = sent(&sending(&server, &days[7], copy(3).path()));
    assert!(said.contains("AccessDenied"), "{said}");
    assert_eq!(server.bucket().objects.len(), 8);
}

#[test]
fn a_line_that_is_away_for_a_moment_costs_no_copy() {
    let server = Server::start(Bucket {
        busy: 6,
        ..Bucket::default()
    });
    let name = name(now(), "cp1");
    sent(&sending(&server, &name, copy(LARGE).path()));
    assert_eq!(server.bucket().begun, 1);
}

#[test]
fn a_lost_answer_costs_no_second_upload() {
    let server = Server::start(Bucket {
        loses_answers: true,
        ..Bucket::default()
    });
    let name = name(now(), "cp1");
    sent(&sending(&server, &name, copy(LARGE).path()));
    assert_eq!(server.bucket().objects[&at(&name)].len(), LARGE);
    assert_eq!(server.bucket().begun, 1);
}

/// Starts an upload that makes no progress, and waits until the server has registered it.
fn stuck(server: &Server, sending: &Value) -> Child {
    server.bucket().mute = true;
    let child = begin(sending);
    let begun = Instant::now();
    while server.bucket().uploads.is_empty() {
        assert!(begun.elapsed() < LONG, "timed out waiting for the upload to start");
        std::thread::sleep(Duration::from_millis(10));
    }
    child
}

#[test]
fn nothing_is_left_of_an_upload_that_was_ended() {
    let server = Server::start(Bucket::default());
    let (name, file) = (name(now(), "cp1"), copy(LARGE));
    let sending = sending(&server, &name, file.path());
    let child = stuck(&server, &sending);
    let ended = Command::new("kill").arg(child.id().to_string()).status();
    assert!(ended.unwrap().success());
    let output = child.wait_with_output().unwrap();
    assert!(!output.status.success() && server.bucket().uploads.is_empty());

    // Simulate a power failure. The next attempt aborts this machine's incomplete upload, but not
    // another machine's.
    let mut child = stuck(&server, &sending);
    child.kill().unwrap();
    child.wait().unwrap();
    let other = (at("etcd-20270105T080000Z-cp2"), Default::default());
    server.bucket().uploads.insert("other".to_owned(), other);
    assert_eq!(server.bucket().uploads.len(), 2);
    server.bucket().mute = false;
    sent(&sending);
    let left: Vec<_> = server.bucket().uploads.keys().cloned().collect();
    assert_eq!(left, ["other"]);
}

#[test]
fn an_upload_has_an_end() {
    let server = Server::start(Bucket {
        mute: true,
        ..Bucket::default()
    });
    let file = copy(LARGE);
    let mut sending = sending(&server, &name(now(), "cp1"), file.path());
    sending["seconds"] = json!(2);
    let output = send(&sending);
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(
        !output.status.success() && said.contains("within 2 s"),
        "{said}"
    );
    assert!(server.bucket().uploads.is_empty());
}

#[test]
fn a_bucket_that_keeps_versions_is_known() {
    let server = Server::start(Bucket {
        versions: true,
        ..Bucket::default()
    });
    let said = sent(&sending(&server, &name(now(), "cp1"), copy(3).path()));
    assert!(said.contains("versions"), "{said}");
}
