//! Tests ZFS pools through a reset and without their disk. Needs only the `zfs` extension of the running version.

use anyhow::{Context, ensure};
use qemu_tests::{
    DiskBays, NvmeDisk, TestDir, apply, kubectl, ready_kubeconfig, until_kubectl_prints,
};

use super::{DATA_DISK, TestMachine};

const PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: database}
spec:
  nodeName: cp1
  containers:
    - name: main
      image: localhost/machined/embedded:1
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}, {name: data, mountPath: /data}]
  volumes: [{name: usr, hostPath: {path: /usr}}, {name: data, hostPath: {path: /var/tank}}]
---
apiVersion: v1
kind: Pod
metadata: {name: bystander}
spec:
  nodeName: cp1
  containers: [{name: main, image: 'localhost/machined/embedded:1'}]
";

const EVIDENCE: &str = "journalctl -b -u machined-storage -u machined-kubelet-pause -n 40 --no-pager; cat /run/machined-extensions/storage.json; \
    grep -e zfs -e pool-missing /proc/mounts; timeout 20 zpool status; true";

fn with_zfs(
    test_dir: TestDir,
    mut machine: TestMachine,
    test: impl FnOnce(&mut TestMachine) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    machine.until_activated("zfs")?;
    let result = until_succeeds(&mut machine, "test -s /var/lib/zfs/hostid")
        .and_then(|()| test(&mut machine));
    result.with_context(|| machine.vm.sh(EVIDENCE, 60).unwrap_or_default())?;
    machine.vm.cut_power();
    test_dir.done();
    Ok(())
}

fn run(machine: &mut TestMachine, command: &str) -> anyhow::Result<()> {
    eprintln!("running: {command}");
    machine.ensure_prints(&format!("{command}; echo status-$?"), "status-0")
}

fn until_succeeds(machine: &mut TestMachine, check: &str) -> anyhow::Result<()> {
    run(
        machine,
        &format!("for i in $(seq 60); do ({check}) 2>/dev/null && break; sleep 3; done; {check}"),
    )
}

fn create_pool(machine: &mut TestMachine) -> anyhow::Result<()> {
    run(
        machine,
        &format!(
            "zpool create -m /var/tank tank {DATA_DISK} && echo kept >/var/tank/file && zpool sync"
        ),
    )
}

fn apply_zfs_settings(machine: &mut TestMachine, settings: &str) -> anyhow::Result<()> {
    eprintln!("applying: {settings}");
    let section = format!("\nmachine:\n  storage: {{zfs: {{{settings}}}}}\n");
    let changed = machine.config.replacen("\nmachine:\n", &section, 1);
    let original = std::mem::replace(&mut machine.config, changed);
    let applied = machine.name_extensions("zfs");
    machine.config = original;
    applied
}

#[test]
fn pool_with_a_random_host_id_keeps_its_data_through_a_reset() -> anyhow::Result<()> {
    let test_dir = TestDir::new("zfs-reset")?;
    let machine = TestMachine::enrol(&test_dir, "zfs", false)?;
    with_zfs(test_dir, machine, |machine| {
        // Leave the pool as an earlier release does. `export -F` keeps it marked as in use, like a reboot.
        run(
            machine,
            "systemctl stop machined-storage && zgenhostid -f 00c0ffee && cp /etc/hostid /var/lib/zfs/hostid",
        )?;
        create_pool(machine)?;
        run(
            machine,
            "head -c 32 /dev/urandom >/var/key && cp /var/key /var/tank/key && zfs create -o \
             encryption=on -o keyformat=raw -o keylocation=file:///var/key tank/secret && echo \
             kept >/var/tank/secret/file",
        )?;
        run(
            machine,
            "zfs unmount -a && zpool sync && zpool export -F tank && rm /etc/hostid \
             /run/machined-extensions/zfs-scan.json && systemctl restart machined-storage",
        )?;
        until_succeeds(machine, "grep kept /var/tank/secret/file")?;
        until_succeeds(
            machine,
            "journalctl -u machined-storage | grep 'from host ID 00c0ffee'",
        )?;
        run(
            machine,
            "test $(hostid) != 00c0ffee && test $(base64 /etc/hostid) = $(base64 /var/lib/zfs/hostid)",
        )?;

        eprintln!("resetting the machine");
        machine.vm.forget_console();
        machine.machinectl(&["reset", "--wipe", "state", "--quick", "--force", "--yes"])?;
        machine.vm.console("reset: done", 600)?;
        machine.vm.console("machined: maintenance", 600)?;
        machine.name_extensions("zfs")?;
        machine.until_activated("zfs")?;
        until_succeeds(machine, "grep kept /var/tank/file")?;

        // The reset has erased the key, so the encrypted dataset stays blocked until the key returns.
        machine.until_machinectl_prints(&["status"], "/var/tank/secret")?;
        until_succeeds(machine, "ls /var/tank/secret 2>&1 | grep 'not connected'")?;
        run(machine, "cp /var/tank/key /var/key")?;
        until_succeeds(machine, "grep kept /var/tank/secret/file")?;

        // Another host takes the pool, and does not export it.
        run(
            machine,
            "systemctl stop machined-storage && zpool export tank && zgenhostid -f 0badcafe && \
             zpool import -N tank && zpool sync && zpool export -F tank && rm /etc/hostid && \
             systemctl restart machined-storage",
        )?;
        machine.until_machinectl_prints(&["status"], "0badcafe")?;
        run(machine, "! ls /var/tank")?;
        apply_zfs_settings(machine, "ignoredPools: [tank]")?;
        until_succeeds(machine, "ls /var/tank && ! zpool list tank")?;
        apply_zfs_settings(
            machine,
            "pools: [{name: tank, forceImportFrom: '0badcafe'}, {name: absent, mountPaths: [/var/absent]}]",
        )?;
        // After a reset, only the config names a pool whose disk is absent.
        until_succeeds(machine, "ls /var/absent 2>&1 | grep 'not connected'")?;
        until_succeeds(machine, "grep kept /var/tank/file")
    })
}

