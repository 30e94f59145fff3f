//! Stages an OS release in the inactive A/B slot and reports the installed versions. The agent
//! receives the file; the privileged `machined-release@` unit writes it to disk.

mod accepts;
mod receive;
mod slot;
mod write;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use machine_plan::minors::Has;
use machine_plan::release::{LastTrial, Manifest, Slots, Version};
use machine_plan::renewal::SlotHistory;
use machine_plan::starts::{self, Start, What};
use machine_plan::trial::Works;
use serde::{Deserialize, Serialize};

use crate::durable;
use crate::host::cmdline;
use crate::host::firmware;
use crate::host::image::{os_release, os_version, setting};
use crate::paths;
use crate::upgrade::boot_loader::esp::{self, Esp};
use crate::upgrade::trial::{self, Record};
use crate::upgrade::{boot_loader, kernel_arguments};

pub use accepts::{accepts, config_problems};
pub use receive::{blob, receive};
pub(crate) use slot::EMPTY;

/// The trusted root keys for release signatures.
const ROOTS: &str = "/usr/share/machined/release-roots.pem";

/// The file in which the helper reports staging progress to the agent.
const PROGRESS: &str = "/run/machined/release";

/// The manifest file that marks a release as completely received.
pub const RECEIVED: &str = "received.json";

/// The manifest file that marks a release as written to the inactive slot and bootable.
const READY: &str = "ready.json";

/// The file in which the agent passes a `BootRequest` to the helper.
const ORDER: &str = "/run/machined/release-order";

/// The name prefix of `/usr` partitions.
const USR: &str = "usr-";

/// The progress of writing a release to the inactive slot.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Progress {
    /// A description of the current step.
    pub step: String,
    /// Overall progress, in percent.
    pub percent: u32,
    /// The error message if staging failed, otherwise empty.
    #[serde(default)]
    pub failed: String,
}

/// The OS versions on this machine and the state of its upgrades.
#[derive(Debug, Clone, Default)]
pub struct System {
    /// The version of the running OS.
    pub running: Version,
    /// The version in the inactive slot.
    pub other: Option<Version>,
    /// The minor versions that the inactive slot bundles, if that slot was staged and has not been
    /// booted since.
    pub other_has: Option<Has>,
    /// The version that was last staged from a release file.
    pub last_staged: Option<Version>,
    /// The minimum version that an upgrade or rollback may install.
    pub floor: Version,
    /// Whether the machine booted through the boot loader on its own disk.
    pub own_disk: bool,
    /// The record of the last trial boot and its outcome.
    pub trial: Option<Record>,
    /// Whether the current boot is a trial boot that has not passed its health checks yet.
    pub on_trial: bool,
    /// The free space in `staging_dir`, in bytes.
    pub free: u64,
    /// The directory in which releases are received.
    pub folder: PathBuf,
    /// The PEM file with the trusted root keys for release signatures.
    pub roots: PathBuf,
    /// The serial number of the key list that this image was built with. Older lists are revoked.
    pub min_keys_serial: u32,
}

impl System {
    /// Reads the current state from the machine.
    pub fn look() -> Self {
        let (running, os_release) = (os_version(), os_release());
        let trial = Record::last().map(|record| record.seen_by(running, trial::is_one()));
        let free = rustix::fs::statvfs(paths::STATE)
            .map_or(0, |room| room.f_bavail.saturating_mul(room.f_frsize));
        let (other, ready) = (
            other(running),
            read::<Manifest>(Path::new(paths::STAGED_RELEASE).join(READY)).ok(),
        );
        Self {
            running,
            other,
            last_staged: ready.as_ref().map(|ready| ready.version),
            other_has: ready
                .filter(|ready| Some(ready.version) == other)
                .map(|ready| ready.has()),
            floor: floor(trial.as_ref(), &os_release),
            own_disk: firmware::variable(esp::PARTITION).is_some(),
            trial,
            on_trial: trial::goes_on(),
            free,
            folder: PathBuf::from(paths::STAGED_RELEASE),
            roots: PathBuf::from(ROOTS),
            min_keys_serial: setting(&os_release, "MACHINED_KEYS_SERIAL"),
        }
    }

