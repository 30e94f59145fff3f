//! Measures how fast virtual machines run on this host, by booting the image's kernel.
//!
//! `/dev/kvm` may exist and still be unable to run a guest, so only a test boot shows whether KVM
//! works. The boot time scales all timeouts.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use machine_kvm::Host;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::image::Image;
use super::vm;
use crate::failure::Failure;

/// The timeout for the test boot under emulation (QEMU's TCG), allowing for a busy host.
const TCG_DEADLINE: Duration = Duration::from_secs(180);
/// How long the test boot takes on typical hardware, in seconds.
const NOMINAL: f64 = 1.5;

/// The QEMU CPU model for emulated machines. It omits AVX, with which Go takes code paths that are
/// slow to emulate. The listed features speed up hashing and encryption; an older QEMU ignores
/// those it does not support.
const EMULATED: &str = "qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+cx16,+aes,+pclmulqdq,+sha-ni,+bmi1,\
    +bmi2,+movbe,+abm,+rdrand,+rdseed";

/// The measured speed of virtual machines on this host, and whether they use KVM.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Speed {
    /// Whether machines run with KVM acceleration rather than software emulation.
    pub(super) kvm: bool,
    /// How many times slower this host is than typical hardware. Timeouts are multiplied by this.
    pub(super) factor: f64,
}

impl Speed {
    /// Scales a timeout of `seconds` on typical hardware to this host's speed.
    pub(super) fn deadline(self, seconds: u64) -> Duration {
        Duration::from_secs(seconds).mul_f64(self.factor)
    }

    /// Returns QEMU's accelerator and CPU arguments. An emulated machine gets a virtual clock of
    /// one nanosecond per instruction (docs/decisions/0016), so a busy host causes no timeouts in
    /// the guest.
    pub(super) fn arguments(self) -> &'static [&'static str] {
        if self.kvm {
            &["-accel", "kvm", "-cpu", "host"]
        } else {
            &[
                "-accel",
                "tcg,thread=single",
                "-icount",
                "shift=0,sleep=on,align=off",
                "-cpu",
                EMULATED,
            ]
        }
    }

    /// Returns the default number of CPUs per machine. Emulated CPUs share one thread, so a second
    /// would only add overhead.
    pub(super) fn processors(self) -> u8 {
        if self.kvm { 2 } else { 1 }
    }

    fn measured(kvm: bool, took: Duration) -> Self {
        // Emulation slows user programs down more than the kernel's boot time suggests.
        let least = if kvm { 1.0 } else { 5.0 };
        Self {
            kvm,
            factor: (took.as_secs_f64() / NOMINAL).clamp(least, 40.0),
        }
    }
}

/// Measures the host's speed by booting only the image's kernel: with KVM if that works, otherwise
/// emulated.
pub(super) async fn measure(image: &Image) -> Result<Speed, Failure> {
    let host = Host::of(vm::QEMU);
    let known = host.as_ref().is_some_and(Host::runs_none);
    if Path::new("/dev/kvm").exists() && !known {
        let speed = Speed {
            kvm: true,
            factor: 1.0,
        };
        if let Some(took) = boots(image, speed, machine_kvm::PATIENCE).await? {
            return Ok(Speed::measured(true, took));
        }
    }
    let speed = Speed {
        kvm: false,
        factor: 1.0,
    };
    match boots(image, speed, TCG_DEADLINE).await? {
        Some(took) => {
            if let Some(host) = host.filter(|_| !known) {
                host.remember(took);
            }
            Ok(Speed::measured(false, took))
        }
        None => Err(
            Failure::failed("the image's kernel does not boot in QEMU, even with emulation")
                .next("check that the image is intact, and that QEMU is version 7 or later"),
        ),
    }
}

/// Boots the kernel without a disk, and returns the time until it panics over the missing root file
/// system. Returns `None` if it does not get that far.
async fn boots(
    image: &Image,
    speed: Speed,
    deadline: Duration,
) -> Result<Option<Duration>, Failure> {
    let began = Instant::now();
    let mut command = Command::new(vm::QEMU);
    command
        .args([
            "-machine",
            "q35",
            "-m",
            "512",
            "-nodefaults",
            "-no-user-config",
        ])
        .args(speed.arguments())
        .args([
            "-display",
            "none",
            "-serial",
            "stdio",
            "-no-reboot",
            "-append",
        ])
        // `panic=-1` reboots immediately on a panic, which makes QEMU exit.
        .arg("console=ttyS0 panic=-1")
        .arg("-kernel")
        .arg(image.part("vmlinuz"))
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true);
    match tokio::time::timeout(deadline, command.output()).await {
        Err(_) => Ok(None),
        Ok(Err(error)) => Err(vm::no_qemu(vm::QEMU, &error)),
        Ok(Ok(output)) => {
            let panicked = String::from_utf8_lossy(&output.stdout).contains("Kernel panic");
            Ok((output.status.success() && panicked).then(|| began.elapsed()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_grow_with_the_measured_time_and_never_shrink() {
        let fast = Speed::measured(true, Duration::from_millis(300));
        assert_eq!(fast.deadline(60), Duration::from_secs(60));
        let slow = Speed::measured(false, Duration::from_secs(15));
        assert_eq!(slow.deadline(60), Duration::from_secs(600));
        let emulated = Speed::measured(false, Duration::from_secs(2));
        assert_eq!(emulated.deadline(60), Duration::from_secs(300));
    }
}
