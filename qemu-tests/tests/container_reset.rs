//! Tests that an operation survives an agent restart and can be cancelled, and that resetting a
//! control plane removes its etcd member and its Node.

use anyhow::ensure;
use qemu_tests::Deadline;
use qemu_tests::netns::Cluster;

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

/// A pod on cp1 whose PodDisruptionBudget blocks eviction.
const UNEVICTABLE_POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: db-1, labels: {app: db}}
spec:
  nodeName: cp1
  containers: [{name: main, image: 'localhost/machined/embedded:1', command: [/pause]}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: db}
spec: {minAvailable: 1, selector: {matchLabels: {app: db}}}
";

fn kubectl(cluster: &Cluster, command: &str) -> anyhow::Result<String> {
    let server = format!(
        "--server=https://{}:6443",
        cluster.node_argument("cp2")?.trim_start_matches("cp2=")
    );
    let command: Vec<_> = command.split(' ').chain([server.as_str()]).collect();
    let result = cluster.kubectl(&command, &Deadline::new(60, "kubectl"))?;
    ensure!(result.code == 0, "{command:?}: {}", result.stderr);
    Ok(result.stdout)
}

#[test]
fn pending_reboot_survives_agent_restart_and_reset_removes_member_and_node() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("container-reset", &ALL)?;
    let (at, manifest) = (
        cluster.node_argument("cp1")?,
        cluster.home().join("held.yaml"),
    );
    qemu_tests::put(&manifest, UNEVICTABLE_POD)?;
    cluster.until(120, "the unevictable pod to be created", |this, _| {
        kubectl(this, &format!("apply -f {}", manifest.display()))?;
        kubectl(this, "wait --for=condition=Ready pod/db-1 --timeout=5s").map(drop)
    })?;
    cluster.until(180, "cp1 to accept the reboot request", |this, _| {
        this.machinectl(&["reboot", "-n", &at], 60).map(drop)
    })?;
    let is_draining = |this: &mut Cluster, deadline: &Deadline| {
        for (command, expected) in [
            ("status", "1 pod left; cannot evict default/db-1"),
            ("plan", "default/db-1"),
        ] {
            let output = this
                .machinectl_quietly(&[command, "-n", &at], deadline)?
                .stdout;
            ensure!(output.contains(expected), "{output}");
        }
        Ok(())
    };
    cluster.until(60, "the blocked eviction to be reported", is_draining)?;
    cluster.node("cp1")?.restart_by_kill("machined.service")?;
    cluster.until(
        60,
        "the restarted agent to continue the drain",
        |this, deadline| {
            let events =
                this.machinectl_quietly(&["events", "-n", &at, "--kind", "audit"], deadline)?;
            ensure!(
                events.code == 0 && !events.stdout.contains("Reboot"),
                "{}",
                events.stdout
            );
            is_draining(this, deadline)
        },
    )?;
    eprintln!("{}", cluster.machinectl(&["status", "-n", &at], 60)?);
    cluster.machinectl(&["cancel", "-n", &at], 60)?;
    cluster.machinectl(&["status", "-n", &at, "--wait", "--timeout", "10h"], 120)?;
    ensure!(
        kubectl(&cluster, "get node cp1 -o jsonpath={.spec.unschedulable}")?.is_empty(),
        "cp1 is still cordoned"
    );
    kubectl(&cluster, "delete pdb db")?;

    // Reset the machine that bootstrapped the cluster, which has no other members in its stored
    // membership.
    cluster.machinectl(&["reset", "-n", &at, "--yes"], 300)?;
    cluster.complete_reboot("cp1", 60)?;
    cluster.until_joined(&ALL[1..], 120)?;
    let nodes = kubectl(&cluster, "get nodes -o name")?;
    ensure!(!nodes.contains("cp1"), "{nodes}");
    cluster.enrol(&["cp1"])?;
    cluster.until_joined(&ALL, 300)?;
    cluster.done();
    Ok(())
}