#[test]
fn pod_waits_after_a_boot_without_the_disk_of_its_pool() -> anyhow::Result<()> {
    let test_dir = TestDir::new("zfs-detached")?;
    let disk = NvmeDisk::new(test_dir.path(), "data");
    let machine = TestMachine::enrol_with_bays(&test_dir, "zfs", &disk)?;
    let mut bays = DiskBays::open(&test_dir, &machine.spec)?;
    with_zfs(test_dir, machine, |machine| {
        // The config does not list the pool, so the next boot depends on the machine's record.
        create_pool(machine)?;
        until_succeeds(machine, "grep /var/tank /var/lib/machined/zfs.json")?;
        // A pool that loses its disk while it is imported would delay the shutdown.
        run(
            machine,
            "systemctl stop machined-storage && zpool export tank",
        )?;
        bays.remove(&disk)?;

        eprintln!("booting without the pool's disk");
        machine.machinectl(&["reboot"])?;
        machine.until_activated("zfs")?;
        until_succeeds(machine, "systemctl is-active containerd")?;
        run(
            machine,
            &format!("! test -e {DATA_DISK} && ls /var/tank 2>&1 | grep 'not connected'"),
        )?;
        run(
            machine,
            "test $(systemctl show -P ActiveEnterTimestampMonotonic machined-storage) -le \
             $(systemctl show -P ExecMainStartTimestampMonotonic containerd)",
        )?;
        machine.until_machinectl_prints(&["status"], "volume-missing")?;

        eprintln!("starting the control plane without the pool");
        machine.machinectl(&["bootstrap"])?;
        let deadline = qemu_tests::Deadline::new(1200, "the node to be Ready");
        let kubeconfig = loop {
            match ready_kubeconfig(&machine.home, &machine.vm, &machine.node) {
                Ok(path) => break path,
                Err(error) => deadline.left().with_context(|| format!("{error:#}"))?,
            };
            std::thread::sleep(std::time::Duration::from_secs(15));
        };
        let until = |command: &str, expected: &str| {
            eprintln!("waiting for kubectl {command} to print {expected:?}");
            let words: Vec<_> = command.split(' ').collect();
            until_kubectl_prints(&kubeconfig, &words, expected, 600)
        };
        let taint = "get node cp1 -o jsonpath={.kind}<{.spec.taints[*].key}>";
        until(taint, "machined/extension-missing")?;
        until("get serviceaccounts", "default")?;
        apply(&machine.home, &kubeconfig, "pods.yaml", PODS)?;
        until("get pod bystander", "Running")?;
        until("describe pod database", "not connected")?;
        until("get pod database -o jsonpath={.status.phase}", "Pending")?;

        bays.insert(1, &disk)?;
        until_succeeds(machine, "grep kept /var/tank/file")?;
        until("exec database -- cat /data/file", "kept")?;
        until(taint, "Node<>")?;
        let query = "jsonpath={.items[*].status.containerStatuses[*].restartCount}";
        let restarts = kubectl(&kubeconfig, &["get", "pods", "-o", query], 120)?;
        ensure!(
            restarts.trim() == "0 0",
            "the pods have restarted: {restarts}"
        );

        // kubelet resumes even if the monitor never ends the pause.
        let is_paused = "grep stopped /proc/$(systemctl show -P MainPID kubelet)/status";
        run(
            machine,
            &format!("systemctl start machined-kubelet-pause && sleep 2 && {is_paused}"),
        )?;
        until_succeeds(machine, &format!("! {is_paused}"))
    })
}
