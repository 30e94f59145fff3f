//! Tests one arm64 server from its install to a Ready node. Kubernetes is bootstrapped last, because
//! a control plane needs the instruction clock, which slows down every boot.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::disk_rig::{SERVING, node};
use qemu_tests::{
    Image, Machine, Server, Spec, TestDir, UPGRADE_TIMEOUT, apply, built_file, empty_disk,
    ensure_pod_resolves_names, kubectl, lone_control_plane, machinectl, machinectl_fails, put,
    ready_kubeconfig, release, until_kubectl_prints, wait_until_settled,
};
use serde_json::Value;

use crate::{Checks, arm64_image, ensure_contains};

/// The timeout of one boot through the firmware, in seconds.
const BOOT_TIMEOUT: u64 = 900;

const DATA_DISK: &str = "/dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_data";

/// The names of the machine's extensions, as its console lists them.
const EXTENSIONS: &str = "gvisor, lvm, multipath";

const SANDBOXED_POD: &str = "
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: gvisor}
handler: runsc
---
apiVersion: v1
kind: Pod
metadata: {name: sandboxed}
spec:
  runtimeClassName: gvisor
  restartPolicy: Never
  containers:
    - name: main
      image: localhost/machined/embedded:1
      command: [/usr/bin/dmesg]
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]
  volumes: [{name: usr, hostPath: {path: /usr}}]
";

#[test]
fn installed_server_upgrades_rolls_back_and_becomes_a_ready_node() -> anyhow::Result<()> {
    let (image, test_dir) = (arm64_image()?, TestDir::new("arm64-server")?);
    // Find all inputs before the first boot.
    let unbootable = built_file("ARM64_RELEASES", "no-usr.release")?;
    let next = built_file("ARM64_EXTENSIONS", "next/0.0.1.release")?;
    let x86_release = release("0.0.1")?;
    let x86_extension = built_file("MACHINED_EXTENSIONS", "current/lvm.extension")?;

    let mut server = InstalledServer::install(&image, &test_dir)?;
    let mut checks = Checks::default();
    checks.record("the extensions activate", server.ensure_extensions_work());
    checks.record("LVM creates a volume", server.create_volume());
    checks.record(
        "an x86-64 release is refused",
        server.ensure_refused(&["upgrade", &x86_release]),
    );
    checks.record(
        "an x86-64 extension is refused",
        server.ensure_refused(&["extension", "push", &x86_extension]),
    );
    checks.record(
        "an unbootable release is rolled back",
        server.ensure_rolled_back(&unbootable),
    );
    checks.record("an upgrade passes its health checks", server.upgrade(&next));
    checks.record(
        "the extensions survive the upgrade",
        server.ensure_extensions_work(),
    );
    checks.record(
        "the volume survives the upgrade",
        server.ensure_volume_has_its_data(),
    );
    checks.record(
        "the node becomes Ready, with working DNS and gVisor",
        server.bootstrap(&image, &test_dir),
    );
    checks.finish()?;
    test_dir.done();
    Ok(())
}

/// A control plane that has been installed on an NVMe disk, and has a second disk for LVM.
struct InstalledServer<'a> {
    home: &'a Path,
    spec: Spec,
    machine: Machine,
}

impl<'a> InstalledServer<'a> {
    /// Boots the unmodified installer image, and installs with the enrolment code from the serial port.
    fn install(image: &Image, test_dir: &'a TestDir) -> anyhow::Result<Self> {
        let home = test_dir.path();
        let files = built_file("ARM64_EXTENSIONS", "current")?;
        let (demo, spec) = lone_control_plane(home)?;
        let config = demo.join("cp1.yaml");
        let section = format!("\nmachine:\n  extensions: [{EXTENSIONS}]\n");
        let text = std::fs::read_to_string(&config)?;
        put(&config, &text.replacen("\nmachine:\n", &section, 1))?;
        let data = home.join("data.qcow2");
        empty_disk(&home.join("cp1.qcow2"))?;
        empty_disk(&data)?;
        let spec = Spec {
            server: Some(Server {
                usb_stick: Some(image.folder().join("media/medium.iso")),
                data: Some(data),
                ..Server::default()
            }),
            credentials: Vec::new(),
            restarts: true,
            ..spec
        };
        let server = Self {
            home,
            machine: Machine::boot(image, test_dir, &spec)?,
            spec,
        };
        let code = server.machine.enrolment_code(BOOT_TIMEOUT)?;
        let config = config.display().to_string();
        let install = ["install", "-f", &config, "--code", &code];
        let options = ["--disk=serial=disk", "--extension", &files, "--timeout=10h"];
        server.machinectl(&[&install[..], &options].concat())?;
        server.machine.console(SERVING, BOOT_TIMEOUT)?;
        Ok(server)
    }

