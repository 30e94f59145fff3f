//! Tests the life cycle of a worker. It is enrolled before the cluster exists, serves its machine
//! API immediately, and joins once the control plane is up. Pods on the two machines can reach each
//! other, and its kubelet serves with a certificate that the control plane approved.
//!
//! The worker is then rebooted: it is drained first, and rejoins automatically. Finally it is
//! reset, which deletes its Node.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::{
    Deadline, Image, Lan, Machine, Spec, TestDir, apply, gen_config_to_boot, gen_enrolment,
    kubectl, machinectl, put,
};

#[test]
fn worker_joins_is_drained_for_a_reboot_and_leaves_on_reset() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("join")?);
    let home = test_dir.path();
    let args = "--name demo --endpoint 10.5.0.11:6443 --control-planes cp1 --workers w1 \
                 --cert-sans 127.0.0.1 --node-subnets 10.5.0.0/24 \
                 --allow-scheduling-on-control-planes";
    let args: Vec<_> = args.split_whitespace().collect();
    let demo = gen_config_to_boot(home, "demo", &args)?;
    let lan = Lan::new()?;
    let spec = |name: &str| -> anyhow::Result<Spec> {
        Ok(Spec {
            name: name.to_owned(),
            credentials: vec![(
                "machined.enrolment".into(),
                gen_enrolment(home, &demo, name)?,
            )],
            lan: Some(lan.clone()),
            ..Spec::default()
        })
    };
    let (cp1, w1) = (spec("cp1")?, spec("w1")?);
    let mut worker = Machine::boot(&image, &test_dir, &w1)?;
    let w1_node = enrol(home, &demo, &worker, &w1, "10.5.0.12")?;
    // There is no cluster yet, but the worker already responds to status requests.
    worker.console(
        "w1 is serving the machine API with config generation 1",
        120,
    )?;
    let status = machinectl(home, &["status", "-n", &w1_node, "-o", "json"], 60)?;
    ensure!(status.contains("worker"), "{status}");

    let control_plane = Machine::boot(&image, &test_dir, &cp1)?;
    let cp1_node = enrol(home, &demo, &control_plane, &cp1, "10.5.0.11")?;
    control_plane.console(
        "cp1 is serving the machine API with config generation 1",
        120,
    )?;
    machinectl(home, &["bootstrap", "-n", &cp1_node, "--wait"], 1200)?;
    let kubeconfig = home.join("kubeconfig");
    let path = kubeconfig.display().to_string();
    let server = ["--server", &control_plane.kube, "-o", &path];
    machinectl(
        home,
        &[&["kubeconfig", "-n", &cp1_node], &server[..]].concat(),
        60,
    )?;
    let joined = ["status", "-n", &w1_node, "--wait", "--timeout", "10h"];
    machinectl(home, &joined, 1200)?;
    let ready = [
        "wait",
        "--for=condition=Ready",
        "node/cp1",
        "node/w1",
        "--timeout=-1s",
    ];
    kubectl(&kubeconfig, &ready, 90)?;
    // The worker's machine API certificate is now signed by the control plane.
    let signed = Deadline::new(120, "the control plane to sign the worker's key");
    while !machinectl(home, &["events", "-n", &cp1_node], 60)?.contains("PURPOSE_MACHINE_API") {
        signed.left()?;
    }
    // So is its kubelet's certificate: no bootstrap token was used, because tokens expire after a
    // day.
    let requests = ["get", "csr", "-o", "jsonpath={.items[*].spec.username}"];
    let requests = kubectl(&kubeconfig, &requests, 60)?;
    ensure!(!requests.contains("system:bootstrap"), "{requests}");

    apply(home, &kubeconfig, "web.yaml", WEB)?;
    pods_reach_each_other(&kubeconfig)?;

    check_kubelet_serving_certificate(&kubeconfig)?;

    let get_pod_node = [
        "get",
        "pods",
        "-l",
        "app=roams",
        "-o",
        "jsonpath={.items[*].spec.nodeName}",
    ];
    let pod_node = kubectl(&kubeconfig, &get_pod_node, 60)?;
    ensure!(
        pod_node == "w1",
        "the pod should start on w1, but is on {pod_node:?}"
    );
    machinectl(
        home,
        &["reboot", "-n", &w1_node, "--drain-timeout", "4m"],
        60,
    )?;
    worker.wait_for_exit(900)?;
    // The pod runs on another node while the worker is down, so it was evicted and not just
    // stopped.
    let rollout = ["rollout", "status", "deployment/roams", "--timeout=0"];
    kubectl(&kubeconfig, &rollout, 200)?;
    let pod_node = kubectl(&kubeconfig, &get_pod_node, 60)?;
    ensure!(
        pod_node == "cp1",
        "the worker was not drained: the pod is on {pod_node:?}"
    );
    let worker = Machine::boot(&image, &test_dir, &w1)?;
    let w1_node = format!("w1={}", worker.api);
    worker.console("w1 is serving the machine API", 120)?;
    let wait_until_settled = ["status", "-n", &w1_node, "--wait", "--timeout", "10h"];
    machinectl(home, &wait_until_settled, 1200)?;
    let cordoned = ["get", "node", "w1", "-o", "jsonpath={.spec.unschedulable}"];
    let cordoned = kubectl(&kubeconfig, &cordoned, 60)?;
    ensure!(cordoned.is_empty(), "still cordoned: {cordoned}");
    pods_reach_each_other(&kubeconfig)?;

    check_reset_deletes_node(home, &kubeconfig, &format!("{cp1_node},{w1_node}"))?;
    test_dir.done();
    Ok(())
}

