//! Tests that three control planes, enrolled by one command before the cluster exists, form a
//! cluster automatically once one of them is bootstrapped.

use std::process::Command;
use std::time::Instant;

use anyhow::ensure;
use qemu_tests::netns::Cluster;

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn three_control_planes_form_a_cluster_after_one_bootstrap() -> anyhow::Result<()> {
    let mut cluster = Cluster::new("container-three", &ALL)?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    let started = Instant::now();
    cluster.bootstrap("cp1", 180)?;
    let one = started.elapsed();
    cluster.until_joined(&ALL, 180)?;
    let three = started.elapsed();
    cluster.until_settled(&ALL)?;
    eprintln!(
        "one control plane was ready after {:.1} s, three after {:.1} s",
        one.as_secs_f64(),
        three.as_secs_f64()
    );
    check_support_archive(&cluster)?;
    cluster.done();
    Ok(())
}

/// Checks that the support archive has the machines' diagnostics and none of the cluster's secrets.
fn check_support_archive(cluster: &Cluster) -> anyhow::Result<()> {
    let path = cluster.home().join("support.tar.gz").display().to_string();
    cluster.machinectl(&["support", "-f", &path], 120)?;
    let content = Command::new("tar").args(["-xzOf", &path]).output()?;
    let content = String::from_utf8(content.stdout)?;
    for expected in [
        "REACHABLE",
        "generation: 1",
        "machined_settled 1",
        "Ready    control-plane",
    ] {
        ensure!(
            content.contains(expected),
            "the archive does not contain {expected:?}"
        );
    }
    let secrets = std::fs::read_to_string(cluster.home().join("demo/secrets.yaml"))?;
    let secrets = machine_secrets(&secrets);
    ensure!(
        secrets.len() > 8,
        "found only {} secrets in secrets.yaml",
        secrets.len()
    );
    for secret in secrets {
        ensure!(
            !content.contains(secret),
            "the archive contains a secret: {secret}"
        );
    }
    Ok(())
}

/// Returns the lines of all private keys and the values of the other secrets.
fn machine_secrets(text: &str) -> Vec<&str> {
    let mut in_key = false;
    let lines = text.lines().map(str::trim).filter_map(|line| {
        let border = line.starts_with("-----");
        if border {
            in_key = line.contains("BEGIN") && line.contains("PRIVATE KEY");
        }
        let named = ["bootstrapToken: ", "encryptionKey: "];
        let named = named.iter().find_map(|name| line.strip_prefix(name));
        let value = named.map(|value| value.trim_matches('"'));
        value.or((in_key && !border).then_some(line))
    });
    lines.collect()
}
