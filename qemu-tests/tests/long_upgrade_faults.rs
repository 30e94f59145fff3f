//! Tests that a machine survives broken releases, and faults in its environment during an upgrade.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::ensure;
use qemu_tests::{
    Deadline, Image, Server, UPGRADED, Workshop, machinectl, machinectl_fails, release, run,
    upgradable, upgrade,
};

/// Fills the boot partition with an unrelated file.
const FULL: &str = "mkdir -p /run/look && mount /dev/machined/esp /run/look && \
    { dd if=/dev/zero of=/run/look/photos bs=1M; umount /run/look; } 2>&1";
const ROOM: &str = "mount /dev/machined/esp /run/look && rm /run/look/photos && umount /run/look";

/// Sets a default boot entry in an EFI variable, as another OS's installer might. The boot loader
/// would start the matching entry even if that entry has failed.
const LEFTOVER: &str = "v=/sys/firmware/efi/efivars/LoaderEntryDefault-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f; \
    printf '\\7\\0\\0\\0m\\0a\\0c\\0h\\0i\\0n\\0e\\0d\\0-\\0*\\0\\0\\0' >$v && test -s $v";

/// Returns a command that simulates a power cut during a trial boot. It waits until the trial
/// record has counted this boot, and so has taken over the counting from the boot loader.
fn cut(start: u8) -> String {
    format!(
        "until grep -qs '\"starts\":{start}' /var/lib/machined/trial; do sleep 0.2; done; echo b >/proc/sysrq-trigger"
    )
}

/// Prints the serial numbers of the disks that hold the boot, etcd and state partitions.
const DISKS: &str = "for p in esp etcd state; do p=$(readlink -f /dev/machined/$p); cat /sys/class/block/${p##*/}/../device/serial; done";

/// Creates a second disk with the same version installed. All its partitions have the same names,
/// and the `/usr` partitions also have the same IDs.
fn installed_too(image: &Image, home: &Path) -> anyhow::Result<PathBuf> {
    const MAKE: &str = r#"cd "$INTO" && cp --sparse=always "$IMAGE/disk.raw" twin.raw && truncate -s 12G twin.raw &&
        sfdisk -q --relocate gpt-bak-std twin.raw &&
        sfdisk -q --part-uuid twin.raw 1 7e57d15c-0000-4000-8000-000000000001 &&
        printf 'size=3GiB, name=etcd\nname=state, type=4D21B016-B534-45C2-A9FB-5C16E091FD2D\n' | sfdisk -q --append twin.raw &&
        qemu-img create -q -f qcow2 -F raw -b twin.raw twin.qcow2"#;
    let folder = image.folder().canonicalize()?;
    let places = [("INTO", home), ("IMAGE", &folder)];
    let made = run(Path::new("sh"), &["-c", MAKE], &places, 120)?;
    ensure!(made.code == 0, "{}", made.stderr);
    Ok(home.join("twin.qcow2"))
}

/// Runs an operation that reboots the machine. Returns the time from the last response of this boot
/// to the first response of the next boot.
fn away(
    home: &Path,
    node: &str,
    order: impl FnOnce() -> anyhow::Result<()> + Send,
) -> anyhow::Result<Duration> {
    let boot = || {
        let ask = [
            "version",
            "-n",
            node,
            "-o",
            "json",
            "--request-timeout",
            "5s",
        ];
        let said = machinectl(home, &ask, 60).ok()?;
        let said: serde_json::Value = serde_json::from_str(&said).ok()?;
        let boot = said["machines"][0]["result"]["bootId"].as_str()?;
        Some(boot.to_owned())
    };
    std::thread::scope(|scope| {
        let (before, mut last) = (boot(), Instant::now());
        let ordered = scope.spawn(order);
        let deadline = Deadline::new(UPGRADED, "the machine's next boot");
        let away = loop {
            deadline.left()?;
            match boot() {
                None => {}
                now if now == before => last = Instant::now(),
                Some(_) => break last.elapsed(),
            }
        };
        ordered
            .join()
            .map_err(|_| anyhow::anyhow!("machinectl"))??;
        Ok(away)
    })
}

