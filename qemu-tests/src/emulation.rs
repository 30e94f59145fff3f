//! How machines run here: by KVM, or emulated in a time of their own. One nanosecond of a guest's time
//! is one instruction, so nothing in it is late however busy this host is; what idles, idles in real time.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use machine_kvm::Host;

const QEMU: &str = "qemu-system-x86_64";

/// How long a kernel may take that is emulated on a busy host.
const EMULATION: Duration = Duration::from_secs(180);

const EMULATED: &str = "qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+cx16,+aes,+pclmulqdq,+sha-ni,\
    +bmi1,+bmi2,+movbe,+abm,+rdrand,+rdseed";

/// Brings the guest's clock back to this host's, which its hardware clock shows.
const CLOCK: &str = "[Unit]
DefaultDependencies=no
[Service]
ExecStart=/bin/sh -c 'while sleep 5; do date -u -s @$$(cat /sys/class/rtc/rtc0/since_epoch) >/dev/null; done'
Restart=always
";

/// The unit that keeps an emulated machine's clock right.
pub(crate) fn clock() -> Option<(String, Vec<u8>)> {
    let name = "systemd.extra-unit.host-clock.service";
    emulated().then(|| (name.to_owned(), CLOCK.as_bytes().to_vec()))
}

/// Further kernel arguments. An emulated processor speculates on nothing.
pub(crate) fn kernel(clock: bool) -> &'static str {
    match (emulated(), clock) {
        (false, _) => "",
        (true, true) => "mitigations=off systemd.wants=host-clock.service",
        (true, false) => "mitigations=off",
    }
}

/// KVM only where a guest really runs: the device alone proves nothing.
pub(crate) fn accelerator() -> &'static [&'static str] {
    if emulated() {
        // Go takes slow paths with AVX emulated. Processors would take turns: one is enough.
        &[
            "-accel",
            "tcg,thread=single",
            "-icount",
            "shift=0,sleep=on,align=off",
            "-smp",
            "1",
            "-cpu",
            EMULATED,
        ]
    } else {
        &["-accel", "kvm", "-smp", "2", "-cpu", "host"]
    }
}

/// The same for a machine that begins with its firmware, which polls: in a time of its own that takes minutes.
pub(crate) fn accelerator_of_firmware() -> &'static [&'static str] {
    if emulated() {
        // With two emulated processors, the kernel sometimes stalls for good while it starts the second.
        &["-accel", "tcg", "-smp", "1", "-cpu", EMULATED]
    } else {
        accelerator()
    }
}

/// Whether machines run by emulation here, many times slower than on hardware.
pub fn emulated() -> bool {
    static KVM: OnceLock<bool> = OnceLock::new();
    !*KVM.get_or_init(|| {
        let Some(image) = std::env::var_os("MACHINED_IMAGE") else {
            return false;
        };
        kvm_runs(&Path::new(&image).join("vmlinuz"))
    })
}

fn kvm_runs(kernel: &Path) -> bool {
    let host = Host::of(QEMU);
    if !Path::new("/dev/kvm").exists() || host.as_ref().is_some_and(Host::runs_none) {
        return false;
    }
    let works = starts(kernel, &["kvm", "-cpu", "host"], machine_kvm::PATIENCE).is_some();
    if !works
        && let Some(took) = starts(kernel, &["tcg", "-cpu", EMULATED], EMULATION)
        && let Some(host) = host
    {
        host.remember(took);
    }
    eprintln!(
        "KVM {}",
        if works {
            "runs guests"
        } else {
            "does not run guests: emulating"
        }
    );
    works
}

/// How soon a kernel without a root file system panics and, told to, ends QEMU: within seconds where KVM works, and never
/// where it hangs.
fn starts(kernel: &Path, accelerator: &[&str], limit: Duration) -> Option<Duration> {
    let began = Instant::now();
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
    probe.ok().filter(panics).map(|_| began.elapsed())
}
