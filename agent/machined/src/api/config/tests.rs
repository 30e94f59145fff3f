//! Tests applying and rolling back configs, and the settings that a config change must not alter.

use super::*;
use crate::api::fixture::{FakeNodeControl, cluster, configured};

fn request(document: &str) -> v1::ApplyConfigRequest {
    v1::ApplyConfigRequest {
        document: document.as_bytes().to_vec(),
        ..Default::default()
    }
}

fn with_new_hostname(document: &str) -> String {
    let changed = document.replacen("hostname: cp1", "hostname: cp2", 1);
    assert_ne!(changed, document, "{document}");
    changed
}

async fn apply_as_alice(
    ledger: &Arc<Ledger>,
    request: v1::ApplyConfigRequest,
) -> Result<ApplyOutcome, Status> {
    validate_and_store_config(
        ledger,
        request,
        "alice".to_owned(),
        &FakeNodeControl::default(),
        &ExtensionStore::default(),
    )
    .await
}

#[tokio::test]
async fn config_change_is_accepted_and_returns_a_diff_without_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let ledger = configured(directory.path());
    let outcome = apply_as_alice(
        &ledger,
        request(&with_new_hostname(&cluster().control_plane)),
    )
    .await
    .unwrap();
    let response = outcome.response;
    assert!(outcome.accepted && response.changed);
    assert_eq!(response.generation, 2);
    assert!(
        response.diff.contains("-  hostname: cp1") && response.diff.contains("+  hostname: cp2")
    );
    assert!(!response.diff.contains("PRIVATE KEY"), "{}", response.diff);
    let shown = get_redacted_config(&ledger, 0, false).unwrap();
    assert_eq!(shown.generation, 2);
    assert!(shown.document.contains("hostname: cp2") && !shown.document.contains("PRIVATE KEY"));
    let history = list_generations(&ledger).generations;
    assert_eq!(history.len(), 2);
    assert!(history[1].current && !history[0].current);
    assert_eq!(
        (&*history[1].by, &*history[1].state),
        ("alice", "confirmed")
    );
}

#[tokio::test]
async fn dry_run_compares_by_meaning_and_predicts_reboots() {
    let directory = tempfile::tempdir().unwrap();
    let ledger = configured(directory.path());
    let compare = async |from: &str, to: &str| {
        let dry_run = v1::ApplyConfigRequest {
            dry_run: true,
            ..request(&cluster().control_plane.replacen(from, to, 1))
        };
        let response = apply_as_alice(&ledger, dry_run).await.unwrap().response;
        assert!(response.changed);
        let found = response.comparison.unwrap();
        (
            found.config_differs,
            found.secrets_differ,
            found.next_boot.len(),
        )
    };
    assert_eq!(
        compare("hostname: cp1", "hostname: 'cp1' # a comment").await,
        (false, false, 0)
    );
    let arguments = "hostname: cp1\n  kernelArguments: [mitigations=auto]";
    assert_eq!(compare("hostname: cp1", arguments).await, (true, false, 1));
    let password = "proxy: {username: a, password: correct-horse}\nmachineCA:";
    assert_eq!(compare("machineCA:", password).await, (false, true, 0));
}

#[tokio::test]
async fn applying_an_unchanged_config_creates_no_generation() {
    let directory = tempfile::tempdir().unwrap();
    let ledger = configured(directory.path());
    let outcome = apply_as_alice(&ledger, request(&cluster().control_plane))
        .await
        .unwrap();
    assert!(!outcome.accepted && !outcome.response.changed);
    assert_eq!(
        (outcome.response.generation, &*outcome.response.diff),
        (1, "")
    );
    assert_eq!(ledger.list_generations().len(), 1);
}

#[tokio::test]
async fn rejects_apply_with_a_stale_expected_generation() {
    let directory = tempfile::tempdir().unwrap();
    let ledger = configured(directory.path());
    for dry_run in [true, false] {
        let document = with_new_hostname(&cluster().control_plane);
        let stale = v1::ApplyConfigRequest {
            expected_generation: 7,
            dry_run,
            ..request(&document)
        };
        let status = apply_as_alice(&ledger, stale).await.err().unwrap();
        assert_eq!(status.code(), tonic::Code::Aborted);
    }
    let document = with_new_hostname(&cluster().control_plane);
    let right = v1::ApplyConfigRequest {
        expected_generation: 1,
        ..request(&document)
    };
    assert_eq!(
        apply_as_alice(&ledger, right)
            .await
            .unwrap()
            .response
            .generation,
        2
    );
}

