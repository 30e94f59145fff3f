//! Pulls the etcd disk and a data disk from the machine that bootstrapped a cluster, while both are
//! being written to. The disks return after a boot without them.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, REGISTRY, Registry, Spec, TestDir, apply, boot_until, bootstrap_cluster,
    empty_disk, kubectl, lone_control_plane, put, ready_kubeconfig, until, until_kubectl_prints,
    wait_until_settled,
};

const VOLUMES: &str = "  volumes:
    - {name: etcd, disk: {serial: data}, mountPath: /var/lib/etcd}
    - {name: rows, disk: {serial: second}, mountPath: /var/mnt/rows}
";

/// Appends rows to the volume, and lists each synced row on the system disk. Exits at the first error.
const WRITER: &str = "while row=$(busybox cat /proc/sys/kernel/random/uuid); do \
    echo $row >>/volume/rows && busybox sync /volume/rows || exit 1; \
    echo $row >>/system/rows; busybox sync /system/rows; busybox sleep 1; done";

const ACKNOWLEDGED_ROWS: &str = "/var/lib/acknowledged/rows";
const CLUSTER_UID: [&str; 4] = [
    "get",
    "namespace/kube-system",
    "-o",
    "jsonpath={.metadata.uid}",
];
const TAINTS: [&str; 4] = ["get", "node/cp1", "-o", "jsonpath={.spec.taints}"];
const SERVING: &str = "cp1 is serving the machine API";

#[test]
fn pulled_disks_cost_no_acknowledged_write_and_start_no_second_cluster() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("lost-disks")?);
    let home = test_dir.path();
    let registry = Registry::with_node_binaries(home, &image)?;
    let (demo, mut without_disks) = lone_control_plane(home)?;
    without_disks.registry = Some(registry.port);
    let disks = ["etcd", "rows"].map(|name| home.join(format!("{name}.qcow2")));
    disks.iter().try_for_each(|disk| empty_disk(disk))?;
    let with_disks = Spec {
        data_disk: Some(disks[0].clone()),
        second_data_disk: Some(disks[1].clone()),
        ..without_disks.clone()
    };
    let config = demo.join("cp1.yaml");
    let settings = format!(
        "machine:\n{VOLUMES}  containerd: {{registryMirrors: {{'*': {{endpoints: ['{REGISTRY}']}}}}}}\n"
    );
    put(
        &config,
        &std::fs::read_to_string(&config)?.replacen("machine:\n", &settings, 1),
    )?;
    let (mut machine, node) = boot_until(&image, &test_dir, &with_disks, "machined: maintenance")?;
    let kubeconfig = bootstrap_cluster(home, &machine, &node, &config)?;
    let uid = kubectl(&kubeconfig, &CLUSTER_UID, 120)?;

    start_writer(home, &kubeconfig, &registry)?;
    wait_for_more_rows(&mut machine, 5)?;
    pull_disk(&mut machine, "second")?;
    machine.console("machined: volume-missing rows: ", 120)?;
    until_kubectl_prints(&kubeconfig, &TAINTS, "machined/extension-missing", 120)?;
    let pod = [
        "get",
        "pod/writer",
        "-o",
        "jsonpath={.status.containerStatuses[0].state}",
    ];
    until_kubectl_prints(&kubeconfig, &pod, "not connected", 240)?;

    let written = write_objects_until_etcd_fails(&kubeconfig, &mut machine)?;
    machine.console("machined: volume-missing etcd: no disk matches", 120)?;
    ensure_no_etcd_member_starts(&mut machine)?;

    machine.cut_power();
    let (mut machine, _) = boot_until(&image, &test_dir, &without_disks, SERVING)?;
    machine.console("machined: volume-missing etcd: no disk matches", 120)?;
    machine.sh("! ls /var/mnt/rows", 30)?;
    ensure_no_etcd_member_starts(&mut machine)?;

    machine.cut_power();
    let (mut machine, node) = boot_until(&image, &test_dir, &with_disks, SERVING)?;
    wait_until_settled(home, &node)?;
    std::fs::remove_file(kubeconfig)?;
    let kubeconfig = ready_kubeconfig(home, &machine, &node)?;
    ensure!(
        kubectl(&kubeconfig, &CLUSTER_UID, 120)? == uid,
        "this is another cluster"
    );
    let names: Vec<_> = written.iter().map(String::as_str).collect();
    kubectl(
        &kubeconfig,
        &[&["get", "configmap"], &names[..]].concat(),
        120,
    )?;
    ensure!(!kubectl(&kubeconfig, &TAINTS, 120)?.contains("machined/"));
    wait_for_more_rows(&mut machine, 3)?;
    let lost =
        format!("cp {ACKNOWLEDGED_ROWS} /tmp/rows && ! grep -avxFf /var/mnt/rows/rows /tmp/rows");
    machine.sh(&lost, 30)?;
    machine.cut_power();
    test_dir.done();
    Ok(())
}

