//! Tests a cluster that pulls its components from a registry through a mirror, and a worker without
//! the agent. Stock kubeadm joins the worker with the command that `machinectl` prints.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use qemu_tests::{
    Deadline, Image, Lan, Machine, REGISTRY, Registry, Spec, TestDir, apply, gen_config_to_boot,
    gen_enrolment, kubectl, machinectl, peer_script, put, run, wait_until_settled,
};

/// An image prefix that is reachable only through the mirror.
const PREFIX: &str = "registry.example/k8s";

#[test]
fn kubeadm_worker_joins_a_cluster_that_pulls_from_a_registry_mirror() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("stock-worker")?);
    let home = test_dir.path();
    let registry = Registry::with_node_binaries(home, &image)?;
    let lan = Lan::new()?;
    let spec = |name: &str| Spec {
        name: name.to_owned(),
        lan: Some(lan.clone()),
        registry: Some(registry.port),
        ..Spec::default()
    };

    let mut cp1 = spec("cp1");
    let demo = generate_configs(home, &registry, &cp1)?;
    let bundle = gen_enrolment(home, &demo, "cp1")?;
    cp1.credentials = vec![("machined.enrolment".to_owned(), bundle)];
    let control_plane = Machine::boot(&image, &test_dir, &cp1)?;
    control_plane.console("machined: maintenance", 120)?;
    let node = format!("cp1={}", control_plane.api);
    let config = demo.join("cp1.yaml").display().to_string();
    machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60)?;
    control_plane.console(
        "cp1 is serving the machine API with config generation 1",
        120,
    )?;
    machinectl(home, &["bootstrap", "-n", &node], 60)?;
    let mut worker = stock_worker(&image, &test_dir, spec("w1"))?;
    wait_until_settled(home, &node)?;
    let kubeconfig = home.join("kubeconfig");
    let path = kubeconfig.display().to_string();
    let get_kubeconfig = ["kubeconfig", "-n", &node, "--server", &control_plane.kube];
    machinectl(home, &[&get_kubeconfig[..], &["-o", &path]].concat(), 60)?;
    wait_for_ready_node(&kubeconfig, "cp1")?;

    let print = ["token", "create", "-n", &node, "--print-join-command"];
    let command = machinectl(home, &print, 60)?;
    // Skip one preflight check, because the image does not include its kernel config file.
    let join = format!(
        "PATH=/run/bench:/usr/lib/kubernetes/bin:$PATH {} --node-name w1 --ignore-preflight-errors=SystemVerification",
        command.trim()
    );
    worker.sh(&join, 600)?;
    wait_for_ready_node(&kubeconfig, "w1")?;
    workloads_run_by_tag_and_by_digest(home, &kubeconfig, &registry)?;
    check_all_images_come_from_the_registry(&kubeconfig)?;
    test_dir.done();
    Ok(())
}

