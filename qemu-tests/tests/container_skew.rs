//! Tests that machines that join with a Kubernetes version too old for the cluster do not start its
//! components, and report how to fix that.

use anyhow::ensure;
use qemu_tests::netns::{Cluster, Node};

const ALL: [&str; 3] = ["cp1", "cp2", "w1"];

/// The control plane's kubelet does start, and the image's kubelet accepts the flags of this version.
const OLD_CONTROL_PLANE: &str = "v1.35.0";
const OLD_WORKER: &str = "v1.31.0";

/// Makes a machine's `os-release` list these Kubernetes versions, because no image has a version that
/// is too old.
fn claim_bundled_versions(node: &mut Node, versions: &str) {
    let edit = format!("/^MACHINED_KUBERNETES=/s/v[0-9.]*/{versions}/");
    node.set_agent_drop_in(&format!(
        "ExecStartPre=+nsenter -t 1 -m sh -c \"mountpoint -q /usr/lib/os-release || {{ sed '{edit}' /usr/lib/os-release \
         >/run/os-release && mount --bind /run/os-release /usr/lib/os-release; }}\""
    ));
}

#[test]
fn api_server_and_kubelet_too_old_for_the_cluster_are_not_started() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_workers("container-skew", &ALL[..2], &ALL[2..])?;
    let current = std::env::var("KUBERNETES_VERSION")?;
    let version_line = |version: &str| format!("kubernetesVersion: {version}");
    claim_bundled_versions(
        cluster.node("cp2")?,
        &format!("{current} {OLD_CONTROL_PLANE}"),
    );
    claim_bundled_versions(cluster.node("w1")?, OLD_WORKER);
    for (name, version) in [("cp2", OLD_CONTROL_PLANE), ("w1", OLD_WORKER)] {
        cluster.edit_config(name, &version_line(&current), &version_line(version))?;
    }
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL[..1])?;
    cluster.bootstrap("cp1", 180)?;
    cluster.enrol(&ALL[1..])?;

    for (name, expected) in [
        ("w1", "refusing to start kubelet v1.31"),
        ("cp2", "refusing to start kube-apiserver v1.35"),
    ] {
        cluster.until(180, expected, |this, deadline| {
            let status = this
                .machinectl_quietly(
                    &["status", "-o", "json", "-n", &this.node_argument(name)?],
                    deadline,
                )?
                .stdout;
            ensure!(
                status.contains(expected),
                "the status of {name} does not report the version skew"
            );
            Ok(())
        })?;
    }
    let (cp2, config) = (
        cluster.node_argument("cp2")?,
        cluster.edit_config(
            "cp2",
            &version_line(OLD_CONTROL_PLANE),
            &version_line(&current),
        )?,
    );
    cluster.machinectl(&["apply-config", "-n", &cp2, "-f", &config], 120)?;
    cluster.until_joined(&ALL[..2], 300)?;

    // etcd's data stays, and the machine gets its first config again.
    let reset = ["reset", "-n", &cp2, "--wipe=state", "--force", "--yes"];
    cluster.machinectl(&reset, 180)?;
    cluster.complete_reboot("cp2", 120)?;
    cluster.edit_config(
        "cp2",
        &version_line(&current),
        &version_line(OLD_CONTROL_PLANE),
    )?;
    cluster.enrol(&["cp2"])?;
    cluster.machinectl(&["status", "-n", &cp2, "--wait", "--timeout", "10h"], 300)?;
    let events = cluster.machinectl(&["events", "-n", &cp2], 60)?;
    ensure!(
        events.contains("uses the versions that wrote the etcd data"),
        "{events}"
    );
    cluster.done();
    Ok(())
}