    fn machinectl(&self, args: &[&str]) -> anyhow::Result<String> {
        let node = node(&self.machine);
        machinectl(self.home, &[args, &["-n", &node]].concat(), UPGRADE_TIMEOUT)
    }

    /// Runs a machinectl command that must fail, and returns its stdout and stderr.
    fn failure_output(&self, args: &[&str]) -> anyhow::Result<String> {
        let node = node(&self.machine);
        let args = [args, &["-n", &node]].concat();
        let output = machinectl_fails(self.home, &args, UPGRADE_TIMEOUT)?;
        Ok(output.stdout + &output.stderr)
    }

    /// Checks that this boot has activated all extensions, and that their services and checks work.
    fn ensure_extensions_work(&self) -> anyhow::Result<()> {
        let activated = format!("machined: activated the extensions {EXTENSIONS}");
        self.machine.console(&activated, 300)?;
        let listed = self.machinectl(&["extension", "list", "-o", "json"])?;
        let listed: Value = serde_json::from_str(&listed)?;
        let builds = listed[0]["result"]["extensions"].as_array();
        for name in EXTENSIONS.split(", ") {
            let is_active = |build: &Value| build["name"] == name && build["state"] == "active";
            ensure!(
                builds.is_some_and(|builds| builds.iter().any(is_active)),
                "{listed}"
            );
        }
        let status = self.machinectl(&["status"])?;
        for condition in ["extension-failed", "extension-refused"] {
            ensure!(!status.contains(condition), "{status}");
        }
        Ok(())
    }

    fn create_volume(&mut self) -> anyhow::Result<()> {
        let create = format!(
            "vgcreate data {DATA_DISK} && lvcreate -L 16M -n volume data && printf written >/dev/data/volume && sync"
        );
        self.machine.sh(&create, 300).map(drop)
    }

    fn ensure_volume_has_its_data(&mut self) -> anyhow::Result<()> {
        let data = self.machine.sh("head -c 7 /dev/data/volume; echo", 120)?;
        ensure_contains(&data, "written")
    }

    /// Checks that a command refuses an x86-64 file, and names both architectures.
    fn ensure_refused(&self, args: &[&str]) -> anyhow::Result<()> {
        let expected = "is built for CPU architecture x86-64, but this machine is arm64";
        ensure_contains(&self.failure_output(args)?, expected)
    }

    fn ensure_rolled_back(&self, release: &str) -> anyhow::Result<()> {
        let output = self.failure_output(&["upgrade", release, "--timeout=10h"])?;
        ensure_contains(
            &output,
            "rolled back to version 0.0.0: the new version failed to boot",
        )
    }

    fn upgrade(&mut self, release: &str) -> anyhow::Result<()> {
        self.machine.forget_console();
        let output = self.machinectl(&["upgrade", release, "--timeout=10h"])?;
        ensure_contains(&output, "healthy on version 0.0.1")?;
        let kept = "version 0.0.1 passed its health checks and is kept";
        self.machine.console(kept, 60).map(drop)
    }

    /// Boots the machine again, with the instruction clock and without the installer, and bootstraps
    /// Kubernetes.
    fn bootstrap(self, image: &Image, test_dir: &TestDir) -> anyhow::Result<()> {
        let Self {
            home,
            mut spec,
            machine,
            ..
        } = self;
        machine.cut_power();
        let server = spec.server.get_or_insert_default();
        (server.instruction_clock, server.usb_stick) = (true, None);
        let machine = Machine::boot(image, test_dir, &spec)?;
        machine.console(SERVING, BOOT_TIMEOUT)?;
        let node = node(&machine);
        machinectl(home, &["bootstrap", "-n", &node], 120)?;
        wait_until_settled(home, &node)?;
        let kubeconfig = ready_kubeconfig(home, &machine, &node)?;
        ensure_pod_resolves_names(home, &kubeconfig)?;
        let architecture = "-o=jsonpath={.status.nodeInfo.architecture}";
        let reported = kubectl(&kubeconfig, &["get", "node/cp1", architecture], 120)?;
        ensure_contains(&reported, "arm64")?;
        apply(home, &kubeconfig, "sandboxed.yaml", SANDBOXED_POD)?;
        until_kubectl_prints(&kubeconfig, &["logs", "sandboxed"], "Starting gVisor", 600).map(drop)
    }
}
