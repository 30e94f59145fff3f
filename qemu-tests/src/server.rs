//! Emulates a physical server: UEFI firmware, a boot loader on an NVMe disk, and by default no
//! virtio devices.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::architecture::{Architecture, arm64_machine};
use crate::bays::{self, NvmeDisk};

/// The firmware, from Debian's `ovmf`.
const FIRMWARE: &str = "/usr/share/OVMF/OVMF_CODE_4M.fd";
const VARIABLES: &str = "/usr/share/OVMF/OVMF_VARS_4M.fd";
/// The firmware build that enforces Secure Boot.
const SECURE_BOOT_FIRMWARE: &str = "/usr/share/OVMF/OVMF_CODE_4M.secboot.fd";

/// The initial variables of the arm64 firmware.
const ARM64_VARIABLES: &str = "/usr/share/AAVMF/AAVMF_VARS.fd";

/// The owner GUID of the keys that are enrolled in the firmware.
const KEY_OWNER: &str = "a0baa8a3-041d-48a8-bc87-c36d121b5e3d";

/// The hardware options of a machine that boots through UEFI firmware.
#[derive(Debug, Clone, Default)]
pub struct Server {
    /// A disk image or installer image (`*.iso`) attached by USB. The firmware boots it if the
    /// system disk is not bootable.
    pub usb_stick: Option<PathBuf>,
    /// Whether an emulated server's clock counts instructions (`-icount`), as on machines without firmware. The server boots more
    /// slowly, but timeouts inside it do not expire on a busy host.
    pub instruction_clock: bool,
    /// Whether the server has no TPM. By default an x86-64 server has a software TPM. An arm64 server
    /// never has one, because its kernel has no driver for QEMU's device.
    pub without_tpm: bool,
    /// Two hot-swap bays and their disks, which replace the machine's own system disk.
    pub bays: Option<[Option<NvmeDisk>; 2]>,
    /// A second NVMe disk, whose serial number is `data`.
    pub data: Option<PathBuf>,
    /// Whether the firmware boots from the network if the system disk is not bootable. The boot
    /// file's URL points to [`crate::Spec::registry`].
    pub network_boot: bool,
    /// Whether the system disk has 4096-byte logical and physical sectors.
    pub large_sectors: bool,
    /// Whether the disk and the NIC are virtio devices, as on Proxmox and libvirt.
    pub virtio: bool,
    /// Whether the server has a virtio GPU.
    pub gpu: bool,
    /// Enables Secure Boot, with this certificate as the only trusted one.
    pub secure_boot_certificate: Option<PathBuf>,
}

impl Server {
    /// Returns the QEMU arguments for the machine type and the firmware. The UEFI variables are
    /// stored in a file next to the machine's disk.
    pub(crate) fn firmware(
        &self,
        architecture: Architecture,
        disk: &Path,
    ) -> anyhow::Result<Vec<String>> {
        let variables = disk.with_extension("vars");
        let (template, package) = match architecture {
            Architecture::X86_64 => (VARIABLES, "ovmf"),
            Architecture::Arm64 => (ARM64_VARIABLES, "qemu-efi-aarch64"),
        };
        if !variables.exists() {
            std::fs::copy(template, &variables).with_context(|| {
                format!("cannot copy the UEFI variables: is Debian's {package} package installed?")
            })?;
            if let Some(certificate) = &self.secure_boot_certificate {
                enrol_certificate(certificate, &variables)?;
            }
        }
        let flash = |unit: u8, rest: String| {
            let drive = format!("if=pflash,format=raw,unit={unit},{rest}");
            ["-drive".to_owned(), drive]
        };
        let variables = flash(1, format!("file={}", variables.display()));
        if architecture == Architecture::Arm64 {
            return Ok([arm64_machine(), variables.to_vec()].concat());
        }
        let (machine_type, firmware) = match self.secure_boot_certificate {
            Some(_) => ("q35,smm=on", SECURE_BOOT_FIRMWARE),
            None => ("q35", FIRMWARE),
        };
        let mut args = vec!["-M".to_owned(), machine_type.to_owned()];
        if self.secure_boot_certificate.is_some() {
            // Allow only the firmware itself to write the UEFI variables.
            let guard = ["-global", "driver=cfi.pflash01,property=secure,value=on"];
            args.extend(guard.map(str::to_owned));
        }
        args.extend(flash(0, format!("readonly=on,file={firmware}")));
        args.extend(variables);
        Ok(args)
    }

    /// Returns the QEMU arguments for the devices. They refer to the netdev `net` and the drive
    /// `disk`.
    pub(crate) fn devices(&self) -> Vec<String> {
        let disk = "nvme,drive=disk,serial=disk,bootindex=1";
        let large = format!("{disk},logical_block_size=4096,physical_block_size=4096");
        let disk = if self.large_sectors { &large } else { disk };
        let devices: &[&str] = match (self.virtio, self.network_boot) {
            _ if self.bays.is_some() => &["e1000e,netdev=net"],
            (true, _) => &[
                "virtio-scsi-pci",
                "scsi-hd,drive=disk,bootindex=1",
                "virtio-net-pci,netdev=net",
            ],
            (false, true) => &[disk, "e1000e,netdev=net,bootindex=2"],
            (false, false) => &[disk, "e1000e,netdev=net"],
        };
        let args = devices.iter().flat_map(|device| ["-device", device]);
        let mut args: Vec<String> = args.map(str::to_owned).collect();
        args.extend(self.bays.iter().flat_map(bays::arguments));
        if let Some(stick) = &self.usb_stick {
            // An ISO is a raw file, not qcow2, and must not be modified.
            let raw_options = if stick.extension().is_some_and(|kind| kind == "iso") {
                ",format=raw,snapshot=on"
            } else {
                ""
            };
            let drive = format!("if=none,id=stick,file={}{raw_options}", stick.display());
            let device = "usb-storage,drive=stick,bootindex=2";
            let usb = ["-device", "qemu-xhci", "-drive", &drive, "-device", device];
            args.extend(usb.map(str::to_owned));
        }
        if self.gpu {
            args.extend(["-device", "virtio-gpu-pci"].map(str::to_owned));
        }
        if let Some(data) = &self.data {
            // The drive ID `data` belongs to the machine's virtio data disk.
            let drive = format!("if=none,id=nvme,file={}", data.display());
            let disk = ["-drive", &drive, "-device", "nvme,drive=nvme,serial=data"];
            args.extend(disk.map(str::to_owned));
        }
        args
    }
}

/// Enrols the certificate as the firmware's only Secure Boot key (PK, KEK and db).
fn enrol_certificate(certificate: &Path, variables: &Path) -> anyhow::Result<()> {
    let mut command = Command::new("virt-fw-vars");
    command.args(["--loglevel", "warning", "--secure-boot"]);
    for option in ["--set-pk", "--add-kek", "--add-db"] {
        command.args([option, KEY_OWNER]).arg(certificate);
    }
    let status = command.arg("--inplace").arg(variables).status();
    let status =
        status.context("cannot run virt-fw-vars: install it with `.ci/tool virt-firmware`")?;
    ensure!(status.success(), "virt-fw-vars: {status}");
    Ok(())
}

/// Creates an empty 12 GB qcow2 disk.
pub fn empty_disk(path: &Path) -> anyhow::Result<()> {
    let status = Command::new("qemu-img")
        .args(["create", "-q", "-f", "qcow2"])
        .arg(path)
        .arg("12G")
        .status()?;
    ensure!(
        status.success(),
        "qemu-img create {} failed",
        path.display()
    );
    Ok(())
}
