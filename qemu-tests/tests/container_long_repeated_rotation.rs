//! Tests that a file left over from one rotation does not make the next rotation keep the CAs,
//! that `machinectl health` reports an aborted forget pass, and that a pod that no longer matches
//! its node blocks a rotation.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use qemu_tests::netns::Cluster;

#[test]
fn two_rotations_with_leftover_next_secrets_give_three_sets_of_cas() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_virtual_ip("container-rotation-twice", &["cp1"])?;
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;
    cluster.bootstrap("cp1", 240)?;
    let folder = cluster.home().join("demo");
    let dir = folder.display().to_string();
    let mut seen = BTreeSet::new();
    record_new_keys(&mut cluster, &mut seen)?;
    // This step needs the test's kubeconfig, which the first rotation invalidates.
    refuse_rotation_with_a_misplaced_pod(&mut cluster, &dir)?;

    for _ in 0..2 {
        let output =
            cluster.machinectl_output(&["rotate", "start", &dir, "--now", "--wait"], 900)?;
        ensure!(output.code == 0, "{}{}", output.stdout, output.stderr);
        record_new_keys(&mut cluster, &mut seen)?;
        ensure!(
            output.stderr.matches("\n  new: ").count() == 5,
            "{}",
            output.stderr
        );
        // The secrets file now has the content that this rotation's secrets.next.yaml had.
        std::fs::copy(
            folder.join("secrets.yaml"),
            folder.join("secrets.next.yaml"),
        )?;
    }
    abort_and_repeat_forget_pass(&mut cluster, &dir)?;
    cluster.done();
    Ok(())
}

/// Rotates only the machine API's CA, which restarts nothing. A closed gate holds the forget pass.
fn abort_and_repeat_forget_pass(cluster: &mut Cluster, dir: &str) -> anyhow::Result<()> {
    cluster.machinectl(
        &["rotate", "start", dir, "--only", "machine-api", "--wait"],
        300,
    )?;
    let closed_gate = "nodes .metadata.name=absent";
    cluster.machinectl(&["rotate", "finish", dir, "--wait-for", closed_gate], 120)?;
    cluster.machinectl(&["rollout", "abort", "-n", "cp1"], 60)?;
    cluster.until(60, "health to report the old CA", |this, deadline| {
        let health = this.machinectl_quietly(&["health", "-n", "cp1"], deadline)?;
        let is_reported = health.stdout.contains("rotation-unfinished machine-api");
        ensure!(health.code == 1 && is_reported, "{}", health.stdout);
        Ok(())
    })?;
    cluster.machinectl(&["rotate", "finish", dir, "--wait"], 300)?;
    cluster.until(60, "the condition to end", |this, deadline| {
        let status = this.machinectl_quietly(&["status", "-n", "cp1"], deadline)?;
        let is_reported = status.stdout.contains("rotation-unfinished");
        ensure!(status.code == 0 && !is_reported, "{}", status.stdout);
        Ok(())
    })
}

fn refuse_rotation_with_a_misplaced_pod(cluster: &mut Cluster, dir: &str) -> anyhow::Result<()> {
    let spec = r#"{"spec":{"nodeName":"cp1","nodeSelector":{"rack":"a"}}}"#;
    cluster.until_kubectl("label node cp1 rack=a")?;
    // The kubelet admits the pod only after it has seen the label.
    std::thread::sleep(std::time::Duration::from_secs(5));
    cluster.until_kubectl(&format!(
        "run web --image=localhost/machined/embedded:1 --overrides={spec} --command /pause"
    ))?;
    cluster.until_kubectl("wait --for=condition=Ready pod/web --timeout=5s")?;
    cluster.until_kubectl("label node cp1 rack-")?;
    cluster.until(120, "the dry run to name the pod", |this, deadline| {
        let output = this.machinectl_quietly(&["rotate", "start", dir, "--dry-run"], deadline)?;
        ensure!(
            output.code == 3 && output.stderr.contains("default/web"),
            "{}",
            output.stderr
        );
        Ok(())
    })?;
    for flag in ["--accept-pod-failures", "--only=machine-api"] {
        cluster.machinectl(&["rotate", "start", dir, "--dry-run", flag], 60)?;
    }
    cluster.until_kubectl("delete pod web --force --ignore-not-found")?;
    Ok(())
}

/// Adds the CAs and the service account key in use to `seen`, and fails if any was there already.
fn record_new_keys(cluster: &mut Cluster, seen: &mut BTreeSet<String>) -> anyhow::Result<()> {
    // This call also proves that the machine accepts the context's machine CA.
    cluster.machinectl(&["status", "-n", "cp1", "--wait", "--timeout", "10h"], 400)?;
    let mut paths = vec![cluster.home().join("contexts.yaml")];
    for name in ["ca.crt", "front-proxy-ca.crt", "etcd/ca.crt", "sa.pub"] {
        paths.push(
            cluster
                .node("cp1")?
                .path(&format!("/etc/kubernetes/pki/{name}"))?,
        );
    }
    for path in paths {
        let text = std::fs::read_to_string(&path)?;
        // The CA is the first PEM block, and a bundle with two CAs has the older CA first.
        let (first, _) = text.split_once("-----END").context("no PEM block")?;
        ensure!(
            seen.insert(first.to_owned()),
            "{} has an earlier key",
            path.display()
        );
    }
    Ok(())
}
