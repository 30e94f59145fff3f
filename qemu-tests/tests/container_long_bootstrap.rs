//! Tests that `apply` enrols a worker although the control plane waits for workloads.

use anyhow::ensure;
use qemu_tests::{ContainerCluster, TestDir};

/// A webhook without pods, an object that needs the webhook, and a later object that does not.
const BLOCKED_MANIFESTS: &str = r#"  cluster:
    extraManifests:
      - '{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: guard},
          webhooks: [{name: guard.example.test, sideEffects: None, admissionReviewVersions: [v1],
            clientConfig: {service: {namespace: default, name: missing}}, objectSelector: {matchLabels: {guarded: "yes"}},
            rules: [{apiGroups: [""], apiVersions: [v1], operations: ["*"], resources: [configmaps]}]}]}'
      - '{apiVersion: v1, kind: ConfigMap, metadata: {name: refused, namespace: default, labels: {guarded: "yes"}}}'
      - '{apiVersion: v1, kind: ConfigMap, metadata: {name: later, namespace: default}}'
"#;

#[test]
fn bootstrap_finishes_without_a_pod_network() -> anyhow::Result<()> {
    let test_dir = TestDir::new("container-no-network")?;
    let cluster = ContainerCluster::create(test_dir.path(), &[])?;
    cluster.machinectl(&["reset", "-n", "cp1", "--yes", "--force"])?;
    cluster.machinectl(&["cluster", "add", "local", "w1"])?;
    cluster.edit_file("  cluster:\n", "  cluster:\n    networkAddon: none\n")?;
    let file = cluster.file();
    cluster.machinectl(&["apply", "--bootstrap", "--yes", "--timeout=5m", "-f", &file])?;
    cluster.kube(&[
        "wait",
        "--for=condition=Ready=false",
        "--timeout=0",
        "node/cp1",
        "node/w1",
    ])?;
    cluster.machinectl(&["diff", "-f", &file])?;
    drop(cluster);
    test_dir.done();
    Ok(())
}

#[test]
fn refused_object_holds_back_no_enrolment_no_later_object_and_no_pruning() -> anyhow::Result<()> {
    let test_dir = TestDir::new("container-webhook")?;
    let cluster = ContainerCluster::create(test_dir.path(), &[])?;
    // The API server needs a moment to activate a webhook, so the webhook is applied first.
    let (webhook, _) = BLOCKED_MANIFESTS
        .split_once("      - '{apiVersion: v1")
        .unwrap_or_default();
    cluster.edit_file("  cluster:\n", webhook)?;
    let file = cluster.file();
    cluster.machinectl(&["apply", "--yes", "-f", &file])?;

    cluster.machinectl(&["cluster", "add", "local", "w1"])?;
    cluster.edit_file(webhook, BLOCKED_MANIFESTS)?;
    let failure = cluster.failure_of(&["apply", "--yes", "--timeout=90s", "-f", &file])?;
    ensure!(
        failure.contains("ConfigMap default/refused") && failure.contains("failed calling webhook"),
        "{failure}"
    );
    cluster.kube(&["wait", "--for=condition=Ready", "--timeout=0", "node/w1"])?;
    cluster.kube(&["get", "configmap/later"])?;

    let objects = BLOCKED_MANIFESTS.replace(webhook, "  cluster:\n    extraManifests:\n");
    cluster.edit_file(BLOCKED_MANIFESTS, &objects)?;
    cluster.machinectl(&["apply", "--yes", "--timeout=5m", "-f", &file])?;
    cluster.kube(&["get", "configmap/refused"])?;
    drop(cluster);
    test_dir.done();
    Ok(())
}
