//! Chooses how VMs run: with KVM, or emulated with an instruction-counted clock. Under emulation,
//! one instruction takes one nanosecond of guest time, so a busy host cannot cause timeouts inside
//! the guest. Idle time passes in real time.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use machine_kvm::KvmFailureCache;

use crate::architecture::Architecture;

const QEMU: &str = "qemu-system-x86_64";

/// How long an emulated kernel may take to boot on a busy host.
const EMULATED_BOOT_TIMEOUT: Duration = Duration::from_secs(180);

const EMULATED_CPU: &str = "qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+cx16,+aes,+pclmulqdq,+sha-ni,\
    +bmi1,+bmi2,+movbe,+abm,+rdrand,+rdseed";

/// This model has no pointer authentication, which is slow to emulate.
const EMULATED_ARM64_CPU: &str = "cortex-a72";

/// A unit that regularly sets the guest's clock from its hardware clock, which shows the host's
/// time.
const CLOCK_SYNC_UNIT: &str = "[Unit]
DefaultDependencies=no
[Service]
ExecStart=/bin/sh -c 'while sleep 5; do date -u -s @$$(cat /sys/class/rtc/rtc0/since_epoch) >/dev/null; done'
Restart=always
";

/// Returns the credential for the unit that keeps an emulated machine's clock correct, or `None`
/// with KVM.
pub(crate) fn clock_sync_credential(architecture: Architecture) -> Option<(String, Vec<u8>)> {
    let name = "systemd.extra-unit.host-clock.service";
    is_emulated(architecture).then(|| (name.to_owned(), CLOCK_SYNC_UNIT.as_bytes().to_vec()))
}

/// Returns extra kernel arguments. An emulated CPU does not execute speculatively, so it needs no
/// mitigations.
pub(crate) fn kernel_arguments(architecture: Architecture, clock: bool) -> &'static str {
    match (is_emulated(architecture), clock) {
        (false, _) => "",
        (true, true) => "mitigations=off systemd.wants=host-clock.service",
        (true, false) => "mitigations=off",
    }
}

/// Returns QEMU's accelerator arguments. KVM is used only if a test guest really runs, because
/// `/dev/kvm` can exist without working.
pub(crate) fn accelerator(architecture: Architecture) -> Vec<&'static str> {
    if is_emulated(architecture) {
        // Go is slower with emulated AVX, so the CPU model omits it. One CPU is enough, because
        // several would share one host thread.
        vec![
            "-accel",
            "tcg,thread=single",
            "-icount",
            "shift=0,sleep=on,align=off",
            "-smp",
            "1",
            "-cpu",
            emulated_cpu(architecture),
        ]
    } else {
        vec!["-accel", "kvm", "-smp", "2", "-cpu", "host"]
    }
}

/// Like [`accelerator`], but for a machine that boots through firmware. The firmware polls, which
/// takes minutes with an instruction-counted clock.
pub(crate) fn firmware_accelerator(architecture: Architecture) -> Vec<&'static str> {
    if is_emulated(architecture) {
        // With two emulated CPUs, the kernel sometimes hangs while it starts the second.
        vec![
            "-accel",
            "tcg",
            "-smp",
            "1",
            "-cpu",
            emulated_cpu(architecture),
        ]
    } else {
        accelerator(architecture)
    }
}

fn emulated_cpu(architecture: Architecture) -> &'static str {
    match architecture {
        Architecture::X86_64 => EMULATED_CPU,
        Architecture::Arm64 => EMULATED_ARM64_CPU,
    }
}

/// The tests expect an x86-64 host, so arm64 machines are always emulated.
fn is_emulated(architecture: Architecture) -> bool {
    architecture == Architecture::Arm64 || emulated()
}

/// Returns whether x86-64 VMs are emulated on this host, which is many times slower than KVM.
pub fn emulated() -> bool {
    static KVM: OnceLock<bool> = OnceLock::new();
    !*KVM.get_or_init(|| {
        let Some(image) = std::env::var_os("MACHINED_IMAGE") else {
            return false;
        };
        kvm_works(&Path::new(&image).join("vmlinuz"))
    })
}

fn kvm_works(kernel: &Path) -> bool {
    let host = KvmFailureCache::for_qemu_binary(QEMU);
    if !Path::new("/dev/kvm").exists()
        || host.as_ref().is_some_and(KvmFailureCache::is_known_broken)
    {
        return false;
    }
    let works = time_test_boot(
        kernel,
        &["kvm", "-cpu", "host"],
        machine_kvm::KVM_PROBE_TIMEOUT,
    )
    .is_some();
    if !works
        && let Some(took) = time_test_boot(
            kernel,
            &["tcg", "-cpu", EMULATED_CPU],
            EMULATED_BOOT_TIMEOUT,
        )
        && let Some(host) = host
    {
        host.record_failure(took);
    }
    eprintln!(
        "KVM {}",
        if works {
            "runs guests"
        } else {
            "cannot run guests: falling back to emulation"
        }
    );
    works
}

/// Boots a kernel without a root file system, and returns how long it takes to panic and exit QEMU.
/// This takes seconds if KVM works. Returns `None` if the guest hangs.
fn time_test_boot(kernel: &Path, accelerator: &[&str], limit: Duration) -> Option<Duration> {
    let started = Instant::now();
    let machine = "-M q35 -m 512 -nodefaults -display none -serial stdio -no-reboot";
    let probe = Command::new("timeout")
        .args([&limit.as_secs().to_string(), QEMU, "-accel"])
        .args(accelerator)
        .args(machine.split(' '))
        .arg("-kernel")
        .arg(kernel)
        .args(["-append", "console=ttyS0 panic=-1"])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output();
    let panics = |output: &Output| {
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("Kernel panic")
    };
    probe.ok().filter(panics).map(|_| started.elapsed())
}
