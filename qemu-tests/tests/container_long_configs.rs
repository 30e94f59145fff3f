//! Tests that a label restarts nothing, and that a plan reports a drain that cannot finish.

use anyhow::ensure;
use qemu_tests::{ContainerCluster, TestDir};

/// Two pods that only the labelled worker can run, and a budget that needs one of them.
const WORKLOAD: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {tier: web}
      containers:
        - name: main
          image: localhost/machined/embedded:1
          imagePullPolicy: Never
          command: [/usr/bin/sleep, infinity]
          volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]
      volumes: [{name: usr, hostPath: {path: /usr}}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec:
  minAvailable: 1
  selector: {matchExpressions: [{key: app, operator: In, values: [web, shop]}]}
";

const WORKER: &str = "w1: {";
const LABEL: &str = "config: {machine: {kubelet: {nodeLabels: {tier: web}}}}, ";
const TAINT: &str = "config: {machine: {kubelet: {taints: ['db:NoSchedule']}}}, ";
const REMOVED: &str = "state: removed, ";

#[test]
fn labels_change_without_a_restart_and_a_blocked_drain_is_reported() -> anyhow::Result<()> {
    let test_dir = TestDir::new("container-configs")?;
    let cluster = ContainerCluster::create(test_dir.path(), &["--workers=1"])?;
    let file = cluster.file();
    let (diff, apply) = (["diff", "-f", &file], ["apply", "--yes", "-f", &file]);
    let kubelet_starts = || {
        let starts = "--field-selector=involvedObject.name=w1,reason=Starting";
        let events = cluster.kube(&["get", "events", starts, "-o=name"])?;
        anyhow::Ok(events.lines().count())
    };
    cluster.apply_objects(WORKLOAD)?;
    cluster.until_prints("get events", "Starting kubelet")?;
    cluster.edit_file(WORKER, &format!("{WORKER}{LABEL}"))?;
    let starts = kubelet_starts()?;
    cluster.machinectl(&apply)?;
    cluster.until_prints("get pdb web -o=jsonpath={.status.currentHealthy}", "2")?;

    let blocked = "the drain of w1 will not finish: PodDisruptionBudget default/web allows 1";
    ensure!(!cluster.machinectl(&diff)?.contains(blocked));
    cluster.edit_file(LABEL, REMOVED)?;
    let plan = cluster.machinectl(&diff)?;
    ensure!(plan.contains(blocked), "{plan}");

    // A restarted kubelet would fail the pods, which no longer match their node.
    cluster.edit_file(REMOVED, TAINT)?;
    let plan = cluster.machinectl(&apply)?;
    ensure!(plan.contains("kubectl taint"), "{plan}");
    ensure!((cluster.kube(&["get", "nodes", "-l", "tier", "-o=name"])?).is_empty());
    cluster.kube(&["wait", "--for=condition=Ready", "pods", "--all"])?;
    ensure!(starts > 0 && kubelet_starts()? == starts, "{starts}");
    drop(cluster);
    test_dir.done();
    Ok(())
}
