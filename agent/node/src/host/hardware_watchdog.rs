//! Loads the driver of the hardware watchdog, which resets a machine that hangs. Debian prevents
//! these drivers from loading automatically.

use std::path::Path;
use std::time::Duration;

use machine_plan::render::WATCHDOG_DROP_IN_FILE;

use crate::host::{container, programs};

/// The systemd drop-in with which the initrd enables the watchdog for a trial boot.
pub const TRIAL_DROP_IN: &str = "/run/systemd/system.conf.d/20-trial.conf";

/// The watchdog device that systemd opens.
const WATCHDOG_DEVICE: &str = "/dev/watchdog0";

const SYSTEMD_FILE_DESCRIPTORS: &str = "/proc/1/fd";

/// The directory of watchdog drivers within the kernel's module tree.
const DRIVER_DIR: &str = "/drivers/watchdog/";

/// The kernel's software watchdog. It helps only if user space hangs and the kernel still runs.
const SOFTWARE_DRIVER: &str = "softdog";

const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Applies the config's watchdog setting: loads a driver if the watchdog is enabled, then reloads
/// systemd. Runs whenever the setting changes.
pub async fn apply_configured_setting() -> anyhow::Result<()> {
    let loaded = if Path::new(WATCHDOG_DROP_IN_FILE).exists() {
        load_driver().await
    } else {
        Ok(())
    };
    programs::run("systemctl", &["daemon-reload"], "", LOAD_TIMEOUT).await?;
    loaded
}

/// Enables the watchdog for a trial boot, regardless of the config. The initrd has already set
/// systemd's watchdog timeout.
pub async fn enable_for_trial_boot() {
    // The initrd usually has the driver. A reload would then only delay the boot.
    // A container machine's launcher limits the trial instead.
    if has_watchdog_open(Path::new(SYSTEMD_FILE_DESCRIPTORS)) || container::is_container() {
        return;
    }
    let enable = async {
        load_driver().await?;
        programs::run("systemctl", &["daemon-reload"], "", LOAD_TIMEOUT).await
    };
    if let Err(error) = enable.await {
        tracing::warn!(
            "cannot enable the watchdog, so a hang during this trial boot will not reset the machine: {error:#}"
        );
    }
}

/// Returns the watchdog to the config's setting after a trial boot.
pub async fn restore_after_trial_boot() {
    let _ = std::fs::remove_file(TRIAL_DROP_IN);
    if let Err(error) = programs::run("systemctl", &["daemon-reload"], "", LOAD_TIMEOUT).await {
        tracing::warn!("{error:#}");
    }
}

/// Whether the process with this `fd` directory has opened, and thereby started, the watchdog.
fn has_watchdog_open(descriptors: &Path) -> bool {
    let entries = std::fs::read_dir(descriptors).into_iter().flatten();
    entries
        .flatten()
        .filter_map(|entry| entry.path().read_link().ok())
        .any(|target| target == Path::new(WATCHDOG_DEVICE))
}

/// Loads the driver for the machine's hardware watchdog, or the software watchdog if there is none.
async fn load_driver() -> anyhow::Result<()> {
    if Path::new(WATCHDOG_DEVICE).exists() {
        return Ok(());
    }
    let aliases = device_aliases(Path::new("/sys/bus"));
    let aliases = aliases.iter().map(String::as_str);
    let args: Vec<_> = ["--all", "--quiet", "--show-depends"]
        .into_iter()
        .chain(aliases)
        .collect();
    // Ignore the exit status: modprobe fails if any device has no driver, and prints nothing for
    // that device.
    let output = programs::run_ignoring_status("modprobe", &args, LOAD_TIMEOUT)
        .await
        .unwrap_or_default();
    for driver in parse_driver_names(&output).chain([SOFTWARE_DRIVER]) {
        if let Err(error) = programs::run("modprobe", &[driver], "", LOAD_TIMEOUT).await {
            tracing::warn!("cannot load watchdog driver {driver}: {error:#}");
        } else if Path::new(WATCHDOG_DEVICE).exists() {
            tracing::info!("loaded watchdog driver {driver}");
            return Ok(());
        }
    }
    anyhow::bail!(
        "the machine has no hardware watchdog, and the kernel's software watchdog cannot be used"
    )
}

/// Returns the modalias of every device, from which modprobe finds the drivers.
fn device_aliases(buses: &Path) -> Vec<String> {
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

/// Extracts the watchdog driver names from modprobe output such as `insmod
/// /usr/lib/modules/…/drivers/watchdog/hpwdt.ko.xz`.
fn parse_driver_names(output: &str) -> impl Iterator<Item = &str> {
    let files = output.lines().filter_map(|line| line.split(' ').nth(1));
    let files = files.filter_map(|file| Some(file.split_once(DRIVER_DIR)?.1));
    let names = files.filter_map(|file| file.rsplit('/').next()?.split('.').next());
    // `watchdog` is the core module that all drivers share.
    names.filter(|name| *name != "watchdog")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_only_watchdog_drivers_from_modprobe_output() {
        let told = "insmod /usr/lib/modules/6.12/kernel/drivers/net/ethernet/intel/e1000e/e1000e.ko.xz \n\
                    builtin button\n\
                    insmod /usr/lib/modules/6.12/kernel/drivers/watchdog/i6300esb.ko.xz heartbeat=30\n";
        assert_eq!(parse_driver_names(told).collect::<Vec<_>>(), ["i6300esb"]);
    }

    #[test]
    fn watchdog_counts_as_open_only_if_a_descriptor_refers_to_it() {
        let descriptors = tempfile::tempdir().unwrap();
        let open = |number: &str, target: &str| {
            std::os::unix::fs::symlink(target, descriptors.path().join(number)).unwrap();
        };
        assert!(!has_watchdog_open(&descriptors.path().join("missing")));
        open("0", "/dev/null");
        open("7", "/dev/watchdog0 (deleted)");
        assert!(!has_watchdog_open(descriptors.path()));
        open("8", "/dev/watchdog0");
        assert!(has_watchdog_open(descriptors.path()));
    }

    #[test]
    fn device_modaliases_are_deduplicated() {
        let folder = tempfile::tempdir().unwrap();
        for (device, alias) in [
            ("pci/devices/0", "pci:v1\n"),
            ("pci/devices/1", "pci:v1\n"),
            ("acpi/devices/a", ""),
        ] {
            let at = folder.path().join(device);
            std::fs::create_dir_all(&at).unwrap();
            crate::durable::write_atomically(&at.join("modalias"), alias.as_bytes(), 0o600)
                .unwrap();
        }
        assert_eq!(device_aliases(folder.path()), ["pci:v1"]);
    }
}
