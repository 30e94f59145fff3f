//! A machine as a rack has it: its firmware finds a boot loader on an NVMe disk, and nothing in it is virtio.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

/// The firmware, from Debian's `ovmf`.
const FIRMWARE: &str = "/usr/share/OVMF/OVMF_CODE_4M.fd";
const VARIABLES: &str = "/usr/share/OVMF/OVMF_VARS_4M.fd";
/// The one that judges signatures.
const STRICT: &str = "/usr/share/OVMF/OVMF_CODE_4M.secboot.fd";

/// Whose keys the firmware is told they are.
const OWNER: &str = "a0baa8a3-041d-48a8-bc87-c36d121b5e3d";

/// Such a machine, if it is one.
#[derive(Debug, Clone, Default)]
pub struct Server {
    /// A disk or a medium (`*.iso`) that is plugged in by USB, and that the firmware boots where its own disk starts nothing.
    pub stick: Option<PathBuf>,
    /// Whether an emulated server's clock counts instructions (`-icount`), as on machines without firmware. The server boots more
    /// slowly, but timeouts inside it do not expire on a busy host.
    pub own_time: bool,
    /// Whether the server has no TPM. By default it has a software TPM.
    pub without_tpm: bool,
    /// A second NVMe disk, whose serial number is `data`.
    pub data: Option<PathBuf>,
    /// Whether its firmware asks the network what to start, where its own disk starts nothing: it is told the URL of `registry`.
    pub net: bool,
    /// Whether its disk has no sectors but those of 4096 bytes.
    pub large_sectors: bool,
    /// Whether disk and network card are virtio after all, as Proxmox and libvirt give them.
    pub virtio: bool,
    /// Its firmware starts only what is signed by a key of this certificate's.
    pub known: Option<PathBuf>,
}

impl Server {
    /// Processor's board and firmware. What the firmware remembers is kept in a file beside the machine's disk.
    pub(crate) fn firmware(&self, disk: &Path) -> anyhow::Result<Vec<String>> {
        let variables = disk.with_extension("vars");
        if !variables.exists() {
            std::fs::copy(VARIABLES, &variables).context("is Debian's ovmf installed?")?;
            if let Some(known) = &self.known {
                enrol(known, &variables)?;
            }
        }
        let flash = |unit: u8, rest: String| {
            let drive = format!("if=pflash,format=raw,unit={unit},{rest}");
            ["-drive".to_owned(), drive]
        };
        let (board, firmware) = match self.known {
            Some(_) => ("q35,smm=on", STRICT),
            None => ("q35", FIRMWARE),
        };
        let mut words = vec!["-M".to_owned(), board.to_owned()];
        if self.known.is_some() {
            // Only the firmware itself writes to what it remembers.
            let guard = ["-global", "driver=cfi.pflash01,property=secure,value=on"];
            words.extend(guard.map(str::to_owned));
        }
        words.extend(flash(0, format!("readonly=on,file={firmware}")));
        words.extend(flash(1, format!("file={}", variables.display())));
        Ok(words)
    }

    /// Its devices; the network is `net`, the disk `disk`.
    pub(crate) fn devices(&self) -> Vec<String> {
        let disk = "nvme,drive=disk,serial=disk,bootindex=1";
        let large = format!("{disk},logical_block_size=4096,physical_block_size=4096");
        let disk = if self.large_sectors { &large } else { disk };
        let devices: &[&str] = match (self.virtio, self.net) {
            (true, _) => &[
                "virtio-scsi-pci",
                "scsi-hd,drive=disk,bootindex=1",
                "virtio-net-pci,netdev=net",
            ],
            (false, true) => &[disk, "e1000e,netdev=net,bootindex=2"],
            (false, false) => &[disk, "e1000e,netdev=net"],
        };
        let words = devices.iter().flat_map(|device| ["-device", device]);
        let mut words: Vec<String> = words.map(str::to_owned).collect();
        if let Some(stick) = &self.stick {
            // A medium is no disk of QEMU's own kind, and nobody writes to it.
            let plain = if stick.extension().is_some_and(|kind| kind == "iso") {
                ",format=raw,snapshot=on"
            } else {
                ""
            };
            let drive = format!("if=none,id=stick,file={}{plain}", stick.display());
            let device = "usb-storage,drive=stick,bootindex=2";
            let usb = ["-device", "qemu-xhci", "-drive", &drive, "-device", device];
            words.extend(usb.map(str::to_owned));
        }
        if let Some(data) = &self.data {
            let drive = format!("if=none,id=data,file={}", data.display());
            let disk = ["-drive", &drive, "-device", "nvme,drive=data,serial=data"];
            words.extend(disk.map(str::to_owned));
        }
        words
    }
}

/// Has the firmware believe this certificate alone.
fn enrol(known: &Path, variables: &Path) -> anyhow::Result<()> {
    let mut command = Command::new("virt-fw-vars");
    command.args(["--loglevel", "warning", "--secure-boot"]);
    for place in ["--set-pk", "--add-kek", "--add-db"] {
        command.args([place, OWNER]).arg(known);
    }
    let made = command.arg("--inplace").arg(variables).status();
    let made = made.context("is virt-fw-vars there? `.ci/tool virt-firmware` brings it")?;
    ensure!(made.success(), "virt-fw-vars: {made}");
    Ok(())
}

/// A new disk.
pub fn empty_disk(path: &Path) -> anyhow::Result<()> {
    let made = Command::new("qemu-img")
        .args(["create", "-q", "-f", "qcow2"])
        .arg(path)
        .arg("12G")
        .status()?;
    ensure!(made.success(), "qemu-img create {} failed", path.display());
    Ok(())
}
