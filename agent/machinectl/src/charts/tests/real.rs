//! Renders `tests/charts/demo` with the real `helm`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;

use machine_cluster::file::ChartSource;
use machine_pki::{is_issued_by, key_matches_certificate};
use serde_json::json;

use super::*;

fn entry(values: &str) -> ChartEntry {
    let file = cluster_file(&format!(
        "chart: ./demo, namespace: apps, values: {{{values}}}"
    ))
    .unwrap();
    file.definition.charts[0].clone()
}

fn helm_render(
    entry: &ChartEntry,
    old: Option<&Chart>,
    regenerate: Regenerate,
) -> Result<Chart, ValueError> {
    let renderer = ChartRenderer {
        kubernetes_version: "v1.35.0".parse().unwrap(),
    };
    renderer.render(entry, old.map(|chart| &chart.record), regenerate)
}

fn update(entry: &ChartEntry, old: Option<&Chart>) -> Chart {
    helm_render(entry, old, Regenerate::Nothing).unwrap()
}

fn error_of(entry: &ChartEntry) -> String {
    helm_render(entry, None, Regenerate::Nothing)
        .map(drop)
        .unwrap_err()
        .message
}

fn secret(chart: &Chart, name: &str, field: &str) -> String {
    let object = chart
        .content
        .object(&format!("Secret apps/{name}"))
        .unwrap();
    generated::decode(object.body["data"][field].as_str().unwrap()).unwrap()
}

fn assert_one_ca(chart: &Chart) {
    let ca = secret(chart, "server", "ca.crt");
    for name in ["server", "relay"] {
        let certificate = secret(chart, name, "tls.crt");
        assert_eq!(secret(chart, name, "ca.crt"), ca);
        assert!(is_issued_by(&certificate, &ca), "{name}");
        assert!(key_matches_certificate(
            &certificate,
            &Secret::new(secret(chart, name, "tls.key"))
        ));
    }
}

#[test]
fn new_and_renewed_certificates_are_signed_by_the_kept_ca() {
    let (first, relay) = (
        update(&entry(""), None),
        entry("certificates: [server, relay]"),
    );
    let second = update(&relay, Some(&first));
    assert_one_ca(&second);
    assert_eq!(
        changes::between("demo", Some(&first), Some(&second)).len(),
        1
    );
    assert_eq!(update(&relay, Some(&second)).record, second.record);

    let renewed = helm_render(&relay, Some(&second), Regenerate::Certificates).unwrap();
    let replaced = helm_render(&relay, Some(&second), Regenerate::Everything).unwrap();
    assert_one_ca(&renewed);
    assert_ne!(
        secret(&renewed, "server", "tls.crt"),
        secret(&first, "server", "tls.crt")
    );
    for (name, field) in [("ca", "ca.crt"), ("login", "password")] {
        assert_eq!(secret(&renewed, name, field), secret(&first, name, field));
        assert_ne!(secret(&replaced, name, field), secret(&first, name, field));
    }
    let now = jiff::Timestamp::now();
    assert!(expiry_warning(&renewed, now).is_none());
    assert!(expiry_warning(&renewed, now + jiff::SignedDuration::from_hours(330 * 24)).is_some());
}

#[test]
fn ca_without_a_stored_key_is_replaced_together_with_its_certificates() {
    let first = update(&entry("storeCA: false"), None);
    assert_eq!(
        update(&entry("storeCA: false"), Some(&first)).record,
        first.record
    );
    let second = update(
        &entry("storeCA: false, certificates: [server, relay]"),
        Some(&first),
    );
    assert_one_ca(&second);
    assert_eq!(
        secret(&second, "login", "password"),
        secret(&first, "login", "password")
    );
}

#[test]
fn encoded_encrypted_values_appear_in_no_change_and_no_error() {
    let mut hidden = entry("token: abc");
    hidden.values.unencrypted = Some("{}".to_owned());
    let first = update(&hidden, None);
    let second = update(&entry("host: second"), Some(&first));
    let expected = json!([
        { "path": "charts.demo[ConfigMap apps/settings].data.host", "old": "first", "new": "second" },
        { "path": "charts.demo[ConfigMap apps/settings].data.token", "old": "<redacted>", "new": "<redacted>" },
    ]);
    assert_eq!(
        json!(changes::between("demo", Some(&first), Some(&second))),
        expected
    );

    let mut refused = entry("token: abc, refuse: true");
    assert!(error_of(&refused).contains("refused YWJj"));
    refused.values.unencrypted = Some(r#"{"refuse": true}"#.to_owned());
    let message = error_of(&refused);
    assert!(
        message.contains("demo/templates/objects.yaml:1") && !message.contains("YWJj"),
        "{message}"
    );
}

#[test]
fn chart_from_a_repository_has_its_crds_and_the_cluster_capabilities() {
    let folder = tempfile::tempdir().unwrap();
    let chart = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/charts/demo");
    for args in [&["package", chart][..], &["repo", "index", "."][..]] {
        assert!(
            Command::new("helm")
                .args(args)
                .current_dir(folder.path())
                .status()
                .unwrap()
                .success()
        );
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let root = folder.path().to_owned();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let name = if head[0].contains("index.yaml") {
                "index.yaml"
            } else {
                "demo-1.0.0.tgz"
            };
            stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").unwrap();
            stream
                .write_all(&std::fs::read(root.join(name)).unwrap())
                .unwrap();
        }
    });
    let remote = |version: &str| ChartEntry {
        source: ChartSource::Remote {
            chart: "demo".to_owned(),
            repository: Some(url.clone()),
            version: version.to_owned(),
        },
        ..entry("")
    };
    let content = update(&remote("1.0.0"), None).content;
    assert!(
        content
            .object("CustomResourceDefinition widgets.demo.example")
            .is_some()
    );
    let data = &content.object("ConfigMap apps/settings").unwrap().body["data"];
    assert_eq!(data["minor"], "35");
    assert_eq!(data["budgets"], "true");
    assert!(error_of(&remote("2.0.0")).contains("not found"));
    let error = helm_render(&remote("2.0.0"), None, Regenerate::Nothing)
        .map(drop)
        .unwrap_err();
    assert!(error.hint.unwrap().contains("--use-stored-charts"));
}

#[test]
fn values_that_change_with_the_release_are_applied_and_later_changes_are_not() {
    let released = |values: &str| ChartEntry {
        state: ChartState::Released,
        ..entry(values)
    };
    let first = update(&entry(""), None);
    let second = update(&released("host: second"), Some(&first));
    let settings = second.content.object("ConfigMap apps/settings").unwrap();
    assert_eq!(settings.body["data"]["host"], "second");
    assert_eq!(
        secret(&second, "login", "password"),
        secret(&first, "login", "password")
    );
    assert_eq!(
        update(&released("host: third"), Some(&second)).record,
        second.record
    );
}
