//! Tests the whole path from an unconfigured machine to a cluster that runs workloads, including
//! the requests that must be rejected on the way. The machine is enrolled with a trust anchor that
//! it received before boot.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Deadline, Image, Machine, TestDir, apply, boot_until, gen_config, kubectl, lone_control_plane,
    machinectl, machinectl_fails, pods_ready, put, ready_kubeconfig, until_kubectl_prints,
    wait_until_settled,
};

#[test]
fn new_machine_bootstraps_runs_workloads_and_survives_power_cuts() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("whole-path")?);
    let home = test_dir.path();
    let (demo, spec) = lone_control_plane(home)?;
    let config = demo.join("cp1.yaml");
    let text = std::fs::read_to_string(&config)?;
    // The endpoint is a virtual IP that the machine has to acquire. The API server's readiness is
    // checked once per advertisement, and ten checks per second are too many for an emulated
    // machine.
    let virtual_ip =
        "cluster:\n  virtualIP: {address: 10.0.2.50, advertIntervalMilliseconds: 3000}\n";
    let text = text
        .replace("\"10.0.2.15:6443\"", "\"10.0.2.50:6443\"")
        .replacen(
            "cluster:\n",
            "  containerd: {appArmor: true}\ncluster:\n",
            1,
        )
        .replacen("cluster:\n", virtual_ip, 1);
    // A setting that the kernel rejects must affect only that setting, in this boot and the next.
    let refused = "  sysctls: {vm.swappiness: \"500\"}\n  kernelModules: [no_such_module]\n  \
                   udevRules: ['SUBSYSTEM=\"block\"']\n  watchdog: {timeout: 10m}\n  swap: {size: 100MiB}\ncluster:\n";
    put(&config, &text.replacen("cluster:\n", refused, 1))?;
    let config = config.display().to_string();
    let (machine, node) = boot_until(&image, &test_dir, &spec, "machined: maintenance")?;

    check_untrusted_clients_are_rejected(home, &node)?;
    check_all_config_errors_are_reported(home, &node, &config)?;

    machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60)?;
    machine.console("config accepted as generation 1", 30)?;
    // Cut the power right after the config was acknowledged.
    machine.cut_power();
    let (mut machine, node) = boot_until(
        &image,
        &test_dir,
        &spec,
        "cp1 is serving the machine API with config generation 1",
    )?;

    machinectl(home, &["bootstrap", "-n", &node], 60)?;
    wait_until_settled(home, &node)?;
    machine.console(
        "kernel-refused vm.swappiness: the kernel rejected the value `500`: ",
        60,
    )?;
    machine.console("kernel-refused no_such_module: ", 60)?;
    machine.console("kernel-refused udevRules[0]: ", 60)?;
    // This machine has no hardware watchdog, so the kernel's software watchdog is used.
    let watchdog = "systemctl show --property RuntimeWatchdogUSec --property WatchdogDevice";
    let watchdog = machine.sh(watchdog, 30)?;
    ensure!(
        watchdog.contains("=10min") && watchdog.contains("/dev/watchdog"),
        "{watchdog}"
    );
    let kubeconfig = ready_kubeconfig(home, &machine, &node)?;
    // keepalived can hold the virtual IP despite the sandboxing of its unit.
    let virtual_ip = "until ip -o address | grep -F ' 10.0.2.50/32 '; do sleep 1; done";
    machine.sh(virtual_ip, 120)?;
    machine.sh(
        "systemctl show -P InvocationID containerd >/run/containerd-id",
        30,
    )?;
    apply(
        home,
        &kubeconfig,
        "addon-pods.yaml",
        include_str!("whole_path/addon_pods.yaml"),
    )?;
    workloads_run(home, &kubeconfig)?;
    addon_pods_run(&kubeconfig, &mut machine)?;
    check_host_paths(&mut machine)?;
    // Only pods may swap. System services and their keys must never be written to disk.
    let limit = "cat /sys/fs/cgroup/system.slice/memory.swap.max; cat /proc/swaps";
    let limit = machine.sh(limit, 30)?;
    ensure!(
        limit.lines().any(|line| line.trim() == "0") && limit.contains("/var/swap"),
        "{limit}"
    );
    check_second_bootstrap_is_rejected(home, &node)?;
    check_removed_and_rejected_settings(home, &mut machine, &node, &config, &text)?;

    // The agent has reconciled two configs since the pod wrote its mirror file.
    let untouched = "test -s /etc/containerd/certs.d/_default/hosts.toml && \
                     systemctl show -P InvocationID containerd | grep -xFf /run/containerd-id";
    machine.sh(untouched, 30)?;

    stage_static_cpu_manager_policy(home, &node, &config)?;
    // A power cut can leave a certificate that the kubelet has just written as an empty file.
    machine.sh(
        ": >/var/lib/kubelet/pki/kubelet-client-current.pem && sync",
        30,
    )?;
    machine.cut_power();
    let (mut machine, node) = boot_until(
        &image,
        &test_dir,
        &spec,
        "cp1 is serving the machine API with config generation 4",
    )?;
    wait_until_settled(home, &node)?;
    let both_starts = "until grep -c start /opt/local-path-provisioner/pvc-1/starts | grep -x 2; do sleep 2; done";
    machine.sh(both_starts, 400)?;
    test_dir.done();
    Ok(())
}