/// A worker is not allowed to delete its own Node, so a control plane from the context deletes it.
fn check_reset_deletes_node(home: &Path, kubeconfig: &Path, both: &str) -> anyhow::Result<()> {
    let secrets = home.join("demo/secrets.yaml").display().to_string();
    let context = ["context", "add", "both", "--secrets", &secrets, "-n", both];
    machinectl(home, &context, 60)?;
    let reset = ["reset", "-n", "w1", "--yes", "--drain-timeout", "10s"];
    machinectl(home, &reset, 600)?;
    let nodes = kubectl(kubeconfig, &["get", "nodes", "-o", "name"], 60)?;
    ensure!(nodes.trim() == "node/cp1", "{nodes}");
    Ok(())
}

/// Checks that the control plane approved the worker kubelet's serving certificate, and that the
/// kubelet serves. Without a certificate, the kubelet responds to no requests.
fn check_kubelet_serving_certificate(kubeconfig: &Path) -> anyhow::Result<()> {
    let columns = "jsonpath={range .items[*]}{.spec.username} {.status.conditions[*].type} \
                   {.status.certificate}{\"\\n\"}{end}";
    let signer = "spec.signerName=kubernetes.io/kubelet-serving";
    let requests = ["get", "csr", "--field-selector", signer, "-o", columns];
    let signed = Deadline::new(240, "the worker kubelet's serving certificate");
    let w1 = |line: &str| line.starts_with("system:node:w1 Approved LS0t");
    while !kubectl(kubeconfig, &requests, 60)?.lines().any(w1) {
        signed.left()?;
    }
    let serves = Deadline::new(120, "the worker's kubelet to serve with its certificate");
    let logs = ["logs", "-l", "app=roams", "--tail=1"];
    while let Err(error) = kubectl(kubeconfig, &logs, 60) {
        serves.left().with_context(|| format!("{error:#}"))?;
    }
    Ok(())
}