/// Generates a control plane config with the registry mirror and a pod network that nodes without
/// the agent can join.
fn generate_configs(home: &Path, registry: &Registry, cp1: &Spec) -> anyhow::Result<PathBuf> {
    let args = "--name demo --endpoint 10.5.0.11:6443 --control-planes cp1 --cert-sans 127.0.0.1 \
                 --node-subnets 10.5.0.0/24 --allow-scheduling-on-control-planes --network-addon none";
    let args: Vec<_> = args.split_whitespace().chain(["--image", PREFIX]).collect();
    let demo = gen_config_to_boot(home, "demo", &args)?;
    let (tools, pause) = (registry.image("tools")?, registry.image("pause")?);
    let network = include_str!("long_stock_worker/network.yaml")
        .replace("TOOLS", &format!("{PREFIX}/tools@{}", tools.digest))
        .replace('\n', "\n        ");
    let config = demo.join("cp1.yaml");
    let text = std::fs::read_to_string(&config)?;
    let machine = format!(
        "machine:
  network:
    interfaces:
      - {{hardwareAddress: \"{}\", addresses: [10.5.0.11/24]}}
      - {{name: \"en*\", dhcp: true}}
    nameservers: [192.0.2.53]
  containerd:
    registryMirrors: {{registry.example: {{endpoints: [\"{REGISTRY}\"]}}}}
    sandboxImage: {PREFIX}/pause@{}
",
        cp1.mac(),
        pause.digest
    );
    let manifests = format!(
        "networkAddon:\n    type: manifests\n    manifests:\n      - |\n        {network}\n"
    );
    let with_registry = text.replacen("machine:\n", &machine, 1);
    let patched = with_registry.replacen("networkAddon:\n    type: none\n", &manifests, 1);
    ensure!(
        with_registry != text && patched != with_registry,
        "cannot patch the generated config, because its layout has changed: {text}"
    );
    put(&config, &patched)?;
    Ok(demo)
}

/// Boots the node image with the agent masked, which leaves an unconfigured machine with containerd
/// and a kubelet.
fn stock_worker(image: &Image, test_dir: &TestDir, spec: Spec) -> anyhow::Result<Machine> {
    let disk = test_dir.path().join("kubeadm.erofs");
    let kubernetes = std::env::var("KUBERNETES_BINARIES")?;
    let from = image.folder().display().to_string();
    let to = disk.display().to_string();
    let args = [&from, &kubernetes, &to, "noimages"];
    let result = run(&peer_script("disk.sh"), &args, &[], 120)?;
    ensure!(result.code == 0, "disk.sh failed: {}", result.stderr);
    let mac = spec.mac();
    let spec = Spec {
        append: "systemd.mask=machined.service".to_owned(),
        extra_disk: Some(disk),
        shell: true,
        ..spec
    };
    let mut machine = Machine::boot(image, test_dir, &spec)?;
    let network_file = format!("[Match]\\nMACAddress={mac}\\n[Network]\\nAddress=10.5.0.12/24\\n");
    for (command, seconds) in [
        (
            "until systemctl is-active --quiet multi-user.target; do sleep 1; done",
            120,
        ),
        ("mkdir -p /run/systemd/network /run/bench", 30),
        (
            &format!("printf '{network_file}' >/run/systemd/network/10-lan.network"),
            30,
        ),
        ("networkctl reload", 30),
        (
            "mount -t erofs -o ro /dev/disk/by-id/virtio-extra /run/bench",
            30,
        ),
        (
            &format!("sh /run/bench/worker.sh 10.5.0.12 {PREFIX} {REGISTRY}"),
            120,
        ),
    ] {
        machine.sh(command, seconds)?;
    }
    Ok(machine)
}

fn wait_for_ready_node(kubeconfig: &Path, node: &str) -> anyhow::Result<()> {
    let node = format!("node/{node}");
    // kubeadm may exit before the kubelet has registered the node.
    for state in ["--for=create", "--for=condition=Ready"] {
        kubectl(kubeconfig, &["wait", state, &node, "--timeout=-1s"], 600)?;
    }
    Ok(())
}

/// Runs a pod on each node, and checks that each pod reaches the other by its service name.
fn workloads_run_by_tag_and_by_digest(
    home: &Path,
    kubeconfig: &Path,
    registry: &Registry,
) -> anyhow::Result<()> {
    let tools = registry.image("tools")?;
    let pod = |name: &str, node: &str, image: &str| {
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, labels: {{app: {name}}}}}\n\
             spec:\n  nodeName: {node}\n  containers:\n  - {{name: main, image: \"{PREFIX}/tools{image}\",\n    \
             command: [/usr/bin/busybox, nc, -ll, -p, \"8080\", -e, /usr/bin/busybox, echo, from {node}]}}\n---\n\
             apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\n\
             spec: {{selector: {{app: {name}}}, ports: [{{port: 80, targetPort: 8080}}]}}\n---\n"
        )
    };
    let (tag, digest) = (format!(":{}", tools.tag), format!("@{}", tools.digest));
    let pods = pod("one", "cp1", &tag) + &pod("other", "w1", &digest);
    apply(home, kubeconfig, "pods.yaml", &pods)?;
    let ready = ["wait", "--for=condition=Ready", "pod/one", "pod/other"];
    kubectl(kubeconfig, &[&ready[..], &["--timeout=-1s"]].concat(), 400)?;
    let dns = ["-n", "kube-system", "rollout", "status"];
    let dns = [&dns[..], &["deployment/coredns", "--timeout=0"]].concat();
    kubectl(kubeconfig, &dns, 600)?;
    for (from, to, node) in [("one", "other", "w1"), ("other", "one", "cp1")] {
        let name = format!("{to}.default.svc.cluster.local");
        let connect = ["exec", from, "--", "/usr/bin/busybox", "nc", &name, "80"];
        let deadline = Deadline::new(120, format!("{from} to reach {to} by its service name"));
        loop {
            match kubectl(kubeconfig, &connect, 60) {
                Ok(output) if output.trim() == format!("from {node}") => break,
                output => eprintln!("not yet: {output:?}"),
            }
            deadline.left()?;
        }
    }
    Ok(())
}

/// Checks that every pod in the cluster runs an image from the registry.
fn check_all_images_come_from_the_registry(kubeconfig: &Path) -> anyhow::Result<()> {
    let columns = "jsonpath={range .items[*]}{.metadata.name} {.spec.containers[0].image} \
                   {.status.containerStatuses[0].ready}{\"\\n\"}{end}";
    let pods = kubectl(kubeconfig, &["get", "pods", "-A", "-o", columns], 60)?;
    ensure!(pods.contains("kube-proxy-"), "{pods}");
    for pod in pods.lines() {
        let pod_image = pod.split_whitespace().nth(1);
        ensure!(
            pod_image.is_some_and(|image| image.starts_with(PREFIX)),
            "{pod}"
        );
    }
    Ok(())
}