/// Checks that removed settings are undone, and that `apply-config --wait` reports a setting that
/// the kernel rejects. `plain` is the config without the rejected settings and without swap.
fn check_removed_and_rejected_settings(
    home: &Path,
    machine: &mut Machine,
    node: &str,
    config: &str,
    plain: &str,
) -> anyhow::Result<()> {
    let path = home.join("plain.yaml");
    let nftables = plain.replacen("\ncluster:\n", "\ncluster:\n  proxy: {mode: nftables}\n", 1);
    put(&path, &nftables)?;
    let path = path.display().to_string();
    machinectl(
        home,
        &["apply-config", "-n", node, "-f", &path, "--wait"],
        900,
    )?;
    let swaps = machine.sh("cat /proc/swaps; systemctl is-active kubelet", 30)?;
    ensure!(
        !swaps.contains("/var/swap") && swaps.contains("\nactive"),
        "{swaps}"
    );
    let status = machinectl(home, &["status", "-n", node], 60)?;
    ensure!(
        status.contains("next boot: machine.sysctls: sysctl vm.swappiness"),
        "{status}"
    );
    let wait_for_rules = "until nft list tables | grep -q kube-proxy; do sleep 2; done";
    machine.sh(wait_for_rules, 300)?;

    let again = ["apply-config", "-n", node, "-f", config, "--wait"];
    let refused = machinectl_fails(home, &again, 900)?;
    let output = &refused.stderr;
    ensure!(
        output.contains("kernel-refused vm.swappiness: the kernel rejected the value `500`"),
        "{output}"
    );
    ensure!(refused.code == 1, "exit code {}", refused.code);
    Ok(())
}

/// Stages the static CPU manager policy for the next boot. The kubelet refuses to start with it
/// while the state file of the previous policy exists.
fn stage_static_cpu_manager_policy(home: &Path, node: &str, config: &str) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(config)?;
    let settings = "machine:\n  kubelet:\n    extraConfig:\n      cpuManagerPolicy: static\n      \
                    kubeReserved: {cpu: 200m}\n";
    let path = home.join("static.yaml");
    put(&path, &text.replacen("machine:\n", settings, 1))?;
    let path = path.display().to_string();
    let staged = ["apply-config", "-n", node, "-f", &path, "--mode", "staged"];
    machinectl(home, &staged, 60).map(drop)
}

fn check_untrusted_clients_are_rejected(home: &Path, node: &str) -> anyhow::Result<()> {
    // Another cluster's administrator, whose certificate is valid except that it is from another
    // CA.
    let other = home.join("other");
    std::fs::create_dir_all(&other)?;
    let words = ["--name", "other", "--endpoint", "192.0.2.1:6443"];
    gen_config(
        &other,
        "out",
        &[&words[..], &["--control-planes", "cp1"]].concat(),
    )?;
    let config = other.join("out/cp1.yaml").display().to_string();
    let refused = machinectl_fails(&other, &["apply-config", "-n", node, "-f", &config], 60)?;
    ensure!(
        refused.stderr.contains("certificate"),
        "the error does not mention the certificate: {}",
        refused.stderr
    );
    // An enrolment code does not work on a machine that authenticates with certificates.
    let code = "AAAAA-AAAAA-AAAAA-AAAAA";
    machinectl_fails(
        &other,
        &["apply-config", "-n", node, "-f", &config, "--code", code],
        60,
    )?;
    Ok(())
}

fn check_all_config_errors_are_reported(
    home: &Path,
    node: &str,
    config: &str,
) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(config)?;
    let bad = text
        .replace("hostname: cp1", "hostname: CP_1\n  hostnam: cp1")
        .replace("kubernetesVersion: v1.", "kubernetesVersion: v1.99");
    ensure!(
        bad != text,
        "cannot patch the generated config, because its layout has changed"
    );
    let path = home.join("bad.yaml");
    put(&path, &bad)?;
    let path = path.display().to_string();
    let refused = machinectl_fails(home, &["apply-config", "-n", node, "-f", &path], 60)?;
    for expected in [
        "machine.hostnam:",
        "machine.hostname:",
        "v1.99",
        "bad.yaml:5:",
    ] {
        ensure!(
            refused.stderr.contains(expected),
            "the error does not mention {expected}: {}",
            refused.stderr
        );
    }
    ensure!(refused.code == 3, "exit code {}", refused.code);
    Ok(())
}

