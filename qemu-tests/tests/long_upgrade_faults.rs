//! Tests that a machine survives broken releases, and faults in its environment during an upgrade.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::ensure;
use qemu_tests::{
    Deadline, Image, Server, TestDir, UPGRADE_TIMEOUT, boot_upgradable, machinectl,
    machinectl_fails, release, run, upgrade,
};

/// Fills the boot partition with an unrelated file.
const FILL_BOOT_PARTITION: &str = "mkdir -p /run/look && mount /dev/machined/esp /run/look && \
    { dd if=/dev/zero of=/run/look/photos bs=1M; umount /run/look; } 2>&1";
const FREE_BOOT_PARTITION: &str =
    "mount /dev/machined/esp /run/look && rm /run/look/photos && umount /run/look";

/// Sets a default boot entry in an EFI variable, as another OS's installer might. The boot loader
/// would start the matching entry even if that entry has failed.
const SET_LEFTOVER_DEFAULT_ENTRY: &str = "v=/sys/firmware/efi/efivars/LoaderEntryDefault-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f; \
    printf '\\7\\0\\0\\0m\\0a\\0c\\0h\\0i\\0n\\0e\\0d\\0-\\0*\\0\\0\\0' >$v && test -s $v";

/// Returns a command that simulates a power cut during a trial boot. It waits until the trial
/// record has counted this boot, and so has taken over the counting from the boot loader.
fn power_cut_command(start: u8) -> String {
    format!(
        "until grep -qs '\"starts\":{start}' /var/lib/machined/trial; do sleep 0.2; done; echo b >/proc/sysrq-trigger"
    )
}

/// Prints the serial numbers of the disks that hold the boot, etcd and state partitions.
const PRINT_DISK_SERIALS: &str = "for p in esp etcd state; do p=$(readlink -f /dev/machined/$p); \
                                  cat /sys/class/block/${p##*/}/../device/serial; done";

/// Creates a second disk with the same version installed. All its partitions have the same names,
/// and the `/usr` partitions also have the same IDs.
fn create_twin_disk(image: &Image, home: &Path) -> anyhow::Result<PathBuf> {
    const MAKE: &str = r#"cd "$INTO" && cp --sparse=always "$IMAGE/disk.raw" twin.raw && truncate -s 12G twin.raw &&
        sfdisk -q --relocate gpt-bak-std twin.raw &&
        sfdisk -q --part-uuid twin.raw 1 7e57d15c-0000-4000-8000-000000000001 &&
        printf 'size=3GiB, name=etcd\nname=state, type=4D21B016-B534-45C2-A9FB-5C16E091FD2D\n' | sfdisk -q --append twin.raw &&
        qemu-img create -q -f qcow2 -F raw -b twin.raw twin.qcow2"#;
    let folder = image.folder().canonicalize()?;
    let env = [("INTO", home), ("IMAGE", &folder)];
    let result = run(Path::new("sh"), &["-c", MAKE], &env, 120)?;
    ensure!(result.code == 0, "{}", result.stderr);
    Ok(home.join("twin.qcow2"))
}

/// Runs an operation that reboots the machine. Returns the time from the last response of this boot
/// to the first response of the next boot.
fn measure_downtime(
    home: &Path,
    node: &str,
    operation: impl FnOnce() -> anyhow::Result<()> + Send,
) -> anyhow::Result<Duration> {
    let boot = || {
        let args = [
            "version",
            "-n",
            node,
            "-o",
            "json",
            "--request-timeout",
            "5s",
        ];
        let output = machinectl(home, &args, 60).ok()?;
        let output: serde_json::Value = serde_json::from_str(&output).ok()?;
        let boot = output["machines"][0]["result"]["bootId"].as_str()?;
        Some(boot.to_owned())
    };
    std::thread::scope(|scope| {
        let (before, mut last) = (boot(), Instant::now());
        let running = scope.spawn(operation);
        let deadline = Deadline::new(UPGRADE_TIMEOUT, "the machine's next boot");
        let downtime = loop {
            deadline.left()?;
            match boot() {
                None => {}
                now if now == before => last = Instant::now(),
                Some(_) => break last.elapsed(),
            }
        };
        running
            .join()
            .map_err(|_| anyhow::anyhow!("machinectl"))??;
        Ok(downtime)
    })
}

