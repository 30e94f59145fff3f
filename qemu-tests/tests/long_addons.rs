//! Tests the real Flannel, local-path-provisioner and Spegel across a reboot and an upgrade.

use std::path::Path;

use qemu_tests::{
    Image, Machine, REGISTRY, Registry, Server, Spec, TestDir, apply, kubectl, lone_control_plane,
    machinectl, pods_ready, put, until_kubectl_prints, upgrade, wait_until_settled,
};

#[test]
fn real_addons_run_and_a_volume_survives_a_reboot_and_an_upgrade() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("addons")?);
    let home = test_dir.path();
    let registry = Registry::with_addons(home, &image)?;
    let (demo, spec) = lone_control_plane(home)?;
    let server = Server {
        instruction_clock: true,
        virtio: true,
        ..Server::default()
    };
    let spec = Spec {
        server: Some(server),
        restarts: true,
        registry: Some(registry.port),
        ..spec
    };
    let mut machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console("machined: maintenance", 300)?;
    let node = format!("cp1={}", machine.api);
    let kubeconfig = home.join("kubeconfig");
    configure_without_pod_network(home, &demo.join("cp1.yaml"), &node)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        120,
    )?;
    machinectl(home, &["bootstrap", "-n", &node], 60)?;
    let path = kubeconfig.display().to_string();
    machinectl(
        home,
        &[
            "kubeconfig",
            "-n",
            &node,
            "--server",
            &machine.kube,
            "-o",
            &path,
        ],
        60,
    )?;
    until_kubectl_prints(&kubeconfig, &["get", "nodes"], "cp1", 900)?;

    for manifest in ["flannel.yaml", "local-path.yaml"] {
        let file = home.join(manifest).display().to_string();
        kubectl(&kubeconfig, &["apply", "-f", &file], 180)?;
    }
    apply(
        home,
        &kubeconfig,
        "database.yaml",
        include_str!("long_addons/database.yaml"),
    )?;
    wait_until_settled(home, &node)?;
    let has_started = |times: usize| {
        until_kubectl_prints(
            &kubeconfig,
            &["logs", "db-0"],
            &"start\n".repeat(times),
            900,
        )
    };
    has_started(1)?;
    machine.sh(
        "ip link show flannel.1 && ls /opt/local-path-provisioner/*/starts",
        60,
    )?;

    apply(
        home,
        &kubeconfig,
        "spegel.yaml",
        include_str!("long_addons/spegel.yaml"),
    )?;
    let digest = &registry.image("busybox")?.digest;
    spegel_serves(home, &kubeconfig, &mut machine, &node, digest)?;

    machinectl(home, &["reboot", "-n", &node], 120)?;
    has_started(2)?;
    wait_until_settled(home, &node)?;
    upgrade(home, &node, "0.0.1")?;
    has_started(3)?;
    machine.cut_power();
    test_dir.done();
    Ok(())
}

/// Flannel finds the node's interface by the default route, which QEMU's isolated network does not offer by DHCP.
fn configure_without_pod_network(home: &Path, config: &Path, node: &str) -> anyhow::Result<()> {
    let machine = format!(
        "machine:\n  network: {{interfaces: [{{driver: virtio_net, addresses: [10.0.2.15/24], routes: [{{to: default, via: 10.0.2.2}}]}}]}}\n  \
         containerd: {{registryMirrors: {{docker.io: {{endpoints: ['{REGISTRY}']}}, ghcr.io: {{endpoints: ['{REGISTRY}']}}}}}}\n"
    );
    let text = std::fs::read_to_string(config)?
        .replacen("machine:\n", &machine, 1)
        .replacen(
            "\ncluster:\n",
            "\ncluster:\n  networkAddon: {type: none}\n",
            1,
        );
    put(config, &text)?;
    let config = config.display().to_string();
    machinectl(home, &["apply-config", "-n", node, "-f", &config], 60).map(drop)
}

/// Pulls an image from a registry that does not exist, so that only Spegel can serve it.
fn spegel_serves(
    home: &Path,
    kubeconfig: &Path,
    machine: &mut Machine,
    node: &str,
    digest: &str,
) -> anyhow::Result<()> {
    machine.sh(
        "systemctl show -P InvocationID containerd >/run/containerd-id",
        30,
    )?;
    kubectl(
        kubeconfig,
        &["rollout", "status", "daemonset/spegel", "--timeout=0"],
        600,
    )?;
    // Spegel moves the config's mirror files away. The agent restores them, and leaves Spegel's file alone.
    machine.sh("systemctl restart machined", 120)?;
    wait_until_settled(home, node)?;
    let both = "grep 30020 /etc/containerd/certs.d/_default/hosts.toml && test -s /etc/containerd/certs.d/docker.io/hosts.toml && \
                systemctl show -P InvocationID containerd | grep -xFf /run/containerd-id";
    machine.sh(both, 30)?;
    let image = format!("--image=missing.example/busybox@{digest}");
    let run = [
        "run",
        "pulled",
        &image,
        "--image-pull-policy=Always",
        "--command",
        "--",
        "sleep",
        "9999",
    ];
    kubectl(kubeconfig, &run, 120)?;
    pods_ready(kubeconfig, &["pod/pulled"])?;
    kubectl(
        kubeconfig,
        &["delete", "pod/pulled", "--now", "--wait=false"],
        120,
    )
    .map(drop)
}