/// Applies a machine's config, with a static address for its second NIC. For a worker, also enables
/// `serverTLSBootstrap`.
fn enrol(
    home: &Path,
    demo: &Path,
    machine: &Machine,
    spec: &Spec,
    address: &str,
) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(demo.join(format!("{}.yaml", spec.name)))?;
    // The first entry that matches a NIC applies, so the entry with the static address comes first.
    let interfaces = format!(
        "machine:\n  network:\n    interfaces:\n      \
         - {{hardwareAddress: \"{}\", addresses: [{address}/24]}}\n      \
         - {{name: \"en*\", dhcp: true}}\n",
        spec.mac()
    );
    let serving = "machine:\n  kubelet: {extraConfig: {serverTLSBootstrap: true}}\n";
    let serving = if text.contains("\n  role: worker\n") {
        serving
    } else {
        "machine:\n"
    };
    let patched = text.replacen("machine:\n", &interfaces, 1);
    let patched = patched.replacen("machine:\n", serving, 1);
    ensure!(
        patched != text,
        "the generated config has no `machine:` line"
    );
    let path = home.join(format!("{}.yaml", spec.name));
    put(&path, &patched)?;
    machine.console("machined: maintenance", 120)?;
    let node = format!("{}={}", spec.name, machine.api);
    let path = path.display().to_string();
    machinectl(home, &["apply-config", "-n", &node, "-f", &path], 60)?;
    Ok(node)
}

/// A pod on each node that responds with its node's name, a service for those pods, and a
/// Deployment that prefers w1.
const WEB: &str = r#"
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: main, image: "localhost/machined/embedded:1", imagePullPolicy: Never,
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}],
        command: [/usr/bin/socat, "TCP-LISTEN:8080,fork,reuseaddr", 'SYSTEM:echo from $NODE'],
        volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]}]
      volumes: [{name: usr, hostPath: {path: /usr}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: roams}
spec:
  selector: {matchLabels: {app: roams}}
  template:
    metadata: {labels: {app: roams}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100,
        preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [w1]}]}}]}}
      containers: [{name: main, image: "localhost/machined/embedded:1", imagePullPolicy: Never,
        command: [/usr/bin/sleep, "100000"],
        volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]}]
      volumes: [{name: usr, hostPath: {path: /usr}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.96.7.7, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
"#;

/// Retries until the pods reach each other. After a reboot, the API reports stale state for a
/// while, and kube-proxy may lag behind.
fn pods_reach_each_other(kubeconfig: &Path) -> anyhow::Result<()> {
    let rollout = ["rollout", "status", "daemonset/web", "--timeout=0"];
    kubectl(kubeconfig, &rollout, 400)?;
    let deadline = Deadline::new(400, "the pods to reach each other and their service");
    while let Err(error) = check_pod_connectivity(kubeconfig) {
        eprintln!("not yet: {error:#}");
        deadline.left()?;
    }
    Ok(())
}

fn check_pod_connectivity(kubeconfig: &Path) -> anyhow::Result<()> {
    let columns =
        "jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName} {.status.podIP}{\"\\n\"}{end}";
    let get = ["get", "pods", "-l", "app=web", "-o", columns];
    let table = kubectl(kubeconfig, &get, 60)?;
    let pods: Vec<Vec<&str>> = table
        .lines()
        .map(|line| line.split_whitespace().collect())
        .collect();
    let [one, other] = pods.as_slice() else {
        anyhow::bail!("expected two pods, found {}: {table}", pods.len());
    };
    for (from, to) in [(one, other), (other, one)] {
        let (&[from, ..], &[_, node, address]) = (from.as_slice(), to.as_slice()) else {
            anyhow::bail!("a pod has no address: {table}");
        };
        let response = connect_from_pod(kubeconfig, from, &format!("{address}:8080"))?;
        ensure!(
            response.contains(&format!("from {node}")),
            "unexpected response {response:?} from {to:?}"
        );
        let response = connect_from_pod(kubeconfig, from, "10.96.7.7:80")?;
        ensure!(
            response.contains("from "),
            "unexpected response from the service: {response:?}"
        );
    }
    Ok(())
}

/// Connects to `address` from inside a pod, and returns the response.
fn connect_from_pod(kubeconfig: &Path, pod: &str, address: &str) -> anyhow::Result<String> {
    let to = format!("TCP:{address},connect-timeout=5");
    let exec = ["exec", pod, "--", "/usr/bin/socat", "-u", &to, "-"];
    kubectl(kubeconfig, &exec, 60)
}
