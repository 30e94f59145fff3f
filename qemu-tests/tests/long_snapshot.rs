//! Tests that a cluster restored from a QEMU snapshot is as usable as a newly bootstrapped cluster.

use std::time::SystemTime;

use anyhow::ensure;
use qemu_tests::{
    Image, TestDir, ensure_pod_resolves_names, kubectl, machinectl, restore_ready_cluster,
    reusable_control_plane,
};

/// The clock of a busy emulated machine lags the host's by some seconds.
const MAX_CLOCK_ERROR_SECONDS: u64 = 60;

#[test]
fn cluster_restored_from_a_vm_snapshot_has_the_current_time_and_runs_pods() -> anyhow::Result<()> {
    // The second restore comes from the same snapshot, and must not see the first one's pod.
    for name in ["snapshot-first", "snapshot-second"] {
        let (image, test_dir) = (Image::from_env()?, TestDir::new(name)?);
        let home = test_dir.path();
        let (demo, spec) = reusable_control_plane(home)?;
        let (mut machine, node, kubeconfig) =
            restore_ready_cluster(&image, &test_dir, &spec, &demo.join("cp1.yaml"))?;

        let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
        let (earliest, latest) = (now - MAX_CLOCK_ERROR_SECONDS, now + MAX_CLOCK_ERROR_SECONDS);
        for clock in ["date +%s", "cat /sys/class/rtc/rtc0/since_epoch"] {
            let check =
                format!("t=$({clock}); echo $t; [ $t -gt {earliest} ] && [ $t -lt {latest} ]");
            machine.sh(&check, 30)?;
        }

        let pods = kubectl(&kubeconfig, &["get", "pods", "-o", "name"], 60)?;
        ensure!(pods.is_empty(), "an earlier test left {pods}");
        ensure_pod_resolves_names(home, &kubeconfig)?;
        machinectl(home, &["health", "-n", &node], 60)?;
        machine.cut_power();
        test_dir.done();
    }
    Ok(())
}
