//! Tests system extensions on a machine that boots through its firmware. `extensions.sh` builds the files.

#[path = "long_extensions/zfs_pools.rs"]
mod zfs_pools;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use qemu_tests::{
    Deadline, Image, Machine, NvmeDisk, Server, Spec, TestDir, UPGRADE_TIMEOUT, apply, empty_disk,
    lone_control_plane, machinectl, machinectl_fails, put, ready_kubeconfig, until_kubectl_prints,
    wait_until_settled,
};

const DATA_DISK: &str = "/dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_data";

const PODS: &str = "
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: gvisor}
handler: runsc
---
apiVersion: v1
kind: Pod
metadata: {name: gpu}
spec:
  nodeSelector: {extensions.machined/lvm: LVM_VERSION}
  containers:
    - name: main
      image: localhost/machined/embedded:1
      securityContext: {privileged: true}
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]
  volumes: [{name: usr, hostPath: {path: /usr}}]
---
apiVersion: v1
kind: Pod
metadata: {name: sandboxed}
spec:
  runtimeClassName: gvisor
  containers:
    - name: main
      image: localhost/machined/embedded:1
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]
  volumes: [{name: usr, hostPath: {path: /usr}}]
";

/// Returns a path below the output directory of `extensions.sh`.
fn built(path: &str) -> anyhow::Result<String> {
    let folder = std::env::var("MACHINED_EXTENSIONS")
        .context("MACHINED_EXTENSIONS is not set: run `just e2e extensions`")?;
    Ok(format!("{folder}/{path}"))
}

/// A control plane with a virtio GPU and a second disk.
struct TestMachine {
    vm: Machine,
    node: String,
    home: PathBuf,
    config: String,
    spec: Spec,
}

impl TestMachine {
    /// Boots the machine, with Secure Boot if the image is signed, and enrols it with these extensions.
    fn enrol(test_dir: &TestDir, extensions: &str, runs_pods: bool) -> anyhow::Result<Self> {
        let data = test_dir.path().join("data.qcow2");
        empty_disk(&data)?;
        let server = Server {
            gpu: true,
            instruction_clock: runs_pods,
            data: Some(data),
            ..Server::default()
        };
        Self::enrol_server(test_dir, extensions, server)
    }

    /// Enrols a machine that can run pods, and has `data` as an empty disk in hot-swap bay 1.
    fn enrol_with_bays(
        test_dir: &TestDir,
        extensions: &str,
        data: &NvmeDisk,
    ) -> anyhow::Result<Self> {
        let system = NvmeDisk::new(test_dir.path(), "first");
        Image::from_env()?.disk(&system.file)?;
        empty_disk(&data.file)?;
        let server = Server {
            instruction_clock: true,
            bays: Some([Some(system), Some(data.clone())]),
            ..Server::default()
        };
        Self::enrol_server(test_dir, extensions, server)
    }

    fn enrol_server(test_dir: &TestDir, extensions: &str, server: Server) -> anyhow::Result<Self> {
        let home = test_dir.path().to_owned();
        let server = Server {
            without_tpm: true,
            secure_boot_certificate: std::env::var_os("SECUREBOOT_CERTIFICATE").map(PathBuf::from),
            ..server
        };
        let (demo, spec) = lone_control_plane(&home)?;
        let spec = Spec {
            server: Some(server),
            restarts: true,
            ..spec
        };
        let vm = Machine::boot(&Image::from_env()?, test_dir, &spec)?;
        vm.console("machined: maintenance", 600)?;
        let (node, config) = (
            format!("cp1={}", vm.api),
            std::fs::read_to_string(demo.join("cp1.yaml"))?,
        );
        let machine = Self {
            vm,
            node,
            home,
            config,
            spec,
        };
        machine.name_extensions(extensions)?;
        Ok(machine)
    }

    fn machinectl(&self, args: &[&str]) -> anyhow::Result<String> {
        machinectl(
            &self.home,
            &[args, &["-n", &self.node]].concat(),
            UPGRADE_TIMEOUT,
        )
    }

    fn name_extensions(&self, names: &str) -> anyhow::Result<()> {
        let path = self.home.join("demo/cp1.yaml");
        put(
            &path,
            &self.config.replacen(
                "\nmachine:\n",
                &format!("\nmachine:\n  extensions: [{names}]\n"),
                1,
            ),
        )?;
        self.machinectl(&[
            "apply-config",
            "-f",
            &path.display().to_string(),
            "--extension",
            &built("current")?,
        ])
        .map(drop)
    }