    /// Returns the version that a rollback boots, or the reason why there is none.
    pub fn previous_version(&self) -> Result<Version, String> {
        let facts = |record: &Record| {
            let failed = record.outcome.as_ref().filter(|outcome| !outcome.kept);
            Some(LastTrial {
                from: record.from,
                to: record.to?,
                rollback: record.rollback,
                failure: failed.map(|outcome| outcome.why.clone()),
            })
        };
        let slots = Slots {
            running: self.running,
            inactive: self.other,
            last_staged: self.last_staged,
            last_trial: self.trial.as_ref().and_then(facts),
        };
        slots.previous_version()
    }

    /// Returns the version whose trial boot has no outcome yet, if any.
    pub fn trying(&self) -> Option<Version> {
        self.trial
            .as_ref()
            .filter(|trial| trial.outcome.is_none())
            .and_then(|trial| trial.to)
    }
}

/// Reads the slots' history from a state partition that is mounted at `var`.
pub(crate) fn slot_history(var: &Path) -> SlotHistory {
    let trial = Record::read(&paths::below(var, paths::TRIAL_RECORD)).unwrap_or_default();
    let staged = read::<Manifest>(paths::below(var, paths::STAGED_RELEASE).join(READY)).ok();
    let (kept, on_trial) = match (&trial.outcome, trial.to) {
        (Some(outcome), Some(to)) => (Some(if outcome.kept { to } else { trial.from }), false),
        (_, to) => (None, to.is_some()),
    };
    SlotHistory {
        kept,
        staged: staged.map(|staged| staged.version).filter(|_| !on_trial),
        floor: trial.floor(),
    }
}

/// A request to boot another OS version.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Order {
    /// The version to boot.
    pub version: Version,
    /// The name of the requester.
    pub by: String,
    /// The machine's health when the request was made. It is recorded early because other machines
    /// take over its work before it reboots.
    pub works: Works,
}

/// Returns the lowest version that this machine installs. The image's own minimum also covers
/// machines that were never upgraded.
fn floor(trial: Option<&Record>, os_release: &str) -> Version {
    let stored = trial.map(Record::floor).unwrap_or_default();
    stored.max(setting(os_release, "MACHINED_RELEASE_FLOOR"))
}

/// Returns the version in the inactive slot, based on the partition names.
pub fn other(running: Version) -> Option<Version> {
    other_of(esp::partition_names().into_iter(), running)
}

fn other_of(names: impl Iterator<Item = String>, running: Version) -> Option<Version> {
    let versions = names.filter_map(|name| name.strip_prefix(USR)?.parse::<Version>().ok());
    versions.filter(|version| *version != running).max()
}

/// A privileged step of an upgrade. The agent runs each one as an instance of `machined-release@.service`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseStep {
    /// Writes the received release to the inactive slot.
    Write,
    /// Checks that the agent in the inactive slot accepts the config.
    Check,
    /// Makes the inactive slot the next boot entry.
    Start,
    /// Undoes `Start`.
    Cancel,
}

/// Runs one step in the helper process.
pub async fn run(step: ReleaseStep) -> anyhow::Result<()> {
    match step {
        ReleaseStep::Write => {
            let written = write::write(Path::new(paths::STAGED_RELEASE)).await;
            if let Err(error) = &written {
                // Free the disk space of the failed release.
                let _ = std::fs::remove_dir_all(paths::STAGED_RELEASE);
                tell(&Progress {
                    failed: format!("{error:#}"),
                    ..Progress::default()
                });
            }
            written
        }
        ReleaseStep::Check => accepts::check_inactive().await,
        ReleaseStep::Start => start().await,
        ReleaseStep::Cancel => stay().await,
    }
}

