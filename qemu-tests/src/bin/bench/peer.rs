//! The baseline for the time to a Ready node: stock kubeadm in the same image, with the agent
//! masked.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};
use qemu_tests::{Machine, Spec, TestDir, put, run};

use crate::guest::{WITHOUT_AGENT, node_ready, unit};
use crate::settings::Settings;
use crate::vitals;

const UNIT: &str = "[Unit]\nDescription=Bench peer\nAfter=basic.target systemd-networkd.service\n\
    [Service]\nType=oneshot\nKillMode=process\nExecStartPre=/usr/bin/mkdir -p /run/bench\n\
    ExecStartPre=/usr/bin/mount -t erofs -o ro /dev/disk/by-id/virtio-extra /run/bench\n\
    ExecStart=/usr/bin/sh /run/bench/SCRIPT\n";

/// The results of one round.
pub struct Round {
    /// Seconds of guest time from the start of `kubeadm init` to a Ready node.
    pub ready: f64,
    /// Seconds of guest time that `kubeadm init` took.
    pub ended: f64,
    /// Memory in use once all pods are running, in MiB.
    pub memory: f64,
}

/// A machine disk whose containerd store already holds the control plane's container images.
pub struct Peer {
    shop: TestDir,
    tools: PathBuf,
}

impl Peer {
    /// Builds container images from the node image's binaries and imports them in a guest, so that
    /// each round starts with the images already pulled.
    pub fn prepare(settings: &Settings) -> anyhow::Result<Self> {
        let shop = TestDir::new("bench-peer")?;
        let tools = shop.path().join("tools.erofs");
        eprintln!("bench: building the disk for kubeadm");
        let output = run(
            &settings.scripts.join("peer/disk.sh"),
            &[
                &settings.image_folder()?.display().to_string(),
                &settings.kubernetes.display().to_string(),
                &tools.display().to_string(),
            ],
            &[],
            120,
        )?;
        ensure!(
            output.code == 0,
            "cannot build the disk for kubeadm: {}",
            output.stderr
        );
        let peer = Self { shop, tools };
        let mut machine = peer.boot(settings, "store", "import.sh")?;
        machine.console("bench: imported", 400)?;
        machine.wait_for_exit(60)?;
        Ok(peer)
    }

    /// Runs `kubeadm init`.
    pub fn round(&self, settings: &Settings, round: usize) -> anyhow::Result<Round> {
        let name = format!("round-{round}");
        let disk = self.shop.path().join(format!("{name}.qcow2"));
        let output = Command::new("qemu-img")
            .args([
                "create",
                "-q",
                "-f",
                "qcow2",
                "-F",
                "qcow2",
                "-b",
                "store.qcow2",
            ])
            .arg(&disk)
            .status()
            .context("start qemu-img")?;
        ensure!(
            output.success(),
            "qemu-img create {} failed",
            disk.display()
        );
        let machine = self.boot(settings, &name, "init.sh")?;
        machine.console("bench: kubeadm starts", 120)?;
        let log = self.shop.path().join(format!("{name}.serial.log"));
        let start = vitals::uptime(&log)?;
        let line = machine.console("bench: admin.conf ", 300)?;
        let kubeconfig = self.kubeconfig(&line)?;
        node_ready(&machine, &kubeconfig, &log)?;
        let ready = vitals::uptime(&log)? - start;
        eprintln!("bench: kubeadm: node Ready after {ready:.1} s");
        let end_line = machine.console("bench: kubeadm ended after ", 600)?;
        let ended = end_line.split("ended after ").nth(1);
        let ended = ended.and_then(|rest| rest.split_whitespace().next()?.parse::<f64>().ok());
        let ended =
            ended.with_context(|| format!("the console line {end_line:?} has no duration"))?;
        eprintln!("bench: kubeadm: init finished after {ended:.1} s");
        let memory = vitals::memory_in_use(&machine, &kubeconfig, &log)?;
        machine.cut_power();
        Ok(Round {
            ready,
            ended,
            memory,
        })
    }

    /// Removes the working files after all rounds have succeeded.
    pub fn done(self) {
        self.shop.done();
    }

    fn boot(&self, settings: &Settings, name: &str, script: &str) -> anyhow::Result<Machine> {
        let peer = unit("bench-peer.service", &UNIT.replace("SCRIPT", script));
        let spec = Spec {
            name: name.to_owned(),
            credentials: vec![peer.credential],
            append: format!("{WITHOUT_AGENT} {}", peer.append),
            extra_disk: Some(self.tools.clone()),
            ..Spec::default()
        };
        Machine::boot(&settings.image()?, &self.shop, &vitals::with_probe(spec))
    }

    fn kubeconfig(&self, line: &str) -> anyhow::Result<PathBuf> {
        let word = line.split_whitespace().last().unwrap_or_default();
        let bytes = data_encoding::BASE64.decode(word.as_bytes());
        let bytes = bytes.context("the guest's admin.conf is not base64")?;
        let path = self.shop.path().join("admin.conf");
        put(&path, &String::from_utf8(bytes)?)?;
        Ok(path)
    }
}
