//! Tests the upgrade of a node that runs a database, to a release whose kubelet crashes.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use qemu_tests::{
    Deadline, Image, Server, TestDir, apply, boot_upgradable, kubectl, machinectl,
    machinectl_fails, ready_kubeconfig, release, wait_until_settled,
};

/// The database needs this long to stop.
const SHUTDOWN: Duration = Duration::from_secs(45);

/// The second Node has no machine. It is there because a cluster's only node is not drained.
const DATABASE: &str = "
apiVersion: v1
kind: Node
metadata: {name: other}
---
apiVersion: v1
kind: Pod
metadata: {name: db, labels: {app: db}}
spec:
  nodeName: cp1
  terminationGracePeriodSeconds: 600
  containers:
    - name: main
      image: localhost/machined/embedded:1
      imagePullPolicy: Never
      command: [/pause]
      lifecycle: {preStop: {sleep: {seconds: 45}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: db-primary}
spec: {minAvailable: 1, selector: {matchLabels: {app: db}}}
";

#[test]
fn upgrade_stops_a_database_cleanly_and_rolls_back_a_crashing_kubelet() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("database-upgrade")?);
    let home = test_dir.path();
    let server = Server {
        instruction_clock: true,
        ..Server::default()
    };
    let (machine, node, _) = boot_upgradable(&image, &test_dir, server)?;
    machinectl(home, &["bootstrap", "-n", &node], 60)?;
    wait_until_settled(home, &node)?;
    let kubeconfig = ready_kubeconfig(home, &machine, &node)?;
    apply(home, &kubeconfig, "database.yaml", DATABASE)?;
    kubectl(
        &kubeconfig,
        &["wait", "--for=condition=Ready", "pod/db", "--timeout=-1s"],
        400,
    )?;
    let preview = machinectl(home, &["reboot", "-n", &node, "--dry-run"], 60)?;
    ensure!(preview.contains("not recreated: default/db"), "{preview}");

    // A drain timeout that is shorter than the shutdown, so that only the pod's grace period can cover it.
    let bad = release("kubelet-crashes")?;
    let upgrade = [
        "upgrade",
        &bad,
        "-n",
        &node,
        "--drain-timeout=5s",
        "--budget-timeout=30m",
    ];
    let failed = std::thread::scope(|scope| {
        let upgrading = scope.spawn(|| machinectl_fails(home, &upgrade, 3600));
        let drained = switch_over_late(home, &node, &kubeconfig);
        if drained.is_err() {
            // Otherwise the upgrade would wait until its own deadline.
            let _ = machinectl(home, &["cancel", "-n", &node], 60);
        }
        drained?;
        upgrading
            .join()
            .map_err(|_| anyhow!("machinectl upgrade"))?
    })?;
    let reason = "rolled back to version 0.0.0: kubelet";
    ensure!(failed.stderr.contains(reason), "{}", failed.stderr);
    machine.cut_power();
    test_dir.done();
    Ok(())
}

/// Deletes the PodDisruptionBudget after the drain timeout has passed, and checks that the pod gets
/// its full shutdown time.
fn switch_over_late(home: &Path, node: &str, kubeconfig: &Path) -> anyhow::Result<()> {
    let deadline = Deadline::new(
        1200,
        "the PodDisruptionBudget to block the drain beyond its timeout",
    );
    loop {
        let status = machinectl(home, &["status", "-n", node], 120).unwrap_or_default();
        if status.contains("cannot evict default/db") {
            break;
        }
        deadline.left()?;
        std::thread::sleep(Duration::from_secs(10));
    }
    let refused = machinectl_fails(home, &["rollback", "-n", node], 120)?;
    ensure!(
        refused.code == 3 && refused.stderr.contains("0.0.1 is only staged"),
        "{}",
        refused.stderr
    );
    std::thread::sleep(Duration::from_secs(30));

    let released = Instant::now();
    kubectl(kubeconfig, &["delete", "pdb", "db-primary"], 120)?;
    // This needs the machine's API server, which stops only after the drain.
    kubectl(
        kubeconfig,
        &["wait", "--for=delete", "pod/db", "--timeout=-1s"],
        600,
    )?;
    let took = released.elapsed();
    ensure!(took >= SHUTDOWN, "the pod was gone after {took:?}");
    Ok(())
}
