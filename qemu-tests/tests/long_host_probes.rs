//! Probes for the host requirements of add-ons that are too large to build, before and after a reboot.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Spec, Storage, TestDir, apply, boot_until, bootstrap_cluster, empty_disk,
    kubectl, lone_control_plane, machinectl, peer_script, pods_ready, put, ready_kubeconfig, run,
    wait_until_settled,
};

const PROBES: &str = include_str!("long_host_probes/probes.sh");

const SETTINGS: &str = "machine:
  iscsi: {enabled: true}
  sysctls: {vm.nr_hugepages: '16'}
  volumes: [{name: data, disk: {serial: data}, mountPath: /mnt/data}]
";

/// Installs a plugin as Istio does. The plugin logs its calls, and passes the result on.
const APPEND_PLUGIN: &str = r#"printf '#!/bin/sh\necho $CNI_COMMAND >>/run/chained-plugin.log\nexec /usr/lib/cni/tuning\n' >/opt/cni/bin/chained && \
chmod +x /opt/cni/bin/chained && until test -e /etc/cni/net.d/10-bridge.conflist; do sleep 1; done && \
sed -i 's/^  ]/  ,{"type": "chained"}]/' /etc/cni/net.d/10-bridge.conflist"#;

#[test]
fn host_meets_addon_requirements_before_and_after_a_reboot() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("host-probes")?);
    let home = test_dir.path();
    let storage = Storage::start(home)?;
    let (toolbox, data) = (home.join("toolbox.erofs"), home.join("data.qcow2"));
    let result = run(
        &peer_script("toolbox.sh"),
        &[&toolbox.display().to_string()],
        &[],
        600,
    )?;
    ensure!(result.code == 0, "toolbox.sh failed: {}", result.stderr);
    empty_disk(&data)?;
    let (demo, spec) = lone_control_plane(home)?;
    let spec = Spec {
        storage: Some(storage.namespace_pid()),
        extra_disk: Some(toolbox),
        data_disk: Some(data),
        ..spec
    };
    let config = demo.join("cp1.yaml");
    let text = std::fs::read_to_string(&config)?
        .replacen("machine:\n", SETTINGS, 1)
        .replacen("\ncluster:\n", "\ncluster:\n  proxy: {mode: ipvs}\n", 1);
    put(&config, &text)?;

    let (mut machine, node) = boot_until(&image, &test_dir, &spec, "machined: maintenance")?;
    let kubeconfig = bootstrap_cluster(home, &machine, &node, &config)?;
    create_services(home, &kubeconfig)?;
    machine.sh(
        "grep ' /mnt/data ' /proc/mounts && echo kept >/mnt/data/file",
        30,
    )?;
    let mut failures = probe(home, &kubeconfig, &mut machine, &node)?;
    a_full_root_is_reported_and_does_not_stop_the_agent(home, &mut machine, &node, &text)?;
    kubectl(&kubeconfig, &["delete", "pod", "probes", "server"], 300)?;

    machinectl(home, &["reboot", "-n", &node], 60)?;
    machine.wait_for_exit(300)?;
    let (mut machine, node) =
        boot_until(&image, &test_dir, &spec, "cp1 is serving the machine API")?;
    wait_until_settled(home, &node)?;
    let kubeconfig = ready_kubeconfig(home, &machine, &node)?;
    machine.sh("grep kept /mnt/data/file", 30)?;
    failures.extend(probe(home, &kubeconfig, &mut machine, &node)?);
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    machine.cut_power();
    test_dir.done();
    Ok(())
}

/// Gives the two load balancers their addresses, as MetalLB would.
fn create_services(home: &Path, kubeconfig: &Path) -> anyhow::Result<()> {
    apply(
        home,
        kubeconfig,
        "services.yaml",
        include_str!("long_host_probes/services.yaml"),
    )?;
    for (service, address) in [("probes", "203.0.113.1"), ("server", "203.0.113.2")] {
        let status =
            format!(r#"{{"status": {{"loadBalancer": {{"ingress": [{{"ip": "{address}"}}]}}}}}}"#);
        kubectl(
            kubeconfig,
            &[
                "patch",
                "service",
                service,
                "--subresource=status",
                "-p",
                &status,
            ],
            120,
        )?;
    }
    Ok(())
}

/// Runs every probe, and returns the output of those that failed.
fn probe(
    home: &Path,
    kubeconfig: &Path,
    machine: &mut Machine,
    node: &str,
) -> anyhow::Result<Vec<String>> {
    machine.sh(
        "mkdir -p /var/toolbox && mount -o ro /dev/disk/by-id/virtio-extra /var/toolbox",
        60,
    )?;
    machine.sh(APPEND_PLUGIN, 120)?;
    apply(
        home,
        kubeconfig,
        "pods.yaml",
        include_str!("long_host_probes/pods.yaml"),
    )?;
    pods_ready(kubeconfig, &["pod/probes", "pod/server"])?;
    // A restart makes the agent reconcile now.
    machine.sh("systemctl restart machined", 120)?;
    wait_until_settled(home, node)?;
    machine.console(
        "host-path-in-memory default/probes: the pod's data in /data is in memory",
        60,
    )?;

    let names = PROBES
        .lines()
        .filter_map(|line| line.strip_prefix("probe_")?.strip_suffix("() {"));
    let names: Vec<_> = names.collect();
    ensure!(!names.is_empty(), "probes.sh has no probes");
    let failure = |name: &str| {
        let exec = [
            "exec",
            "probes",
            "--",
            "sh",
            "-c",
            PROBES,
            "probes.sh",
            name,
        ];
        let error = kubectl(kubeconfig, &exec, 300).err()?;
        Some(format!("{name}: {error:#}").replace(PROBES, "probes.sh"))
    };
    Ok(names.into_iter().filter_map(failure).collect())
}

fn a_full_root_is_reported_and_does_not_stop_the_agent(
    home: &Path,
    machine: &mut Machine,
    node: &str,
    config: &str,
) -> anyhow::Result<()> {
    machine.sh(
        "mount -o remount,size=8m / && ! cat /dev/zero >/data/fill && systemctl restart machined",
        120,
    )?;
    machine.console("disk-full /: ", 120)?;
    let path = home.join("changed.yaml");
    put(
        &path,
        &config.replace("vm.nr_hugepages: '16'", "vm.nr_hugepages: '17'"),
    )?;
    let path = path.display().to_string();
    machinectl(
        home,
        &["apply-config", "-n", node, "-f", &path, "--wait"],
        600,
    )?;
    machine
        .sh("grep -x 17 /proc/sys/vm/nr_hugepages && rm /data/fill", 30)
        .map(drop)
}
