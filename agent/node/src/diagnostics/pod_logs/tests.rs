//! Tests reading pod logs from a directory that is laid out as kubelet's.

use std::os::unix::fs::symlink;
use std::path::Path;

use super::*;
use crate::diagnostics::put;

const CONTAINER: &str = "kube-system_etcd-cp1_01/etcd";

fn full(text: &str) -> String {
    format!("2027-01-01T00:00:00.123456789Z stderr F {text}\n")
}

fn partial(text: &str) -> String {
    full(text).replacen(" F ", " P ", 1)
}

fn source(logs: &Path) -> PodLogSource {
    PodLogSource {
        logs: logs.to_owned(),
        pod: "kube-system/etcd-cp1".to_owned(),
        allowed_uids: None,
        omits_audit_log: false,
    }
}

fn open(
    source: PodLogSource,
    edit: impl FnOnce(&mut PodLogsRequest),
) -> Result<PodLogReader, String> {
    let mut request = PodLogsRequest::default();
    edit(&mut request);
    PodLogReader::open(source, &request, SecretScrubber::default())
        .map_err(|error| error.to_string())
}

/// Reads for two polls, because a new file is read at the poll after the one that finds it.
fn drain(reader: &mut PodLogReader) -> Vec<String> {
    let mut lines = Vec::new();
    for _ in 0..2 {
        while let Some(more) = reader.read_chunk().unwrap() {
            lines.extend(more.into_iter().map(|line| line.message));
        }
    }
    lines
}

fn read(logs: &Path, edit: impl FnOnce(&mut PodLogsRequest)) -> Result<Vec<String>, String> {
    open(source(logs), edit).map(|mut reader| drain(&mut reader))
}

#[test]
fn latest_and_previous_start_include_their_rotated_file() {
    let logs = tempfile::tempdir().unwrap();
    let (logs, directory) = (logs.path(), logs.path().join(CONTAINER));
    put(directory.join("9.log"), full("crashed"));
    assert!(
        read(logs, |r| r.previous = true)
            .unwrap_err()
            .contains("omit --previous")
    );
    put(
        directory.join("10.log.20270101-000000.gz"),
        full("compressed"),
    );
    put(
        directory.join("10.log.20270101-000100"),
        full("rotated") + "\0\0\0",
    );
    put(
        directory.join("10.log"),
        full("live").replace("2027", "2028"),
    );
    assert_eq!(read(logs, |_| {}).unwrap(), ["rotated", "live"]);
    assert_eq!(read(logs, |r| r.previous = true).unwrap(), ["crashed"]);
    assert_eq!(
        read(logs, |r| r.since_ms = 1_820_000_000_000).unwrap(),
        ["live"]
    );
}

#[test]
fn tail_counts_whole_lines_across_records_chunks_and_files() {
    let logs = tempfile::tempdir().unwrap();
    let directory = logs.path().join(CONTAINER);
    let lines: Vec<_> = (0..3000)
        .map(|n| format!("{n:04}{}", "x".repeat(n % 50)))
        .collect();
    let records: Vec<_> = lines
        .iter()
        .flat_map(|line| [partial(&line[..2]), full(&line[2..])])
        .collect();
    put(
        directory.join("0.log.20270101-000000"),
        records[..2001].concat(),
    );
    put(directory.join("0.log"), records[2001..].concat());
    for tail in [1, 2, 600, 1999, 2000, 2001, 3000, 9999] {
        let expected = &lines[lines.len().saturating_sub(tail as usize)..];
        assert!(
            read(logs.path(), |r| r.tail = tail).unwrap() == expected,
            "{tail}"
        );
    }
}

#[test]
fn follow_loses_and_repeats_no_line_across_a_rotation_a_restart_and_a_new_pod() {
    let logs = tempfile::tempdir().unwrap();
    let directory = logs.path().join(CONTAINER);
    let (live, rotated) = (
        directory.join("0.log"),
        directory.join("0.log.20270101-000000"),
    );
    put(&live, full("one") + &full("two")[..20]);
    let mut reader = open(source(logs.path()), |r| r.follow = true).unwrap();
    assert_eq!(drain(&mut reader), ["one"]);
    std::fs::rename(&live, &rotated).unwrap();
    put(&live, full("three"));
    assert!(reader.read_chunk().unwrap().is_none());
    put(&rotated, &full("two")[20..]);
    assert_eq!(drain(&mut reader), ["two", "three"]);
    put(directory.join("1.log"), full("four"));
    assert_eq!(drain(&mut reader), ["four"]);
    std::fs::remove_dir_all(directory.parent().unwrap()).unwrap();
    assert!(drain(&mut reader).is_empty());
    put(
        logs.path().join("kube-system_etcd-cp1_02/etcd/0.log"),
        full("five"),
    );
    assert_eq!(drain(&mut reader), ["five"]);
}

