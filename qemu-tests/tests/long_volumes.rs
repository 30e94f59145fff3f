//! Tests NFS and iSCSI volumes from outside the cluster. A pod writes to both, and must find its
//! data again after the machine reboots.

use std::time::Duration;

use anyhow::{Context, ensure};
use qemu_tests::{
    Deadline, Image, Machine, REGISTRY, Registry, Storage, TestDir, apply, kubectl, machinectl,
    put, ready_kubeconfig, restore_ready_cluster, reusable_control_plane, wait_until_settled,
};

const VOLUMES: &str = "apiVersion: v1
kind: PersistentVolume
metadata: {name: files}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteMany]
  storageClassName: outside
  claimRef: {name: files, namespace: default}
  nfs: {server: 10.0.2.101, path: /export}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: outside
  claimRef: {name: disk, namespace: default}
  iscsi: {targetPortal: \"10.0.2.101:3260\", iqn: \"iqn.2026-12.example:disk\", lun: 1, fsType: ext4}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: files}
spec: {accessModes: [ReadWriteMany], storageClassName: outside, volumeName: files, resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: disk}
spec: {accessModes: [ReadWriteOnce], storageClassName: outside, volumeName: disk, resources: {requests: {storage: 1Gi}}}
";

/// Appends a line to a file on each volume whenever the pod starts.
const WRITER: &str = "busybox date >>/files/starts; busybox date >>/disk/starts; busybox wc -l /files/starts /disk/starts; \
                      busybox sync; exec busybox sleep 99999";

#[test]
fn nfs_and_iscsi_volumes_keep_their_data_across_a_reboot() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("volumes")?);
    let home = test_dir.path();
    let (registry, storage) = (
        Registry::with_node_binaries(home, &image)?,
        Storage::start(home)?,
    );
    let (demo, mut spec) = reusable_control_plane(home)?;
    spec.registry = Some(registry.port);
    spec.storage = Some(storage.namespace_pid());
    let path = demo.join("cp1.yaml");
    let text = std::fs::read_to_string(&path)?;
    let settings = format!(
        "machine:\n  iscsi: {{enabled: true}}\n  containerd:\n    \
         registryMirrors: {{registry.example: {{endpoints: [\"{REGISTRY}\"]}}}}\n"
    );
    put(&path, &text.replacen("machine:\n", &settings, 1))?;

    let (mut machine, node, kubeconfig) = restore_ready_cluster(&image, &test_dir, &spec, &path)?;
    let tools = registry.image("tools")?;
    let pods = format!(
        "---\napiVersion: apps/v1\nkind: StatefulSet\nmetadata: {{name: writer}}\nspec:\n  selector: {{matchLabels: {{app: writer}}}}\n  \
         template:\n    metadata: {{labels: {{app: writer}}}}\n    spec:\n      terminationGracePeriodSeconds: 1\n      volumes:\n      \
         - {{name: files, persistentVolumeClaim: {{claimName: files}}}}\n      - {{name: disk, persistentVolumeClaim: {{claimName: disk}}}}\n      \
         containers:\n      - name: main\n        image: registry.example/{}:{}\n        command: [busybox, sh, -c, \"{WRITER}\"]\n        \
         volumeMounts: [{{name: files, mountPath: /files}}, {{name: disk, mountPath: /disk}}]\n",
        tools.name, tools.tag
    );
    apply(
        home,
        &kubeconfig,
        "pods.yaml",
        &(VOLUMES.to_owned() + &pods),
    )?;
    let wait_for_writes = |kubeconfig, times: &str| -> anyhow::Result<()> {
        let rollout = ["rollout", "status", "statefulset/writer", "--timeout=0"];
        kubectl(kubeconfig, &rollout, 400)?;
        let both = ["files", "disk"].map(|mount| format!("{times} /{mount}/starts"));
        let deadline = Deadline::new(120, "the pod to write to both volumes");
        loop {
            let log = kubectl(kubeconfig, &["logs", "writer-0"], 120)?;
            let lines: Vec<_> = log.lines().map(str::trim).collect();
            if both.iter().all(|line| lines.contains(&line.as_str())) {
                return Ok(());
            }
            deadline.left().with_context(|| log.clone())?;
            std::thread::sleep(Duration::from_secs(2));
        }
    };
    wait_for_writes(&kubeconfig, "1")?;
    let exported = std::fs::read_to_string(storage.export.join("starts"))?;
    ensure!(
        exported.lines().count() == 1,
        "unexpected content on the NFS server: {exported:?}"
    );

    // On shutdown, the machine must unmount both volumes before its network goes down.
    machinectl(home, &["reboot", "-n", &node], 60)?;
    machine.wait_for_exit(300)?;
    let console = std::fs::read_to_string(home.join("cp1.serial.log"))?;
    ensure!(
        !console.contains("cannot start"),
        "the machine could not start a unit: see cp1.serial.log"
    );
    let machine = Machine::boot(&image, &test_dir, &spec)?;
    let node = format!("cp1={}", machine.api);
    machine.console("cp1 is serving the machine API", 120)?;
    wait_until_settled(home, &node)?;
    let kubeconfig = ready_kubeconfig(home, &machine, &node).context("after the reboot")?;
    wait_for_writes(&kubeconfig, "2")?;
    machine.cut_power();
    test_dir.done();
    Ok(())
}