#[tokio::test]
async fn rejected_and_dry_run_requests_do_not_affect_a_config_in_try_mode() {
    let directory = tempfile::tempdir().unwrap();
    let ledger = configured(directory.path());
    let document = with_new_hostname(&cluster().control_plane);
    let attempt = v1::ApplyConfigRequest {
        mode: v1::ApplyMode::Try.into(),
        try_timeout_seconds: 600,
        ..request(&document)
    };
    let outcome = apply_as_alice(&ledger, attempt).await.unwrap();
    assert_eq!(outcome.response.generation, 2);
    assert!(outcome.response.revert_at_ms > machine_node::time::now_ms() + 590_000);
    assert_eq!(ledger.try_mode_generation_and_remaining_ms().unwrap().0, 2);

    let dry = v1::ApplyConfigRequest {
        dry_run: true,
        ..request(&cluster().control_plane)
    };
    let outcome = apply_as_alice(&ledger, dry).await.unwrap();
    assert!(!outcome.accepted && outcome.response.changed);
    for bad in [
        "",
        "nonsense: [",
        "apiVersion: machined/v1\nkind: MachineConfig\n",
        "\u{0}",
    ] {
        let status = apply_as_alice(&ledger, request(bad)).await.err().unwrap();
        assert_eq!(status.code(), tonic::Code::InvalidArgument, "{bad:?}");
    }
    let huge = "x".repeat(machined_proto::DOCUMENT_LIMIT + 1);
    assert!(apply_as_alice(&ledger, request(&huge)).await.is_err());
    let other = apply_as_alice(&ledger, request(&cluster().worker))
        .await
        .err()
        .unwrap();
    assert_eq!(other.code(), tonic::Code::FailedPrecondition);
    let long = v1::ApplyConfigRequest {
        mode: v1::ApplyMode::Try.into(),
        try_timeout_seconds: TRY_TIMEOUT_SECONDS.1 + 1,
        ..request(&document)
    };
    assert!(apply_as_alice(&ledger, long).await.is_err());
    let unknown = v1::ApplyConfigRequest {
        mode: 77,
        ..request(&document)
    };
    assert!(apply_as_alice(&ledger, unknown).await.is_err());

    assert_eq!(
        ledger.list_generations().len(),
        2,
        "no generation may be added"
    );
    assert_eq!(
        ledger.try_mode_generation_and_remaining_ms().unwrap().0,
        2,
        "the tried config must still be pending"
    );
    // Applying the previous config cancels try mode immediately.
    let reverted = apply_as_alice(&ledger, request(&cluster().control_plane))
        .await
        .unwrap();
    assert_eq!(reverted.response.generation, 3);
    assert!(ledger.try_mode_generation_and_remaining_ms().is_none());
}

#[tokio::test]
async fn config_without_secrets_keeps_the_stored_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let ledger = configured(directory.path());
    let before = ledger.active_config().unwrap();
    let outcome = apply_as_alice(&ledger, request(&with_new_hostname(&cluster().config)))
        .await
        .unwrap();
    assert_eq!(outcome.response.generation, 2);
    let after = ledger.active_config().unwrap();
    assert_eq!(after.bundle.secrets, before.bundle.secrets);
    assert_eq!(after.bundle.config.hostname().to_string(), "cp2");
}

#[tokio::test]
async fn rejects_a_change_of_machine_role() {
    let directory = tempfile::tempdir().unwrap();
    let ledger = configured(directory.path());
    let status = apply_as_alice(&ledger, request(&cluster().worker))
        .await
        .err()
        .unwrap();
    assert_eq!(status.code(), tonic::Code::FailedPrecondition);
    assert!(
        status.message().starts_with("machine.role: "),
        "{}",
        status.message()
    );
}

#[tokio::test]
async fn config_rollback_creates_a_new_generation() {
    let directory = tempfile::tempdir().unwrap();
    let ledger = configured(directory.path());
    apply_as_alice(
        &ledger,
        request(&with_new_hostname(&cluster().control_plane)),
    )
    .await
    .unwrap();
    let to = |generation, expected_generation| v1::RollbackConfigRequest {
        generation,
        expected_generation,
    };
    let by = || "alice".to_owned();
    let code = |result: Result<u64, Status>| result.unwrap_err().code();
    assert_eq!(
        code(rollback_config(
            &ledger,
            &to(9, 0),
            by(),
            RespondingPeers::default()
        )),
        tonic::Code::NotFound
    );
    assert_eq!(
        code(rollback_config(
            &ledger,
            &to(1, 1),
            by(),
            RespondingPeers::default()
        )),
        tonic::Code::Aborted
    );
    assert_eq!(
        rollback_config(&ledger, &to(1, 2), by(), RespondingPeers::default()).unwrap(),
        3
    );
    let current = ledger.active_config().unwrap();
    assert_eq!(current.text.expose(), cluster().control_plane);
}

