//! Checks the console's keyboard driver, and that crash dumps do not stay in the firmware's variables.

use qemu_tests::Machine;
use qemu_tests::disk_rig::{BOOT_TIMEOUT, SERVING};

pub fn check_keyboard_driver_and_crash_dumps(machine: &mut Machine) -> anyhow::Result<()> {
    machine.sh("modprobe --show-depends hyperv_keyboard", 60)?;

    eprintln!("crashing the kernel");
    machine.forget_console();
    machine.sh("sync; ( (sleep 3; echo c >/proc/sysrq-trigger) &)", 60)?;
    machine.console("Kernel panic", 60)?;
    machine.console(SERVING, BOOT_TIMEOUT)?;
    let archived = r#"grep -rq "sysrq triggered crash" /var/lib/systemd/pstore"#;
    let deleted = r#"test -z "$(ls /sys/fs/pstore)""#;
    let wait = format!("timeout 60 sh -c 'until {archived} && {deleted}; do sleep 2; done'");
    machine.sh(&wait, 120).map(drop)
}
