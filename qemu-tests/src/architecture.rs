//! The QEMU settings that differ between x86-64 and arm64 machines.

/// The arm64 firmware, from Debian's `qemu-efi-aarch64`.
const ARM64_FIRMWARE: &str = "/usr/share/AAVMF/AAVMF_CODE.fd";

/// The CPU architecture of an image, and of the machines that boot it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Architecture {
    X86_64,
    Arm64,
}

impl Architecture {
    /// Returns the name of the QEMU binary.
    pub(crate) fn qemu(self) -> &'static str {
        match self {
            Self::X86_64 => "qemu-system-x86_64",
            Self::Arm64 => "qemu-system-aarch64",
        }
    }

    /// Returns the QEMU arguments for the machine type of a direct kernel boot.
    pub(crate) fn direct_boot_machine(self) -> Vec<String> {
        match self {
            // Disable unused devices, so that the guest does not probe them.
            Self::X86_64 => ["-M", "q35,sata=off,smbus=off,i8042=off,vmport=off"]
                .map(str::to_owned)
                .to_vec(),
            Self::Arm64 => arm64_machine(),
        }
    }

    /// Returns the guest's name for the serial port of the console.
    pub(crate) fn console(self) -> &'static str {
        match self {
            Self::X86_64 => "ttyS0",
            Self::Arm64 => "ttyAMA0",
        }
    }
}

/// Returns the QEMU arguments for an arm64 machine and its firmware's code. A direct kernel boot needs
/// the firmware too, because the kernel finds the SMBIOS tables only through UEFI.
pub(crate) fn arm64_machine() -> Vec<String> {
    [
        "-M",
        "virt,gic-version=3",
        "-drive",
        &format!("if=pflash,format=raw,unit=0,readonly=on,file={ARM64_FIRMWARE}"),
        // By default, the firmware waits five seconds for a key press.
        "-boot",
        "menu=on,splash-time=0",
        // The NICs' boot ROMs contain x86 code.
        "-global",
        "virtio-net-pci.romfile=",
        "-global",
        "e1000e.romfile=",
    ]
    .map(str::to_owned)
    .to_vec()
}