    /// Waits until the output of a machinectl command has `expected`, and returns the output.
    fn until_machinectl_prints(&self, args: &[&str], expected: &str) -> anyhow::Result<String> {
        let deadline = Deadline::new(900, format!("{args:?} to print {expected:?}"));
        loop {
            match self.machinectl(args) {
                Ok(output) if output.contains(expected) => return Ok(output),
                last => deadline.left().with_context(|| format!("{last:?}"))?,
            };
            std::thread::sleep(Duration::from_secs(10));
        }
    }

    /// Waits until this boot has activated these extensions, and forgets the console's earlier lines.
    fn until_activated(&mut self, names: &str) -> anyhow::Result<()> {
        self.vm
            .console(&format!("machined: activated the extensions {names}"), 600)?;
        self.vm.forget_console();
        Ok(())
    }

    fn until_pools_are_imported(&mut self) -> anyhow::Result<()> {
        self.until_activated("zfs")?;
        let wait = "until grep -qs 'hasAllPools.:true' /run/machined-extensions/storage.json; do sleep 2; done";
        self.vm.sh(wait, 300).map(drop)
    }

    fn ensure_prints(&mut self, command: &str, expected: &str) -> anyhow::Result<()> {
        let output = self.vm.sh(&format!("({command}) 2>&1"), 300)?;
        ensure!(output.contains(expected), "{command}: {output}");
        Ok(())
    }

    /// Checks that the last shutdown unmounted the state partition, although it holds the merged images.
    fn ensure_state_was_clean(&mut self) -> anyhow::Result<()> {
        self.ensure_prints(
            "echo found $(journalctl -b | grep -c -e 'recovering journal' -e 'recovery complete') \
             times",
            "found 0 times",
        )
    }

    fn create_volume(&mut self) -> anyhow::Result<()> {
        let create = format!(
            "vgcreate data {DATA_DISK} && lvcreate -L 16M -n volume data && printf written >/dev/data/volume && sync && echo created-$?"
        );
        self.ensure_prints(&create, "created-0")
    }

    fn ensure_workloads_run(&mut self, kubeconfig: &Path) -> anyhow::Result<()> {
        self.ensure_prints("head -c 7 /dev/data/volume; echo", "written")?;
        let status = self.machinectl(&["status"])?;
        ensure!(!status.contains("extension-"), "{status}");
        let exec = |pod, script| ["exec", pod, "--", "sh", "-c", script];
        until_kubectl_prints(
            kubeconfig,
            &exec(
                "gpu",
                "exec 3<>/dev/dri/renderD128 && test -c /dev/fd/3 && echo opened",
            ),
            "opened",
            600,
        )?;
        until_kubectl_prints(
            kubeconfig,
            &exec("sandboxed", "dmesg"),
            "Starting gVisor",
            600,
        )
        .map(drop)
    }
}

#[test]
fn gpu_lvm_and_gvisor_survive_an_upgrade() -> anyhow::Result<()> {
    const NAMES: &str = "gvisor, lvm, virtual-gpu";
    let test_dir = TestDir::new("extensions")?;
    let mut machine = TestMachine::enrol(&test_dir, NAMES, true)?;
    machine.until_activated(NAMES)?;
    machine.create_volume()?;
    machine.machinectl(&["bootstrap"])?;
    wait_until_settled(test_dir.path(), &machine.node)?;
    let kubeconfig = ready_kubeconfig(test_dir.path(), &machine.vm, &machine.node)?;
    let listed: serde_json::Value =
        serde_json::from_str(&machine.machinectl(&["extension", "list", "-o", "json"])?)?;
    let lvm = &listed[0]["result"]["extensions"][1];
    ensure!(lvm["name"] == "lvm" && lvm["state"] == "active", "{listed}");
    apply(
        test_dir.path(),
        &kubeconfig,
        "pods.yaml",
        &PODS.replace("LVM_VERSION", &lvm["version"].to_string()),
    )?;
    machine.ensure_workloads_run(&kubeconfig)?;

    let upgrade = [
        "upgrade",
        &built("alone/0.0.1.release")?,
        "--force",
        "-n",
        &machine.node,
    ];
    let refused = machinectl_fails(test_dir.path(), &upgrade, 300)?;
    ensure!(
        refused.code == 3
            && refused
                .stderr
                .contains(&format!("no file of the extension {NAMES}")),
        "{}",
        refused.stderr
    );
    machine.machinectl(&["upgrade", &built("next/0.0.1.release")?])?;
    machine.until_activated(NAMES)?;
    machine.ensure_workloads_run(&kubeconfig)?;
    machine.ensure_state_was_clean()?;
    eprintln!("{}", machine.machinectl(&["extension", "list"])?);
    machine.vm.cut_power();
    test_dir.done();
    Ok(())
}

