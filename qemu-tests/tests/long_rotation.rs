//! Tests the rotation of all CAs and keys on a booted control plane and worker, with real kubelets
//! and pods.

use anyhow::ensure;
use qemu_tests::{
    Deadline, Image, LocalCluster, TestDir, apply, kubectl, pods_ready, put, until_kubectl_prints,
};

/// A pod that logs a line and then answers connections.
const CLIENT: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  nodeName: w1
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: "localhost/machined/embedded:1", imagePullPolicy: Never,
    command: [/usr/bin/sh, -c, "echo listening; exec socat TCP-LISTEN:8080,fork,reuseaddr 'EXEC:echo hello'"],
    volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]}]
  volumes: [{name: usr, hostPath: {path: /usr}}]
"#;

/// Requests `/api`, which needs authentication, with the pod's token and CA.
const USE_SERVICE_ACCOUNT: &str = r#"cd /var/run/secrets/kubernetes.io/serviceaccount; read -r token <token
printf 'GET /api HTTP/1.0\r\nAuthorization: Bearer %s\r\n\r\n' "$token" |
    socat -t 60 - OPENSSL:kubernetes.default.svc:443,cafile=ca.crt,shut-none"#;

#[test]
fn nodes_and_pods_keep_working_after_an_immediate_rotation_and_a_reboot() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("rotation")?);
    let home = test_dir.path();
    let cluster = LocalCluster::new(home, "rotation")?;
    let image = format!("--image={}", image.folder().display());
    cluster.machinectl(&["cluster", "create", "rotation", "--workers=1", &image])?;
    let (kubeconfig, folder) = (
        cluster.kubeconfig(),
        home.join("machinectl/clusters/rotation"),
    );
    use_serving_certificates_from_the_cluster(&cluster)?;
    apply(home, &kubeconfig, "client.yaml", CLIENT)?;
    check_pod_works(&cluster, "before")?;
    let old_kubeconfig = home.join("old-kubeconfig");
    std::fs::copy(&kubeconfig, &old_kubeconfig)?;
    let transitions =
        "jsonpath={.items[*].status.conditions[?(@.type=='Ready')].lastTransitionTime}";
    let transitions = ["get", "nodes", "-o", transitions];
    let restarts = "jsonpath={.status.containerStatuses[0].containerID}";
    let container = ["get", "pod", "client", "-o", restarts];
    let state = || {
        anyhow::Ok([
            kubectl(&kubeconfig, &transitions, 60)?,
            kubectl(&kubeconfig, &container, 60)?,
        ])
    };
    let before = state()?;

    let [folder, path] = [&folder, &kubeconfig].map(|path| path.display().to_string());
    cluster.machinectl(&["rotate", "start", &folder, "--now", "--wait"])?;
    cluster.machinectl(&["kubeconfig", "-n", "cp1", "-o", &path])?;
    ensure!(
        kubectl(&old_kubeconfig, &["get", "nodes"], 60).is_err(),
        "the old kubeconfig works"
    );
    check_pod_works(&cluster, "rotated")?;
    let after = state()?;
    ensure!(
        before == after,
        "a node was not Ready or the pod restarted: {before:?}, {after:?}"
    );

    reboot_without_drain(&cluster)?;
    cluster.machinectl(&["status", "--wait", "--timeout", "10h"])?;
    check_pod_works(&cluster, "rebooted")?;
    ensure!(
        kubectl(&old_kubeconfig, &["get", "nodes"], 60).is_err(),
        "the old kubeconfig works"
    );
    drop(cluster);
    test_dir.done();
    Ok(())
}

/// Reboots both machines, and waits until their kubelets report the new boots. A drain would delete the
/// pod.
fn reboot_without_drain(cluster: &LocalCluster<'_>) -> anyhow::Result<()> {
    let query = [
        "get",
        "nodes",
        "-ojsonpath={.items[*].status.nodeInfo.bootID}",
    ];
    let boot_ids = || kubectl(&cluster.kubeconfig(), &query, 60);
    let before = boot_ids()?;
    cluster.machinectl(&["reboot", "-n", "w1,cp1", "--force"])?;
    let deadline = Deadline::new(900, "both nodes to report a new boot ID");
    while !boot_ids().is_ok_and(|now| before.split_whitespace().all(|id| !now.contains(id))) {
        deadline.left()?;
        std::thread::sleep(std::time::Duration::from_secs(10));
    }
    Ok(())
}

/// Makes the kubelets request their serving certificates, and the API server verify them.
fn use_serving_certificates_from_the_cluster(cluster: &LocalCluster<'_>) -> anyhow::Result<()> {
    let serving = "machine:\n  kubelet: {extraConfig: {serverTLSBootstrap: true}}\n";
    let verifying = "cluster:\n  apiServer: {extraArgs: {kubelet-certificate-authority: /etc/kubernetes/pki/ca.crt}}\n";
    for name in ["cp1", "w1"] {
        let path = cluster.kubeconfig().with_file_name(format!("{name}.yaml"));
        let mut text = std::fs::read_to_string(&path)?.replacen("machine:\n", serving, 1);
        if name == "cp1" {
            let merged = "  apiServer:\n    extraArgs: {kubelet-certificate-authority: /etc/kubernetes/pki/ca.crt}\n";
            text = if text.contains("  apiServer:\n") {
                text.replacen("  apiServer:\n", merged, 1)
            } else {
                text.replacen("cluster:\n", verifying, 1)
            };
        }
        put(&path, &text)?;
        let path = path.display().to_string();
        cluster.machinectl(&[
            "apply-config",
            "-n",
            name,
            "-f",
            &path,
            "--wait",
            "--timeout",
            "10h",
        ])?;
    }
    Ok(())
}

/// Checks `logs` and `exec`, and that the API server accepts the pod's service account. A new Service
/// works only if kube-proxy and CoreDNS, which use service accounts too, still see changes.
fn check_pod_works(cluster: &LocalCluster<'_>, service: &str) -> anyhow::Result<()> {
    let kubeconfig = cluster.kubeconfig();
    let prints = |args: &[&str], text| until_kubectl_prints(&kubeconfig, args, text, 300).map(drop);
    prints(&["logs", "client"], "listening")?;
    prints(
        &["logs", "-n", "kube-system", "kube-scheduler-cp1"],
        "Kubernetes Scheduler",
    )?;
    pods_ready(&kubeconfig, &["pod/client"])?;
    prints(
        &[
            "exec",
            "client",
            "--",
            "/usr/bin/sh",
            "-c",
            USE_SERVICE_ACCOUNT,
        ],
        "APIVersions",
    )?;
    kubectl(
        &kubeconfig,
        &["expose", "pod/client", "--port=8080", "--name", service],
        60,
    )?;
    let address = format!("TCP:{service}:8080,connect-timeout=10");
    prints(
        &[
            "exec",
            "client",
            "--",
            "/usr/bin/socat",
            "-u",
            &address,
            "-",
        ],
        "hello",
    )
}
