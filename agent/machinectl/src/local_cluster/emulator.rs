//! Selects the QEMU binary, machine type, accelerator and firmware for a node image on this host.

use std::path::Path;

use machine_config::Architecture;

use crate::failure::Failure;
use crate::files;

/// The QEMU CPU model for emulated x86-64 machines. It omits AVX, with which Go takes code paths that
/// are slow to emulate. The listed features speed up hashing and encryption; an older QEMU ignores
/// those it does not support.
const EMULATED_X86_64_CPU: &str = "qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+cx16,+aes,+pclmulqdq,+sha-ni,+bmi1,\
    +bmi2,+movbe,+abm,+rdrand,+rdseed";

/// The QEMU CPU model for emulated arm64 machines. It has no pointer authentication, which is slow
/// to emulate.
const EMULATED_ARM64_CPU: &str = "cortex-a72";

/// The files of a UEFI firmware for QEMU.
#[derive(Clone, Copy, Debug)]
pub(super) struct UefiFirmware {
    /// The path of the firmware's code.
    pub(super) code: &'static str,
    /// The path of the initial variable store.
    pub(super) variables: &'static str,
}

/// The paths at which distributions and Homebrew install the firmware for x86-64.
const X86_64_FIRMWARE: &[UefiFirmware] = &[
    UefiFirmware {
        code: "/usr/share/OVMF/OVMF_CODE_4M.fd",
        variables: "/usr/share/OVMF/OVMF_VARS_4M.fd",
    },
    UefiFirmware {
        code: "/usr/share/edk2/ovmf/OVMF_CODE.fd",
        variables: "/usr/share/edk2/ovmf/OVMF_VARS.fd",
    },
    UefiFirmware {
        code: "/usr/share/edk2/x64/OVMF_CODE.4m.fd",
        variables: "/usr/share/edk2/x64/OVMF_VARS.4m.fd",
    },
    UefiFirmware {
        code: "/opt/homebrew/share/qemu/edk2-x86_64-code.fd",
        variables: "/opt/homebrew/share/qemu/edk2-i386-vars.fd",
    },
    UefiFirmware {
        code: "/usr/local/share/qemu/edk2-x86_64-code.fd",
        variables: "/usr/local/share/qemu/edk2-i386-vars.fd",
    },
];

/// The paths at which distributions and Homebrew install the firmware for arm64.
const ARM64_FIRMWARE: &[UefiFirmware] = &[
    UefiFirmware {
        code: "/usr/share/AAVMF/AAVMF_CODE.fd",
        variables: "/usr/share/AAVMF/AAVMF_VARS.fd",
    },
    UefiFirmware {
        code: "/usr/share/edk2/aarch64/QEMU_CODE.fd",
        variables: "/usr/share/edk2/aarch64/QEMU_VARS.fd",
    },
    UefiFirmware {
        code: "/opt/homebrew/share/qemu/edk2-aarch64-code.fd",
        variables: "/opt/homebrew/share/qemu/edk2-arm-vars.fd",
    },
    UefiFirmware {
        code: "/usr/local/share/qemu/edk2-aarch64-code.fd",
        variables: "/usr/local/share/qemu/edk2-arm-vars.fd",
    },
];

/// A QEMU accelerator that runs a guest on the host's own CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accelerator {
    /// Linux's KVM.
    Kvm,
    /// The Hypervisor framework of macOS.
    Hvf,
}

impl Accelerator {
    /// Returns the name for messages.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kvm => "KVM",
            Self::Hvf => "HVF",
        }
    }
}

/// The QEMU settings that depend on the architecture of the image and of the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Emulator {
    /// The architecture of the virtual machines.
    pub(super) architecture: Architecture,
    /// The accelerator to try. `None` if the host has another architecture.
    pub(super) accelerator: Option<Accelerator>,
}

impl Emulator {
    /// Returns the settings for machines of this architecture on this host.
    pub(super) fn for_this_host(architecture: Architecture) -> Self {
        Self::new(architecture, Architecture::NATIVE, std::env::consts::OS)
    }

