//! The driver of the timer that restarts a machine which hangs. Debian keeps such drivers from being loaded by themselves.

use std::path::Path;
use std::time::Duration;

use machine_plan::render::WATCHDOG;

use crate::host::programs;

/// What the initrd tells systemd of a trial.
pub const TRIAL: &str = "/run/systemd/system.conf.d/20-trial.conf";

/// What systemd opens.
const DEVICE: &str = "/dev/watchdog0";

/// Where drivers of such timers are, below the kernel's own.
const DRIVERS: &str = "/drivers/watchdog/";

/// Counts in the kernel itself: it helps where only programs hang.
const SOFTWARE: &str = "softdog";

const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Has systemd watch as the config says. Started when that has changed.
pub async fn run() -> anyhow::Result<()> {
    let there = if Path::new(WATCHDOG).exists() {
        load().await
    } else {
        Ok(())
    };
    programs::run("systemctl", &["daemon-reload"], "", LOAD_TIMEOUT).await?;
    there
}

/// The same while a start is tried, whatever the config says: the initrd has told systemd how long it may be silent.
pub async fn during_trial() {
    let watched = async {
        load().await?;
        programs::run("systemctl", &["daemon-reload"], "", LOAD_TIMEOUT).await
    };
    if let Err(error) = watched.await {
        tracing::warn!("a machine that hangs in this trial stays so: {error:#}");
    }
}

/// And after it, as the config says again.
pub async fn after_trial() {
    let _ = std::fs::remove_file(TRIAL);
    if let Err(error) = programs::run("systemctl", &["daemon-reload"], "", LOAD_TIMEOUT).await {
        tracing::warn!("{error:#}");
    }
}

/// Loads the driver of a timer that the machine has; the kernel's own timer where it has none.
async fn load() -> anyhow::Result<()> {
    if Path::new(DEVICE).exists() {
        return Ok(());
    }
    let aliases = aliases(Path::new("/sys/bus"));
    let aliases = aliases.iter().map(String::as_str);
    let words: Vec<_> = ["--all", "--quiet", "--show-depends"]
        .into_iter()
        .chain(aliases)
        .collect();
    // Of devices without a driver it says nothing, and ends with an error.
    let told = programs::heard("modprobe", &words, LOAD_TIMEOUT)
        .await
        .unwrap_or_default();
    for driver in drivers(&told).chain([SOFTWARE]) {
        if let Err(error) = programs::run("modprobe", &[driver], "", LOAD_TIMEOUT).await {
            tracing::warn!("cannot load {driver}: {error:#}");
        } else if Path::new(DEVICE).exists() {
            tracing::info!("{driver} watches this machine");
            return Ok(());
        }
    }
    anyhow::bail!("the machine has no watchdog, and the kernel's own cannot be used")
}

/// What the machine's devices call themselves, for whoever knows their drivers.
fn aliases(buses: &Path) -> Vec<String> {
    let inside = |path: &Path| std::fs::read_dir(path).into_iter().flatten().flatten();
    let devices = inside(buses).flat_map(|bus| inside(&bus.path().join("devices")));
    let read = |path: std::path::PathBuf| std::fs::read_to_string(path.join("modalias")).ok();
    let mut all: Vec<_> = devices.filter_map(|device| read(device.path())).collect();
    for alias in &mut all {
        alias.truncate(alias.trim_end().len());
    }
    all.sort();
    all.dedup();
    all.retain(|alias| !alias.is_empty());
    all
}

/// Those among `insmod /usr/lib/modules/…/drivers/watchdog/hpwdt.ko.xz` and its like.
fn drivers(told: &str) -> impl Iterator<Item = &str> {
    let files = told.lines().filter_map(|line| line.split(' ').nth(1));
    let files = files.filter_map(|file| Some(file.split_once(DRIVERS)?.1));
    let names = files.filter_map(|file| file.rsplit('/').next()?.split('.').next());
    // The part that they all share is no driver.
    names.filter(|name| *name != "watchdog")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_drivers_of_watchdogs_are_loaded() {
        let told = "insmod /usr/lib/modules/6.12/kernel/drivers/net/ethernet/intel/e1000e/e1000e.ko.xz \n\
                    builtin button\n\
                    insmod /usr/lib/modules/6.12/kernel/drivers/watchdog/i6300esb.ko.xz heartbeat=30\n";
        assert_eq!(drivers(told).collect::<Vec<_>>(), ["i6300esb"]);
    }

    #[test]
    fn devices_are_asked_once_each() {
        let folder = tempfile::tempdir().unwrap();
        for (device, alias) in [
            ("pci/devices/0", "pci:v1\n"),
            ("pci/devices/1", "pci:v1\n"),
            ("acpi/devices/a", ""),
        ] {
            let at = folder.path().join(device);
            std::fs::create_dir_all(&at).unwrap();
            crate::durable::replace(&at.join("modalias"), alias.as_bytes(), 0o600).unwrap();
        }
        assert_eq!(aliases(folder.path()), ["pci:v1"]);
    }
}
