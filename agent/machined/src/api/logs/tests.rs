//! Tests log streaming, with shell scripts in place of `journalctl`.

use futures_util::StreamExt;

use super::*;

fn journal(directory: &tempfile::TempDir, script: &str) -> JournalReader {
    let path = directory.path().join("journalctl");
    let text = format!("#!/bin/sh\n{script}\n");
    machine_node::durable::write_atomically(&path, text.as_bytes(), 0o755).unwrap();
    JournalReader::with_journalctl_path(path)
}

async fn all(
    stream: impl Stream<Item = Result<v1::LogLine, Status>>,
) -> Vec<Result<v1::LogLine, Status>> {
    stream.collect().await
}

#[test]
fn logs_request_is_translated_to_journalctl_arguments() {
    let request = v1::LogsRequest {
        unit: "kubelet".to_owned(),
        follow: true,
        since_ms: 1_700_000_000_042,
        tail: 20,
        boot: -1,
        ..Default::default()
    };
    let expected = [
        "--unit=kubelet.service",
        "--boot=-1",
        "--since=@1700000000.042",
        "--lines=20",
        "--follow",
    ];
    assert_eq!(journalctl_arguments(&request).unwrap(), expected);
    let everything = v1::LogsRequest {
        follow: true,
        ..Default::default()
    };
    assert_eq!(
        journalctl_arguments(&everything).unwrap(),
        ["--boot=0", "--lines=all", "--follow"]
    );
}

#[test]
fn rejects_invalid_unit_name_boot_offset_and_start_time() {
    assert_eq!(
        validate_and_expand_unit_name("kubelet").unwrap(),
        "kubelet.service"
    );
    assert_eq!(
        validate_and_expand_unit_name("etcd.scope").unwrap(),
        "etcd.scope"
    );
    let long = "x".repeat(256);
    for bad in [
        "", "*", "-f", "a b", "../x", "a\nb", "a;b", "kubelet?", &long,
    ] {
        assert!(validate_and_expand_unit_name(bad).is_err(), "{bad:?}");
    }
    let wrong = v1::LogsRequest {
        boot: 1,
        ..Default::default()
    };
    assert!(journalctl_arguments(&wrong).is_err());
    let wrong = v1::LogsRequest {
        since_ms: -1,
        ..Default::default()
    };
    assert!(journalctl_arguments(&wrong).is_err());
}

#[tokio::test]
async fn journal_json_records_are_converted_to_log_lines() {
    let directory = tempfile::tempdir().unwrap();
    let journal = journal(
        &directory,
        r#"cat <<'END'
{"__REALTIME_TIMESTAMP":"1700000000042999","_SYSTEMD_UNIT":"kubelet.service","PRIORITY":"3","MESSAGE":"oh no"}
not json
{"__REALTIME_TIMESTAMP":"1700000000043000","SYSLOG_IDENTIFIER":"kernel","MESSAGE":[104,105,255]}
{"_SYSTEMD_UNIT":"init.scope","UNIT":"containerd.service","MESSAGE":null}
END"#,
    );
    let lines = all(stream_dmesg(&journal, false).unwrap()).await;
    let lines: Vec<_> = lines.into_iter().map(Result::unwrap).collect();
    assert_eq!(lines.len(), 3);
    assert_eq!(
        (lines[0].time_ms, lines[0].priority),
        (1_700_000_000_042, 3)
    );
    assert_eq!(
        (&*lines[0].unit, &*lines[0].message),
        ("kubelet.service", "oh no")
    );
    assert_eq!(
        (&*lines[1].unit, &*lines[1].message),
        ("kernel", "hi\u{fffd}")
    );
    assert_eq!(
        (&*lines[2].unit, &*lines[2].message),
        ("containerd.service", "")
    );
}

#[tokio::test]
async fn oversized_journal_record_is_omitted_and_the_next_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#"printf '{"MESSAGE":"'; head -c 600000 /dev/zero | tr '\0' x; echo '"}'
echo '{"MESSAGE":"next"}'"#;
    let lines = all(stream_dmesg(&journal(&directory, script), false).unwrap()).await;
    let messages: Vec<_> = lines
        .into_iter()
        .map(|line| line.unwrap().message)
        .collect();
    assert_eq!(
        messages,
        [
            "<omitted a journal record larger than 262144 bytes>",
            "next"
        ]
    );
}

#[tokio::test]
async fn journalctl_errors_are_returned_to_the_caller() {
    let directory = tempfile::tempdir().unwrap();
    let journal = journal(&directory, "echo 'no such boot' >&2; exit 1");
    let lines = all(stream_dmesg(&journal, false).unwrap()).await;
    let status = lines.into_iter().next().unwrap().unwrap_err();
    assert_eq!(status.message(), "journalctl: no such boot");
}

#[tokio::test]
async fn journalctl_is_killed_when_the_stream_is_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let pid = directory.path().join("pid");
    let script = format!(
        "echo $$ > {}; echo '{{\"MESSAGE\":\"one\"}}'; exec sleep 600",
        pid.display()
    );
    let mut stream = Box::pin(stream_dmesg(&journal(&directory, &script), true).unwrap());
    assert_eq!(stream.next().await.unwrap().unwrap().message, "one");
    let pid = std::fs::read_to_string(pid).unwrap();
    let process = std::path::PathBuf::from(format!("/proc/{}", pid.trim()));
    assert!(process.exists());
    drop(stream);
    let gone = async {
        // Wait until the runtime has reaped the process. A killed process keeps its `/proc`
        // directory until then.
        while process.exists() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(10), gone)
        .await
        .expect("journalctl must exit");
}

#[tokio::test]
async fn config_secrets_are_redacted_from_logs_when_redaction_is_on() {
    let directory = tempfile::tempdir().unwrap();
    let ledger = machine_node::testing::cluster::configured(directory.path());
    let entry = ledger.active_config().unwrap();
    let secrets = entry.bundle.secrets.as_ref().unwrap();
    let token = secrets.bootstrap_token.as_ref().unwrap().expose();
    let journal = journal(
        &directory,
        &format!(r#"echo '{{"MESSAGE":"joins with {token}"}}'"#),
    );
    for (redact, expected) in [
        (true, "joins with <redacted>".to_owned()),
        (false, format!("joins with {token}")),
    ] {
        let lines = stream_dmesg(&journal, false).unwrap();
        let lines = all(redact_lines(lines, secret_scrubber(&ledger, redact))).await;
        assert_eq!(lines[0].as_ref().unwrap().message, expected);
    }
}