#[test]
fn upgrade_survives_a_full_boot_partition_and_damaged_releases() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("upgrade-faults")?);
    let home = test_dir.path();
    let server = Server {
        data: Some(create_twin_disk(&image, home)?),
        ..Server::default()
    };
    let (mut machine, node, _) = boot_upgradable(&image, &test_dir, server)?;
    let disks = machine.sh(PRINT_DISK_SERIALS, 60)?;
    let own = disks.lines().filter(|serial| serial.trim() == "disk");
    ensure!(own.count() == 3, "{disks}");
    machine.sh(FILL_BOOT_PARTITION, 300)?;
    let good = release("0.0.1")?;
    let refused = machinectl_fails(home, &["upgrade", &good, "-n", &node], UPGRADE_TIMEOUT)?;
    let expected = "MB free, but the kernel image needs";
    ensure!(refused.stderr.contains(expected), "{}", refused.stderr);
    machine.sh(FREE_BOOT_PARTITION, 60)?;
    machine.sh(SET_LEFTOVER_DEFAULT_ENTRY, 30)?;

    for name in ["damaged", "emergency"] {
        expect_rollback(home, &node, name, "0.0.0", "the new version failed to boot")?;
    }
    // Three upgrades in a row. The second rolls back to a version that was itself installed by an
    // upgrade, in the other slot.
    upgrade(home, &node, "0.0.1")?;
    expect_rollback(
        home,
        &node,
        "half",
        "0.0.1",
        "the new version failed to boot",
    )?;
    upgrade(home, &node, "0.0.2")?;
    machine.cut_power();
    test_dir.done();
    Ok(())
}

#[test]
fn upgrade_rolls_back_if_the_new_version_panics_hangs_or_lacks_the_agent() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("upgrade-stops")?);
    let (machine, node, _) = boot_upgradable(&image, &test_dir, Server::default())?;
    for (name, reason) in [
        ("panic", "the new version failed to boot"),
        ("hang", "the new version failed to boot"),
        (
            "no-agent",
            "these systemd units are not running: containerd.service, machined.service",
        ),
    ] {
        expect_rollback(test_dir.path(), &node, name, "0.0.0", reason)?;
    }
    machine.cut_power();
    test_dir.done();
    Ok(())
}

fn expect_rollback(
    home: &Path,
    node: &str,
    name: &str,
    to: &str,
    reason: &str,
) -> anyhow::Result<()> {
    let bad = release(name)?;
    let failed = machinectl_fails(home, &["upgrade", &bad, "-n", node], UPGRADE_TIMEOUT)?;
    let expected = format!("rolled back to version {to}: {reason}");
    ensure!(
        failed.stderr.contains(&expected),
        "{name}: {}",
        failed.stderr
    );
    Ok(())
}

#[test]
fn upgrade_survives_power_cuts_and_allows_another_upgrade_and_a_rollback() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("upgrades")?);
    let home = test_dir.path();
    let (mut machine, node, _) = boot_upgradable(&image, &test_dir, Server::default())?;
    std::thread::scope(|scope| {
        let upgrading = scope.spawn(|| upgrade(home, &node, "0.0.1"));
        // The upgrade itself reboots the machine. The power is then cut three times during the
        // health checks.
        machine.run_and_wait_for_reboot("true", UPGRADE_TIMEOUT)?;
        for start in 1..=3 {
            machine.run_and_wait_for_reboot(&power_cut_command(start), UPGRADE_TIMEOUT)?;
        }
        upgrading
            .join()
            .map_err(|_| anyhow::anyhow!("machinectl"))?
    })?;
    let upgraded = measure_downtime(home, &node, || upgrade(home, &node, "0.0.2"))?;
    let reboot = ["reboot", "-n", &node];
    let rebooted = measure_downtime(home, &node, || machinectl(home, &reboot, 60).map(drop))?;
    let ratio = upgraded.as_secs_f64() / rebooted.as_secs_f64();
    eprintln!(
        "downtime: {upgraded:.0?} for an upgrade, {rebooted:.0?} for a reboot, ratio {ratio:.2}"
    );
    let rollback = machinectl(home, &["rollback", "-n", &node], UPGRADE_TIMEOUT)?;
    ensure!(rollback.contains("healthy on version"), "{rollback}");
    machine.console("version 0.0.1 passed its health checks", 10)?;
    machine.cut_power();
    test_dir.done();
    Ok(())
}