#[test]
fn pod_with_a_static_pods_name_does_not_count_as_the_static_pod() {
    let logs = tempfile::tempdir().unwrap();
    let static_pod = || PodLogSource {
        allowed_uids: Some(Box::new(|| vec!["01".to_owned()])),
        ..source(logs.path())
    };
    put(
        logs.path().join("kube-system_etcd-cp1_02/etcd/0.log"),
        full("a workload's"),
    );
    assert!(open(static_pod(), |_| {}).is_err());
    put(logs.path().join(CONTAINER).join("0.log"), full("ours"));
    assert_eq!(drain(&mut open(static_pod(), |_| {}).unwrap()), ["ours"]);
    assert!(open(static_pod(), |r| r.previous = true).is_err());
}

#[test]
fn links_fifos_and_parent_references_are_refused() {
    let logs = tempfile::tempdir().unwrap();
    let (logs, pod) = (logs.path(), logs.path().join("kube-system_etcd-cp1_01"));
    put(logs.join("outside/0.log"), full("secret"));
    for container in ["file-link", "fifo"] {
        std::fs::create_dir_all(pod.join(container)).unwrap();
    }
    symlink(logs.join("outside"), pod.join("directory-link")).unwrap();
    symlink(logs.join("outside/0.log"), pod.join("file-link/0.log")).unwrap();
    nix::unistd::mkfifo(&pod.join("fifo/0.log"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    for (container, why) in [
        ("directory-link", "has no log"),
        ("file-link", "not a regular file"),
        ("fifo", "not a regular file"),
        ("../outside", "choose a container"),
        ("", "directory-link, fifo, file-link"),
    ] {
        let error = read(logs, |r| r.container = container.to_owned()).unwrap_err();
        assert!(error.contains(why), "{container}: {error}");
    }
}

#[test]
fn secret_is_redacted_even_if_records_or_the_length_limit_split_it() {
    let (secrets, _) = crate::testing::cluster::documents("192.0.2.10:6443");
    let lines = secrets
        .secret_values()
        .flat_map(|secret| secret.expose().lines());
    let secret = lines.max_by_key(|line| line.len()).unwrap();
    let (head, rest) = secret.split_at(20);
    let mut parser = RecordParser::new(String::new(), SecretScrubber::new([&secrets]), false);
    let other_stream = full("between").replace("stderr", "stdout");
    let lines = parser.push((partial(head) + &other_stream + &full(rest)).as_bytes());
    assert_eq!(
        [&lines[0].message, &lines[1].message],
        ["between", "<redacted>"]
    );
    for limit in [records::MAX_LINE_BYTES, records::MAX_LINE_BYTES + (8 << 10)] {
        let long = "x".repeat(limit - 20) + secret + &"x".repeat(1 << 20);
        let message = parser.push(full(&long).as_bytes()).remove(0).message;
        assert!(message.ends_with("[line truncated]") && !message.contains(&head[..10]));
    }
}

#[test]
fn operator_gets_the_api_server_log_without_the_audit_log() {
    let config = "apiVersion: machined/v1\nkind: MachineConfig\n\
        machine: {role: controlplane, hostname: cp1}\n\
        cluster: {name: demo, id: 0123456789abcdef, controlPlaneEndpoint: 192.0.2.10,\n  \
        kubernetesVersion: v1.37.0}\n";
    let config = machine_config::parse_and_validate(config.as_bytes())
        .unwrap()
        .config;
    let logs = tempfile::tempdir().unwrap();
    let event = r#"{"kind":"Event","apiVersion":"audit.k8s.io/v1","requestObject":{"data":1}}"#;
    let stdout = |text: &str| full(text).replace("stderr", "stdout");
    let text = [
        full("started"),
        full(event),
        full("ready"),
        stdout("rest of an event"),
        stdout(event),
    ];
    let file = "kube-system_kube-apiserver-cp1_01/kube-apiserver/0.log";
    put(logs.path().join(file), text.concat());
    let read = |source: Result<PodLogSource, _>, tail| {
        let source = PodLogSource {
            logs: logs.path().to_owned(),
            allowed_uids: None,
            ..source.unwrap()
        };
        drain(&mut open(source, |request| request.tail = tail).unwrap())
    };
    let for_operator = || PodLogSource::static_pod(&config, "kube-apiserver");
    assert_eq!(read(for_operator(), 0), ["started", "ready"]);
    assert_eq!(read(for_operator(), 1), ["ready"]);
    assert_eq!(
        read(PodLogSource::any_pod(&config, "kube-apiserver"), 0).len(),
        5
    );
}
