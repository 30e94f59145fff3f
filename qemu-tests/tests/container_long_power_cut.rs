//! Cuts the power of all machines of a new cluster.

use anyhow::ensure;
use qemu_tests::{ContainerCluster, TestDir, ensure_pod_resolves_names};

/// The newest machine has unpacked the embedded image seconds before the cut.
#[test]
fn new_cluster_returns_from_a_power_cut_without_retrying_closed_connections() -> anyhow::Result<()>
{
    let test_dir = TestDir::new("container-power-cut")?;
    let cluster =
        ContainerCluster::create(test_dir.path(), &["--control-planes=3", "--workers=1"])?;
    cluster.machinectl(&["cluster", "stop", "local"])?;
    cluster.machinectl(&["cluster", "start", "local"])?;
    cluster.machinectl(&["status", "--wait", "--timeout=5m"])?;
    ensure_pod_resolves_names(cluster.home, &cluster.kubeconfig())?;
    for machine in ["cp1", "cp2", "cp3", "w1"] {
        let empty = "find /var/lib/containerd/io.containerd.snapshotter* -name pause -empty";
        ensure!(
            cluster.shell(machine, empty)?.is_empty(),
            "{machine} has a damaged image"
        );
    }
    // Kubernetes' clients do not retry this error.
    cluster.shell(
        "cp1",
        "journalctl --boot --unit kubelet | grep -q 'tls: unrecognized name'",
    )?;
    drop(cluster);
    test_dir.done();
    Ok(())
}