fn start_writer(home: &Path, kubeconfig: &Path, registry: &Registry) -> anyhow::Result<()> {
    let tools = registry.image("tools")?;
    let pod = serde_json::json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "writer"},
        "spec": {
            "volumes": [
                {"name": "volume", "hostPath": {"path": "/var/mnt/rows"}},
                {"name": "system", "hostPath": {"path": "/var/lib/acknowledged"}},
            ],
            "containers": [{
                "name": "main",
                "image": format!("registry.example/{}:{}", tools.name, tools.tag),
                "command": ["busybox", "sh", "-c", WRITER.replace("$(", "$$(")],
                "volumeMounts": [
                    {"name": "volume", "mountPath": "/volume"},
                    {"name": "system", "mountPath": "/system"},
                ],
            }],
        },
    });
    apply(home, kubeconfig, "writer.json", &pod.to_string()).map(drop)
}

fn wait_for_more_rows(machine: &mut Machine, count: usize) -> anyhow::Result<()> {
    let read = format!("cat {ACKNOWLEDGED_ROWS} 2>/dev/null || true");
    let before = machine.sh(&read, 30)?.lines().count();
    until(400, "the pod to write rows", || {
        Ok(machine.sh(&read, 30)?.lines().count() >= before + count)
    })
}

fn pull_disk(machine: &mut Machine, serial: &str) -> anyhow::Result<()> {
    let name = format!("$(basename $(realpath /dev/disk/by-id/virtio-{serial}))");
    machine
        .sh(
            &format!("echo 1 >$(realpath /sys/block/{name}/device/..)/remove"),
            60,
        )
        .map(drop)
}

/// Creates ConfigMaps, and pulls etcd's disk meanwhile. Returns the names of the acknowledged ones.
fn write_objects_until_etcd_fails(
    kubeconfig: &Path,
    machine: &mut Machine,
) -> anyhow::Result<Vec<String>> {
    let (sender, acknowledged) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for name in (0..500).map(|number| format!("row-{number}")) {
                let create = ["create", "configmap", &name, "--request-timeout=30s"];
                if kubectl(kubeconfig, &create, 120).is_err() || sender.send(name).is_err() {
                    break;
                }
            }
        });
        let mut names: Vec<_> = acknowledged.iter().take(10).collect();
        pull_disk(machine, "data")?;
        names.extend(acknowledged);
        ensure!(
            (10..500).contains(&names.len()),
            "{} writes succeeded",
            names.len()
        );
        Ok(names)
    })
}

/// Gives kubelet time to restart etcd, and then searches the two file systems beneath etcd's volume.
fn ensure_no_etcd_member_starts(machine: &mut Machine) -> anyhow::Result<()> {
    std::thread::sleep(Duration::from_secs(30));
    let list = "mkdir -p /tmp/a /tmp/b && mount /dev/machined/etcd /tmp/a && mount --bind /var /tmp/b \
        && ls /tmp/a /tmp/b/lib/etcd && umount /tmp/a /tmp/b";
    let files = machine.sh(list, 60)?;
    ensure!(
        !files.contains("member"),
        "etcd has written to the system disk: {files}"
    );
    Ok(())
}