#[test]
fn a_machine_comes_back_from_each_fault() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("upgrade-faults")?);
    let home = shop.path();
    let server = Server {
        data: Some(installed_too(&image, home)?),
        ..Server::default()
    };
    let (mut machine, node, _) = upgradable(&image, &shop, server)?;
    let disks = machine.sh(DISKS, 60)?;
    let own = disks.lines().filter(|serial| serial.trim() == "disk");
    ensure!(own.count() == 3, "{disks}");
    machine.sh(FULL, 300)?;
    let good = release("0.0.1")?;
    let refused = machinectl_fails(home, &["upgrade", &good, "-n", &node], UPGRADED)?;
    let told = "MB free, but the kernel image needs";
    ensure!(refused.stderr.contains(told), "{}", refused.stderr);
    machine.sh(ROOM, 60)?;
    machine.sh(LEFTOVER, 30)?;

    for name in ["damaged", "emergency"] {
        comes_back(home, &node, name, "0.0.0", "the new version failed to boot")?;
    }
    // Three upgrades in a row. The second rolls back to a version that was itself installed by an
    // upgrade, in the other slot.
    upgrade(home, &node, "0.0.1")?;
    comes_back(home, &node, "half", "0.0.1", "the new version failed to boot")?;
    upgrade(home, &node, "0.0.2")?;
    machine.cut_power();
    shop.done();
    Ok(())
}

#[test]
fn a_machine_comes_back_from_what_stops_or_lacks_its_agent() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("upgrade-stops")?);
    let (machine, node, _) = upgradable(&image, &shop, Server::default())?;
    for (name, why) in [
        ("panic", "the new version failed to boot"),
        ("hang", "the new version failed to boot"),
        (
            "no-agent",
            "these systemd units are not running: containerd.service, machined.service",
        ),
    ] {
        comes_back(shop.path(), &node, name, "0.0.0", why)?;
    }
    machine.cut_power();
    shop.done();
    Ok(())
}

fn comes_back(home: &Path, node: &str, name: &str, to: &str, why: &str) -> anyhow::Result<()> {
    let bad = release(name)?;
    let left = machinectl_fails(home, &["upgrade", &bad, "-n", node], UPGRADED)?;
    let told = format!("rolled back to version {to}: {why}");
    ensure!(left.stderr.contains(&told), "{name}: {}", left.stderr);
    Ok(())
}

#[test]
fn power_cuts_are_no_fault_and_versions_follow_each_other() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("upgrades")?);
    let home = shop.path();
    let (mut machine, node, _) = upgradable(&image, &shop, Server::default())?;
    std::thread::scope(|scope| {
        let asked = scope.spawn(|| upgrade(home, &node, "0.0.1"));
        // The upgrade itself reboots the machine. The power is then cut three times during the
        // health checks.
        machine.restarts_by("true", UPGRADED)?;
        for start in 1..=3 {
            machine.restarts_by(&cut(start), UPGRADED)?;
        }
        asked.join().map_err(|_| anyhow::anyhow!("machinectl"))?
    })?;
    let upgraded = away(home, &node, || upgrade(home, &node, "0.0.2"))?;
    let reboot = ["reboot", "-n", &node];
    let rebooted = away(home, &node, || machinectl(home, &reboot, 60).map(drop))?;
    let ratio = upgraded.as_secs_f64() / rebooted.as_secs_f64();
    eprintln!("downtime: {upgraded:.0?} for an upgrade, {rebooted:.0?} for a reboot, ratio {ratio:.2}");
    let back = machinectl(home, &["rollback", "-n", &node], UPGRADED)?;
    ensure!(back.contains("healthy on version"), "{back}");
    machine.console("version 0.0.1 passed its health checks", 10)?;
    machine.cut_power();
    shop.done();
    Ok(())
}