const WORKLOADS: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: main, image: "localhost/machined/embedded:1", imagePullPolicy: Never,
        command: [/usr/bin/sh, -c, "echo it runs; exec /usr/bin/sleep 100000"],
        volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]}]
      volumes: [{name: usr, hostPath: {path: /usr}}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers: [{name: main, image: "localhost/machined/embedded:1", imagePullPolicy: Never,
        command: [/usr/bin/sh, -c, "/usr/bin/getent hosts kubernetes.default.svc; echo it runs; exec /usr/bin/sleep 100000"],
        resources: {requests: {memory: 100Mi}},
        volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]}]
      volumes: [{name: usr, hostPath: {path: /usr}}]
"#;

fn workloads_run(home: &Path, kubeconfig: &Path) -> anyhow::Result<()> {
    apply(home, kubeconfig, "workloads.yaml", WORKLOADS)?;
    kubectl(
        kubeconfig,
        &["rollout", "status", "deployment/web", "--timeout=0"],
        400,
    )?;
    kubectl(
        kubeconfig,
        &["rollout", "status", "statefulset/db", "--timeout=0"],
        400,
    )?;
    // A container is running before its process has written any output.
    let deadline = Deadline::new(60, "db-0 to write to its log");
    let output = loop {
        let output = kubectl(kubeconfig, &["logs", "db-0"], 60)?;
        if output.contains("it runs") {
            break output;
        }
        deadline.left()?;
    };
    // Cluster DNS must work from the moment a pod starts, because workloads use it to find each
    // other.
    ensure!(
        output.starts_with("10.96.0.1 "),
        "the API server's DNS name resolves to {output:?}"
    );
    let host = kubectl(kubeconfig, &["exec", "db-0", "--", "/usr/bin/hostname"], 60)?;
    ensure!(
        host.trim() == "db-0",
        "kubectl exec printed the hostname {host:?}"
    );
    let limit = "/sys/fs/cgroup/memory.swap.max";
    let limit = kubectl(
        kubeconfig,
        &["exec", "db-0", "--", "/usr/bin/cat", limit],
        60,
    )?;
    let bytes = limit.trim().parse::<u64>();
    ensure!(
        bytes.is_ok_and(|bytes| bytes > 0),
        "a pod with a memory request has the swap limit {limit:?}"
    );
    Ok(())
}

fn addon_pods_run(kubeconfig: &Path, machine: &mut Machine) -> anyhow::Result<()> {
    pods_ready(kubeconfig, &["pod", "-l", "app=addon"])?;
    until_kubectl_prints(kubeconfig, &["logs", "local-path"], "start", 120)?;
    until_kubectl_prints(
        kubeconfig,
        &["logs", "spegel"],
        "cri-containerd.apparmor.d (enforce)",
        120,
    )?;
    // Root in the pod with a user namespace is an unprivileged user on the host.
    let mapped = "cat /proc/[0-9]*/uid_map 2>/dev/null | grep -E '^ +0 +[1-9][0-9]* +65536'";
    machine.sh(mapped, 60).map(drop)
}

fn check_second_bootstrap_is_rejected(home: &Path, node: &str) -> anyhow::Result<()> {
    let refused = machinectl_fails(home, &["bootstrap", "-n", node], 60)?;
    ensure!(refused.stderr.contains("bootstrap"), "{}", refused.stderr);
    Ok(())
}

/// Checks that each path exists, or that kubelet or containerd could create the path.
fn check_host_paths(machine: &mut Machine) -> anyhow::Result<()> {
    let rows = include_str!("whole_path/host_paths.tsv").lines();
    let rows: Vec<_> = (rows.filter(|row| !row.starts_with('#')))
        .filter_map(|row| row.split_once('\t'))
        .collect();
    let writable = "test -w $(dirname $p)";
    let creatable = "{ d=$p; until test -e $d -o -L $d; do d=$(dirname $d); done; test -w $d; }";
    let mut missing = Vec::new();
    for (kind, test) in [
        ("Directory\t", "test -d $p".to_owned()),
        ("DirectoryOrCreate\t", format!("test -d $p || {creatable}")),
        ("FileOrCreate\t", format!("test -f $p || {writable}")),
    ] {
        let paths = rows.iter().filter(|(_, rest)| rest.starts_with(kind));
        let paths: Vec<_> = paths.map(|(path, _)| *path).collect();
        ensure!(!paths.is_empty(), "no path has the type {kind}");
        let script = format!("for p in {}; do {test} || echo $p; done", paths.join(" "));
        let output = machine.sh(&script, 120)?;
        missing.extend(output.split_whitespace().map(str::to_owned));
    }
    ensure!(missing.is_empty(), "the image lacks {missing:?}");
    Ok(())
}