/// Writes the staging progress for the agent to read.
fn tell(progress: &Progress) {
    let told = serde_json::to_vec(progress)
        .map(|bytes| durable::replace(Path::new(PROGRESS), &bytes, 0o600));
    if !matches!(told, Ok(Ok(()))) {
        tracing::warn!("cannot write {PROGRESS}");
    }
}

/// Returns the staging progress, or `None` if staging has not started.
pub fn progress() -> Option<Progress> {
    serde_json::from_slice(&std::fs::read(PROGRESS).ok()?).ok()
}

/// Removes the progress of an earlier staging run.
pub fn begin() {
    let _ = std::fs::remove_file(PROGRESS);
}

/// Stores a boot request for [`run`] to carry out.
pub fn order(order: &Order) -> anyhow::Result<()> {
    Ok(crate::files::set_note(
        Path::new(ORDER),
        &serde_json::to_string(order)?,
    )?)
}

fn read<T: serde::de::DeserializeOwned>(path: PathBuf) -> anyhow::Result<T> {
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_slice(&bytes).with_context(|| format!("cannot parse {}", path.display()))
}

/// Makes the requested version the next boot entry. This runs just before the reboot, so that any
/// earlier restart still boots the current version.
async fn start() -> anyhow::Result<()> {
    let order: Order = read(ORDER.into())?;
    // An agent that exited right after this step repeats it, so undo any earlier run first.
    stay().await?;
    let running = os_version();
    let esp = Esp::booted()
        .await?
        .context("this machine does not boot from its own disk")?;
    firmware::forget_choices();
    let there = boot_loader::all(esp.path())?;
    let ready = read::<Manifest>(Path::new(paths::STAGED_RELEASE).join(READY)).ok();
    let staged = ready.filter(|manifest| manifest.version == order.version);
    let rollback = staged.is_none() && System::look().previous_version() == Ok(order.version);
    let (image, own, floor) = match staged {
        Some(manifest) => (
            manifest.start.image,
            manifest.start.arguments,
            manifest.floor,
        ),
        None => before(esp.path(), order.version)?,
    };
    ensure!(
        esp.path().join(&image).exists(),
        "version {} is incomplete: its kernel image is missing",
        order.version
    );
    // Reuse the kernel arguments of the current boot entry. Arguments that already failed on this
    // machine would make the new version fail too.
    let command_line = cmdline::read();
    let usr = esp::usr_hash(&command_line).unwrap_or_default();
    let runs = esp::kernel_image(esp.path(), usr)?;
    let what = What {
        image,
        version: Some(order.version),
        arguments: kernel_arguments::with(&own, starts::added(&there, &runs.path)),
    };
    let start = Start::next(&there, what, order.works.heard);
    let now = Record::last().map(|last| last.floor()).unwrap_or_default();
    let record = Record {
        rollback,
        ..Record::of(&start, running, now, floor, &order.by, order.works)
    };
    match record.keep() {
        // The running version may be the reason why the state partition is full. The boot loader still counts the tries.
        Err(error) if rollback => tracing::warn!("rolling back without a trial record: {error:#}"),
        written => written?,
    }
    boot_loader::add(esp.path(), &start)
}

/// Returns the kernel image path, command line and minimum version for the previous version. Its
/// kernel image is the only other one on the ESP.
fn before(root: &Path, version: Version) -> anyhow::Result<(String, String, Version)> {
    let running = cmdline::read();
    let usr = esp::usr_hash(&running);
    let mut others = esp::kernel_images(root)
        .into_iter()
        .filter(|image| esp::usr_hash(&image.arguments) != usr);
    let image = others
        .next()
        .filter(|_| other(os_version()) == Some(version));
    let image = image.with_context(|| format!("version {version} is not installed on this machine"))?;
    Ok((image.path, image.arguments, Version::default()))
}

/// Cancels the last boot request, because the machine did not reboot after all.
async fn stay() -> anyhow::Result<()> {
    let Some(esp) = Esp::booted().await? else {
        return Ok(());
    };
    take_back(esp.path(), os_version())?;
    let ordered = Record::last().filter(|record| record.boot == crate::boot::boot_id());
    ordered.map_or(Ok(()), |record| record.called_off().keep())
}

