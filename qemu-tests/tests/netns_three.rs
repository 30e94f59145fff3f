//! Tests that three control planes, enrolled by one command before the cluster exists, form a
//! cluster automatically once one of them is bootstrapped.

use std::process::Command;
use std::time::Instant;

use anyhow::ensure;
use qemu_tests::netns::Cluster;

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");
const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn three_control_planes_come_together() -> anyhow::Result<()> {
    let mut cluster = Cluster::new("netns-three", DOUBLE, &ALL)?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    let begun = Instant::now();
    cluster.bootstrap("cp1", 180)?;
    let one = begun.elapsed();
    cluster.until_together(&ALL, 180)?;
    let three = begun.elapsed();
    for name in ALL {
        let at = cluster.at(name)?;
        let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
        cluster.machinectl(&settled, 120)?;
    }
    eprintln!(
        "one control plane was ready after {:.1} s, three after {:.1} s",
        one.as_secs_f64(),
        three.as_secs_f64()
    );
    an_archive_without_secrets(&cluster)?;
    cluster.done();
    Ok(())
}

/// Checks that the support archive has the machines' diagnostics and none of the cluster's secrets.
fn an_archive_without_secrets(cluster: &Cluster) -> anyhow::Result<()> {
    let path = cluster.home().join("support.tar.gz").display().to_string();
    cluster.machinectl(&["support", "-f", &path], 120)?;
    let texts = Command::new("tar").args(["-xzOf", &path]).output()?;
    let texts = String::from_utf8(texts.stdout)?;
    for told in [
        "ANSWERS",
        "generation: 1",
        "machined_settled 1",
        "Ready    control-plane",
    ] {
        ensure!(texts.contains(told), "the archive does not contain {told:?}");
    }
    let secrets = std::fs::read_to_string(cluster.home().join("demo/secrets.yaml"))?;
    let secrets = machine_secrets(&secrets);
    ensure!(secrets.len() > 8, "found only {} secrets in secrets.yaml", secrets.len());
    for secret in secrets {
        ensure!(
            !texts.contains(secret),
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