    /// Returns the settings for a host with this architecture and operating system.
    pub(super) fn new(architecture: Architecture, host: Architecture, host_os: &str) -> Self {
        let accelerator = match host_os {
            "macos" => Accelerator::Hvf,
            _ => Accelerator::Kvm,
        };
        Self {
            architecture,
            accelerator: (architecture == host).then_some(accelerator),
        }
    }

    /// Returns the name of the QEMU binary.
    pub(super) fn binary(self) -> String {
        format!("qemu-system-{}", self.architecture.uname())
    }

    /// Returns the value of QEMU's `-machine` option.
    pub(super) fn machine_type(self) -> &'static str {
        match self.architecture {
            // Fewer devices make the boot faster.
            Architecture::X86_64 => "q35,sata=off,smbus=off,i8042=off,vmport=off",
            // The default interrupt controller, GICv2, is limited to eight CPUs, and many hosts cannot accelerate it.
            Architecture::Arm64 => "virt,gic-version=max",
        }
    }

    /// Returns the guest's name for its first serial port.
    pub(super) fn serial_console(self) -> &'static str {
        match self.architecture {
            Architecture::X86_64 => "ttyS0",
            Architecture::Arm64 => "ttyAMA0",
        }
    }

    /// Returns QEMU's accelerator and CPU arguments. An emulated machine gets a virtual clock of
    /// one nanosecond per instruction (docs/decisions/0016), so a busy host causes no timeouts in
    /// the guest.
    pub(super) fn accel_and_cpu_arguments(self, accelerated: bool) -> Vec<&'static str> {
        let emulated_cpu = match self.architecture {
            Architecture::X86_64 => EMULATED_X86_64_CPU,
            Architecture::Arm64 => EMULATED_ARM64_CPU,
        };
        match self.accelerator.filter(|_| accelerated) {
            Some(Accelerator::Kvm) => vec!["-accel", "kvm", "-cpu", "host"],
            Some(Accelerator::Hvf) => vec!["-accel", "hvf", "-cpu", "host"],
            None => vec![
                "-accel",
                "tcg,thread=single",
                "-icount",
                "shift=0,sleep=on,align=off",
                "-cpu",
                emulated_cpu,
            ],
        }
    }

    /// Whether a machine can have a TPM. QEMU's arm64 machine offers only a TIS device, for which
    /// the image's kernel has no driver.
    pub(super) fn supports_tpm(self) -> bool {
        self.architecture == Architecture::X86_64
    }

    /// Returns the first UEFI firmware for the architecture that is installed on this host.
    pub(super) fn find_firmware(self) -> Result<UefiFirmware, Failure> {
        let (candidates, next_step) = match self.architecture {
            Architecture::X86_64 => (
                X86_64_FIRMWARE,
                "install the firmware with apt install ovmf or dnf install edk2-ovmf, or omit --firmware",
            ),
            Architecture::Arm64 => (
                ARM64_FIRMWARE,
                "install the firmware with apt install qemu-efi-aarch64 or dnf install edk2-aarch64",
            ),
        };
        let is_installed = |firmware: &UefiFirmware| {
            Path::new(firmware.code).is_file() && Path::new(firmware.variables).is_file()
        };
        candidates
            .iter()
            .copied()
            .find(is_installed)
            .ok_or_else(|| {
                Failure::failed(format!(
                    "no UEFI firmware for QEMU's {} machines is installed on this host",
                    self.architecture
                ))
                .with_next_step(next_step)
            })
    }

    /// Builds the error for a QEMU program that could not be run, with an install hint if it is missing.
    pub(super) fn spawn_error(self, program: &str, error: &std::io::Error) -> Failure {
        let failure = Failure::failed(format!(
            "cannot run {program}: {}",
            files::describe_io_error(error)
        ));
        let packages = match self.architecture {
            Architecture::X86_64 => "qemu-system-x86",
            Architecture::Arm64 => "qemu-system-arm qemu-efi-aarch64",
        };
        match error.kind() {
            std::io::ErrorKind::NotFound => failure.with_next_step(format!(
                "install QEMU: apt install {packages} qemu-utils, or brew install qemu"
            )),
            _ => failure,
        }
    }
}
