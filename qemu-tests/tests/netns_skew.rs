//! Tests that machines that join with a Kubernetes version too old for the cluster do not start its
//! components, and report how to fix that.

use anyhow::ensure;
use qemu_tests::netns::Cluster;

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");
const ALL: [&str; 3] = ["cp1", "cp2", "w1"];

#[test]
fn an_old_api_server_and_an_old_kubelet_are_not_started() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_workers("netns-skew", DOUBLE, &ALL[..2], &ALL[2..])?;
    let own = std::env::var("KUBERNETES_VERSION")?;
    let named = |version: &str| format!("kubernetesVersion: {version}");
    cluster.with_slots(&ALL)?;
    cluster.plays("cp2", "1.0.0", &format!("{own} v1.31.0"), "v3.7.0")?;
    cluster.plays("w1", "1.0.0", "v1.31.0", "v3.7.0")?;
    for name in &ALL[1..] {
        cluster.change(name, &named(&own), &named("v1.31.0"))?;
    }
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL[..1])?;
    cluster.bootstrap("cp1", 180)?;
    cluster.enrol(&ALL[1..])?;

    for (name, words) in [
        ("w1", "refusing to start kubelet v1.31"),
        ("cp2", "refusing to start kube-apiserver v1.31"),
    ] {
        cluster.until(180, words, |this, deadline| {
            let said = this
                .ask(&["status", "-o", "json", "-n", &this.at(name)?], deadline)?
                .stdout;
            ensure!(said.contains(words), "the status of {name} does not report the version skew");
            Ok(())
        })?;
    }
    let (cp2, config) = (
        cluster.at("cp2")?,
        cluster.change("cp2", &named("v1.31.0"), &named(&own))?,
    );
    cluster.machinectl(&["apply-config", "-n", &cp2, "-f", &config], 120)?;
    cluster.until_together(&ALL[..2], 300)?;

    // As after `reset --wipe state`: etcd's data stays, and the machine gets its first config again.
    cluster.cut_power("cp2")?;
    std::fs::remove_dir_all(cluster.home().join("cp2/disk/lib/machined"))?;
    cluster.change("cp2", &named(&own), &named("v1.31.0"))?;
    cluster.power_on(&["cp2"])?;
    cluster.enrol(&["cp2"])?;
    cluster.machinectl(&["status", "-n", &cp2, "--wait", "--timeout", "10h"], 300)?;
    let events = cluster.machinectl(&["events", "-n", &cp2], 60)?;
    ensure!(events.contains("uses the versions that wrote the etcd data"), "{events}");
    cluster.done();
    Ok(())
}