/// Removes every OS version except the running one, and the config's kernel arguments. A reset
/// needs this because it wipes the state that records which version is safe to roll back to.
pub(crate) async fn forget_others(disk: &Path) -> anyhow::Result<()> {
    let command_line = cmdline::read();
    let usr =
        esp::usr_hash(&command_line).context("the kernel command line has no usrhash=, so the running system cannot be identified")?;
    write::plain_start(Esp::mount(Path::new(esp::OWN)).await?.path(), usr)?;
    slot::clear_all(disk, usr).await
}

/// Removes the pending boot entry of another version.
fn take_back(root: &Path, running: Version) -> anyhow::Result<()> {
    let there = boot_loader::all(root)?;
    let ordered = |start: &&Start| {
        start.is_try() && start.what.version.is_some_and(|version| version != running)
    };
    starts::first(&there)
        .filter(ordered)
        .map_or(Ok(()), |start| boot_loader::remove(root, start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_is_the_higher_of_the_images_and_the_stored_one() {
        let image = "IMAGE_VERSION=1.3.0\nMACHINED_RELEASE_FLOOR=1.1.0\n";
        let stored = |floor: &str| Record {
            floor: floor.parse().unwrap(),
            ..Record::default()
        };
        assert_eq!(floor(None, image).to_string(), "1.1.0");
        assert_eq!(floor(Some(&stored("1.0.0")), image).to_string(), "1.1.0");
        assert_eq!(floor(Some(&stored("1.2.0")), image).to_string(), "1.2.0");
        assert_eq!(floor(None, "IMAGE_VERSION=1.3.0\n"), Version::default());
    }

    #[test]
    fn an_upgrade_that_was_called_off_is_neither_on_trial_nor_a_failure() {
        let version = |text: &str| text.parse::<Version>().unwrap();
        let ordered = Record {
            to: Some(version("1.2.0")),
            floor: version("1.0.0"),
            raises_floor: version("1.2.0"),
            ..Record::default()
        };
        let trying = |record: &Record| {
            System {
                trial: Some(record.clone()),
                ..System::default()
            }
            .trying()
        };
        assert_eq!(trying(&ordered), ordered.to);
        let left = ordered.called_off();
        assert_eq!((trying(&left), left.floor()), (None, version("1.0.0")));
        assert_eq!(left.seen_by(version("1.1.0"), false).outcome, None);
    }

    #[test]
    fn only_the_entry_of_an_ordered_version_is_taken_back() {
        let root = tempfile::tempdir().unwrap();
        let all = || boot_loader::all(root.path()).unwrap();
        for version in ["1.1.0", "1.2.0"] {
            let what = What {
                image: version.to_owned(),
                version: version.parse().ok(),
                arguments: None,
            };
            boot_loader::add(
                root.path(),
                &Start::next(&all(), what, starts::Heard::default()),
            )
            .unwrap();
        }
        let running = all().remove(0);
        for _ in 0..2 {
            take_back(root.path(), "1.1.0".parse().unwrap()).unwrap();
            assert_eq!(all(), std::slice::from_ref(&running));
        }
    }

    #[test]
    fn the_other_version_is_told_by_its_partition() {
        let version = |text: &str| text.parse::<Version>().unwrap();
        let names = |names: &[&str]| {
            names
                .iter()
                .map(|name| (*name).to_owned())
                .collect::<Vec<_>>()
                .into_iter()
        };
        let all = [
            "esp",
            "usr-1.1.0",
            "usr-verity-1.1.0",
            "usr-1.2.0",
            "usr-verity-1.2.0",
            "etcd",
            "state",
        ];
        assert_eq!(
            other_of(names(&all), version("1.2.0")),
            Some(version("1.1.0"))
        );
        assert_eq!(
            other_of(names(&all), version("1.1.0")),
            Some(version("1.2.0"))
        );
        assert_eq!(
            other_of(names(&["usr-1.1.0", "_empty"]), version("1.1.0")),
            None
        );
    }
}