#[tokio::test]
async fn config_rollback_does_not_restore_a_removed_token_key() {
    let directory = tempfile::tempdir().unwrap();
    let ledger = configured(directory.path());
    let key = machine_pki::ServiceAccountKey::generate()
        .unwrap()
        .public_pem;
    let section = format!(
        "\nserviceAccount:\n  additionalPublicKeys: |\n    {}\n",
        key.trim().replace('\n', "\n    ")
    );
    let with_key = cluster()
        .control_plane
        .replacen("\nserviceAccount:\n", &section, 1);
    assert_ne!(with_key, cluster().control_plane);
    for document in [with_key.clone(), with_new_hostname(&with_key)] {
        apply_as_alice(&ledger, request(&document)).await.unwrap();
    }
    let roll_back_to = |generation| {
        let request = v1::RollbackConfigRequest {
            generation,
            expected_generation: 0,
        };
        rollback_config(
            &ledger,
            &request,
            "alice".to_owned(),
            RespondingPeers::default(),
        )
    };
    roll_back_to(2).unwrap();
    roll_back_to(1).unwrap();
    let refusal = roll_back_to(2).unwrap_err();
    assert!(
        refusal.message().contains("additionalPublicKeys"),
        "{refusal}"
    );
}

#[test]
fn rejects_switching_between_built_in_and_external_etcd() {
    let own = cluster().config.clone();
    let at = |host: &str| format!("  etcd: {{external: {{endpoints: ['https://{host}:2379']}}}}\n");
    let [own, one, other] = [String::new(), at("a.example"), at("b.example")].map(|external| {
        machine_config::parse_and_validate(format!("{own}{external}").as_bytes()).unwrap()
    });
    for (old, new, expected) in [
        (&own, &one, "is stored in etcd on the control planes"),
        (&one, &own, "is stored in an external etcd"),
    ] {
        let refused = check_same_role_and_cluster(old, new).unwrap_err();
        assert!(refused.to_string().contains(expected), "{refused}");
    }
    check_same_role_and_cluster(&one, &other).unwrap();
}

#[test]
fn rejects_switching_to_or_from_dedicated_etcd_but_allows_member_changes() {
    let with = |role: &str, etcd: &str| {
        let text = cluster().config.replace("role: controlplane", role);
        machine_config::parse_and_validate(format!("{text}{etcd}").as_bytes()).unwrap()
    };
    let (one, two) = (
        "  etcd: {members: [10.0.2.21]}\n",
        "  etcd: {members: [10.0.2.21, 10.0.2.22]}\n",
    );
    let external = "  etcd: {external: {endpoints: ['https://a.example:2379']}}\n";
    let cp = "role: controlplane";
    for (old, new, expected) in [
        ("", one, "is not stored on dedicated etcd machines"),
        (one, "", "is stored on dedicated etcd machines"),
        (one, external, "is stored on dedicated etcd machines"),
        (external, one, "is not stored on dedicated etcd machines"),
    ] {
        let refused = check_same_role_and_cluster(&with(cp, old), &with(cp, new)).unwrap_err();
        assert!(refused.to_string().contains(expected), "{refused}");
    }
    for role in [cp, "role: etcd"] {
        check_same_role_and_cluster(&with(role, one), &with(role, two)).unwrap();
    }
    check_same_role_and_cluster(&with("role: worker", ""), &with("role: worker", one)).unwrap();
    let other = check_same_role_and_cluster(&with(cp, one), &with("role: etcd", one)).unwrap_err();
    assert!(other.to_string().contains("machine.role"), "{other}");
}

#[test]
fn rejects_switching_etcd_between_pod_and_systemd_unit_except_on_a_worker() {
    let with_run_as = |text: &str, run_as: &str| {
        let text = format!("{text}  etcd: {{runAs: {run_as}}}\n");
        machine_config::parse_and_validate(text.as_bytes()).unwrap()
    };
    let unset = machine_config::parse_and_validate(cluster().config.as_bytes()).unwrap();
    let [pod, unit] = ["pod", "unit"].map(|run_as| with_run_as(&cluster().config, run_as));
    for (old, new, expected) in [
        (
            &pod,
            &unit,
            "runs as a pod, and cannot be converted to a unit",
        ),
        (
            &unset,
            &unit,
            "runs as a pod, and cannot be converted to a unit",
        ),
        (
            &unit,
            &unset,
            "runs as a unit, and cannot be converted to a pod",
        ),
    ] {
        let refused = check_same_role_and_cluster(old, new).unwrap_err();
        assert!(
            refused.to_string().starts_with("cluster.etcd.runAs: "),
            "{refused}"
        );
        assert!(refused.to_string().contains(expected), "{refused}");
    }
    check_same_role_and_cluster(&unset, &pod).unwrap();
    // A worker has no etcd member, so `runAs` may change in its config.
    let config = cluster()
        .config
        .replace("role: controlplane", "role: worker");
    let worker = |run_as| with_run_as(&config, run_as);
    check_same_role_and_cluster(&worker("pod"), &worker("unit")).unwrap();
}

