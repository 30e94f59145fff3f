//! Measures how fast virtual machines run on this host, by booting the image's kernel.
//!
//! `/dev/kvm` may exist and still be unable to run a guest, so only a test boot shows whether KVM
//! works. The boot time scales all timeouts.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use machine_kvm::KvmFailureCache;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::emulator::{Accelerator, Emulator};
use super::image::NodeImageDirectory;
use crate::failure::Failure;

/// The timeout for the test boot under emulation (QEMU's TCG), allowing for a busy host.
const EMULATED_PROBE_TIMEOUT: Duration = Duration::from_secs(180);
/// How long the test boot takes on typical hardware, in seconds.
const NOMINAL_BOOT_SECONDS: f64 = 1.5;

/// The measured speed of virtual machines on this host, and whether they are accelerated.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct MeasuredVmSpeed {
    /// Whether machines run with KVM or HVF rather than software emulation.
    #[serde(rename = "kvm")]
    pub(super) accelerated: bool,
    /// How many times slower this host is than typical hardware. Timeouts are multiplied by this.
    pub(super) factor: f64,
}

impl MeasuredVmSpeed {
    /// The speed of container machines, with a margin for a slow or busy host.
    pub(super) const NATIVE: Self = Self {
        accelerated: true,
        factor: 2.0,
    };

    /// Scales a timeout of `seconds` on typical hardware to this host's speed.
    pub(super) fn scaled_timeout(self, seconds: u64) -> Duration {
        Duration::from_secs(seconds).mul_f64(self.factor)
    }

    /// Returns the default number of CPUs per machine. Emulated CPUs share one thread, so a second
    /// would only add overhead.
    pub(super) fn default_cpus(self) -> u8 {
        if self.accelerated { 2 } else { 1 }
    }

    fn from_boot_time(accelerated: bool, boot_time: Duration) -> Self {
        // Emulation slows user programs down more than the kernel's boot time suggests.
        let min_factor = if accelerated { 1.0 } else { 5.0 };
        Self {
            accelerated,
            factor: (boot_time.as_secs_f64() / NOMINAL_BOOT_SECONDS).clamp(min_factor, 40.0),
        }
    }
}

fn kvm_cache(emulator: Emulator) -> Option<KvmFailureCache> {
    KvmFailureCache::for_qemu_binary(&emulator.binary())
        .filter(|_| emulator.accelerator == Some(Accelerator::Kvm))
}

/// Whether the host has an accelerator that has not failed a test boot yet.
pub(super) fn may_accelerate(emulator: Emulator) -> bool {
    match emulator.accelerator {
        Some(Accelerator::Kvm) => {
            Path::new("/dev/kvm").exists()
                && !kvm_cache(emulator).is_some_and(|cache| cache.is_known_broken())
        }
        Some(Accelerator::Hvf) => true,
        None => false,
    }
}

/// Measures the host's speed by booting only the image's kernel: with the host's accelerator if that
/// works, otherwise emulated.
pub(super) async fn measure_host_speed(
    image: &NodeImageDirectory,
) -> Result<MeasuredVmSpeed, Failure> {
    let emulator = image.emulator;
    if may_accelerate(emulator)
        && let Some(boot_time) =
            time_kernel_boot(image, true, machine_kvm::KVM_PROBE_TIMEOUT).await?
    {
        return Ok(MeasuredVmSpeed::from_boot_time(true, boot_time));
    }
    match time_kernel_boot(image, false, EMULATED_PROBE_TIMEOUT).await? {
        Some(boot_time) => {
            if let Some(kvm_cache) = kvm_cache(emulator).filter(|cache| !cache.is_known_broken()) {
                kvm_cache.record_failure(boot_time);
            }
            Ok(MeasuredVmSpeed::from_boot_time(false, boot_time))
        }
        None => Err(Failure::failed(
            "the node image's kernel does not boot in QEMU, even with emulation",
        )
        .with_next_step(
            "check that the node image is intact, and that QEMU is version 7 or later",
        )),
    }
}

/// Boots the kernel without a disk, and returns the time until it panics over the missing root file
/// system. Returns `None` if it does not get that far.
async fn time_kernel_boot(
    image: &NodeImageDirectory,
    accelerated: bool,
    timeout: Duration,
) -> Result<Option<Duration>, Failure> {
    let started = Instant::now();
    let (emulator, binary) = (image.emulator, image.emulator.binary());
    let mut command = Command::new(&binary);
    command
        .args([
            "-machine",
            emulator.machine_type(),
            "-m",
            "512",
            "-nodefaults",
            "-no-user-config",
        ])
        .args(emulator.accel_and_cpu_arguments(accelerated))
        .args([
            "-display",
            "none",
            "-serial",
            "stdio",
            "-no-reboot",
            "-append",
        ])
        // `panic=-1` reboots immediately on a panic, which makes QEMU exit.
        .arg(format!("console={} panic=-1", emulator.serial_console()))
        .arg("-kernel")
        .arg(image.file_path("vmlinuz"))
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true);
    match tokio::time::timeout(timeout, command.output()).await {
        Err(_) => Ok(None),
        Ok(Err(error)) => Err(emulator.spawn_error(&binary, &error)),
        Ok(Ok(output)) => {
            let panicked = String::from_utf8_lossy(&output.stdout).contains("Kernel panic");
            Ok((output.status.success() && panicked).then(|| started.elapsed()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speed_keeps_the_field_names_that_earlier_releases_stored() {
        let stored = r#"{"kvm":true,"factor":1.5}"#;
        let speed: MeasuredVmSpeed = serde_json::from_str(stored).unwrap();
        assert!(speed.accelerated);
        assert_eq!(serde_json::to_string(&speed).unwrap(), stored);
    }

    #[test]
    fn deadlines_scale_up_on_slow_hosts_and_never_shrink() {
        let fast = MeasuredVmSpeed::from_boot_time(true, Duration::from_millis(300));
        assert_eq!(fast.scaled_timeout(60), Duration::from_secs(60));
        let slow = MeasuredVmSpeed::from_boot_time(false, Duration::from_secs(15));
        assert_eq!(slow.scaled_timeout(60), Duration::from_secs(600));
        let emulated = MeasuredVmSpeed::from_boot_time(false, Duration::from_secs(2));
        assert_eq!(emulated.scaled_timeout(60), Duration::from_secs(300));
    }
}
