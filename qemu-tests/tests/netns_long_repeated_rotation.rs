//! Tests that a file left over from one rotation does not make the next rotation keep the CAs.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use qemu_tests::netns::Cluster;

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");

#[test]
fn two_rotations_with_leftover_next_secrets_give_three_sets_of_cas() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_virtual_ip("netns-rotation-twice", DOUBLE, &["cp1"])?;
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;
    cluster.bootstrap("cp1", 240)?;
    let folder = cluster.home().join("demo");
    let dir = folder.display().to_string();
    let mut seen = BTreeSet::new();
    record_new_keys(&mut cluster, &mut seen)?;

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
    cluster.done();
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