#[test]
fn lvm_volume_is_active_after_two_reboots_an_upgrade_and_a_rollback() -> anyhow::Result<()> {
    let test_dir = TestDir::new("extension-lvm")?;
    let mut machine = TestMachine::enrol(&test_dir, "lvm", false)?;
    machine.until_activated("lvm")?;
    machine.create_volume()?;
    let release = built("next/0.0.1.release")?;
    for command in [
        &["reboot"][..],
        &["reboot"],
        &["upgrade", &release],
        &["rollback"],
    ] {
        machine.machinectl(command)?;
        machine.until_activated("lvm")?;
        machine.ensure_prints("head -c 7 /dev/data/volume; echo", "written")?;
        machine.ensure_state_was_clean()?;
    }
    machine.vm.cut_power();
    test_dir.done();
    Ok(())
}

#[test]
fn extension_that_crashes_the_kernel_is_rolled_back() -> anyhow::Result<()> {
    let test_dir = TestDir::new("extension-crash")?;
    let mut machine = TestMachine::enrol(&test_dir, "", false)?;
    machine.name_extensions("virtual-gpu")?;
    machine.until_machinectl_prints(&["status"], "machinectl reboot will add virtual-gpu")?;
    machine.machinectl(&["reboot"])?;
    machine.vm.console(
        "the new set of extensions passed its health checks and is kept",
        900,
    )?;
    machine.until_activated("virtual-gpu")?;

    machine.name_extensions("crash, virtual-gpu")?;
    machine.machinectl(&["reboot"])?;
    machine.vm.console("Kernel panic", 600)?;
    machine.until_activated("virtual-gpu")?;
    let listed = machine.until_machinectl_prints(&["extension", "list"], "rolled-back")?;
    ensure!(
        listed.contains("the changed extensions failed") && listed.contains("crashed"),
        "{listed}"
    );
    machine.ensure_prints("ls /dev/dri", "renderD128")?;
    let status = machine.until_machinectl_prints(&["status"], "extension-refused")?;
    ensure!(!status.contains("reboot will add"), "{status}");
    machine.vm.cut_power();
    test_dir.done();
    Ok(())
}

#[test]
fn zfs_pool_survives_an_upgrade_and_a_rollback() -> anyhow::Result<()> {
    let test_dir = TestDir::new("extension-zfs")?;
    let mut machine = TestMachine::enrol(&test_dir, "zfs", false)?;
    machine.until_pools_are_imported()?;
    machine.ensure_prints(
        &format!(
            "zpool create -m /var/tank tank {DATA_DISK} && echo first >/var/tank/file && echo \
             created-$?"
        ),
        "created-0",
    )?;
    machine.machinectl(&["upgrade", &built("next/0.0.1.release")?])?;
    machine.until_pools_are_imported()?;
    machine.ensure_prints(
        "echo second >>/var/tank/file; echo $(findmnt -no FSTYPE /var/tank; cat /var/tank/file)",
        "zfs first second",
    )?;
    machine.machinectl(&["rollback"])?;
    machine.until_pools_are_imported()?;
    let check = ". /etc/os-release; echo $IMAGE_VERSION $(findmnt -no FSTYPE /var/tank; cat /var/tank/file; zpool status -x)";
    machine.ensure_prints(check, "0.0.0 zfs first second all pools are healthy")?;
    machine.ensure_state_was_clean()?;
    machine.vm.cut_power();
    test_dir.done();
    Ok(())
}

#[test]
fn drivers_of_absent_gpus_load_as_far_as_the_missing_device() -> anyhow::Result<()> {
    const NAMES: &str = "amd-gpu, intel-gpu, multipath, nvidia";
    let test_dir = TestDir::new("extension-drivers")?;
    let mut machine = TestMachine::enrol(&test_dir, NAMES, false)?;
    machine.until_activated(NAMES)?;
    machine.ensure_prints(
        "echo $(ls -d /sys/module/amdgpu /sys/module/i915 /sys/module/xe | wc -l) $(systemctl \
         is-active multipathd)",
        "3 \
        active",
    )?;
    machine.ensure_prints("modinfo -F signer nvidia", "owner")?;
    let status = machine.until_machinectl_prints(&["status"], "extension-failed")?;
    ensure!(
        status.contains("No such device") && status.matches("extension-failed").count() == 1,
        "{status}"
    );
    machine.vm.cut_power();
    test_dir.done();
    Ok(())
}