#[test]
fn rejects_config_that_would_downgrade_etcd() {
    let with = |version: &str, image: &str| {
        let text =
            cluster()
                .config
                .replacen("cluster:\n", &format!("cluster:\n  image: {image}\n"), 1);
        let version_line = text.lines().find(|line| line.contains("kubernetesVersion"));
        let text = text.replace(
            version_line.unwrap(),
            &format!("  kubernetesVersion: {version}"),
        );
        machine_config::parse_and_validate(text.as_bytes()).unwrap()
    };
    let (embedded, registry) = ("embedded", "registry.example/k8s");
    let refused = check_no_etcd_downgrade(
        &with("v1.36.0", embedded),
        &with("v1.36.0", registry),
        false,
    );
    let refused = refused.unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("would run etcd 3.6, which cannot open the data of etcd 3.7"),
        "{refused}"
    );
    for (old, new) in [
        (with("v1.37.0", embedded), with("v1.37.0", registry)),
        (with("v1.36.0", registry), with("v1.36.0", embedded)),
        (with("v1.35.0", registry), with("v1.36.0", registry)),
    ] {
        check_no_etcd_downgrade(&old, &new, false).unwrap();
    }
    // Try mode is refused, because reverting the config would downgrade etcd.
    let (old, new) = (with("v1.36.0", registry), with("v1.36.0", embedded));
    let refused = check_no_etcd_downgrade(&old, &new, true).unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("cannot upgrade to etcd 3.7 in try mode"),
        "{refused}"
    );
    check_no_etcd_downgrade(&old, &old, true).unwrap();
}

#[test]
fn rejects_dropping_the_active_encryption_key_or_introducing_one_in_try_mode() {
    let text = &cluster().control_plane;
    let line = text.lines().find(|line| line.starts_with("encryptionKey:"));
    let line = line.unwrap().to_owned() + "\n";
    let other = format!("encryptionKey: {}=\n", "A".repeat(43));
    let read = |text: &str| machine_config::parse_and_validate(text.as_bytes()).unwrap();
    let (with, without, new_key_only) = (
        read(text),
        read(&text.replace(&line, "")),
        read(&text.replace(&line, &other)),
    );
    let key = line.trim_start_matches("encryptionKey: ");
    let new_key_active =
        read(&text.replace(&line, &format!("{other}previousEncryptionKey: {key}")));
    let new_key_added =
        read(&text.replace(&line, &format!("{line}next{}", other.replacen('e', "E", 1))));
    let refused = |old, new, tried| {
        let status = check_encryption_and_signing_keys(old, new, tried).err();
        status.map(|status| status.to_string())
    };
    for (old, new, tried, expected) in [
        (&with, &with, true, None),
        (&without, &with, false, None),
        (
            &without,
            &with,
            true,
            Some("cannot introduce an encryption key in try mode"),
        ),
        (&with, &without, false, Some("would become unreadable")),
        (&with, &new_key_only, false, Some("would become unreadable")),
        // Rotating one step at a time is allowed in both directions.
        (&with, &new_key_added, false, None),
        (&new_key_added, &new_key_active, true, None),
        (&new_key_active, &new_key_added, true, None),
        (&new_key_active, &new_key_only, false, None),
        (&new_key_only, &new_key_active, false, None),
        // Skipping a step is refused in these cases.
        (
            &with,
            &new_key_active,
            true,
            Some("cannot introduce an encryption key in try mode"),
        ),
        (
            &new_key_added,
            &new_key_only,
            false,
            Some("would become unreadable"),
        ),
    ] {
        let why = refused(old, new, tried);
        let matched = why
            .as_ref()
            .map(|why| why.contains(expected.unwrap_or("no")));
        assert_eq!(matched, expected.map(|_| true), "{why:?}");
    }
}

#[tokio::test]
async fn chart_record_is_returned_only_on_request() {
    let directory = tempfile::tempdir().unwrap();
    let ledger = configured(directory.path());
    let manifests = "\ncluster:\n  extraManifests:\n  - |\n    \
        # Record of Helm chart a 1 present helm-chart-record:c2VjcmV0\n    \
        {apiVersion: v1, kind: Namespace, metadata: {name: a}}\n";
    let document = cluster()
        .control_plane
        .replacen("\ncluster:\n", manifests, 1);
    let outcome = apply_as_alice(&ledger, request(&document)).await.unwrap();
    let shown = |records| get_redacted_config(&ledger, 0, records).unwrap().document;
    assert!(shown(true).contains("helm-chart-record:c2VjcmV0"));
    for text in [shown(false), outcome.response.diff] {
        assert!(text.contains("a 1 present <redacted>\n"), "{text}");
    }
}
