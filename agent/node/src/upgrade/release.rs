//! Another version of this system: what is known of those here, and how one gets beside the one that runs. The agent receives it;
//! systemd starts what writes to disks, with the rights for that.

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

/// Whose releases this system believes.
const ROOTS: &str = "/usr/share/machined/release-roots.pem";

/// How far the writing is, for the agent to read.
const PROGRESS: &str = "/run/machined/release";

/// Of a release that was received whole.
pub const RECEIVED: &str = "received.json";

/// Of one that is written, and could start.
const READY: &str = "ready.json";

/// Who has ordered what is started next.
const ORDER: &str = "/run/machined/release-order";

/// Names of partitions with a `/usr`.
const USR: &str = "usr-";

/// How far the writing is.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Progress {
    /// What is done now.
    pub step: String,
    /// Of all.
    pub percent: u32,
    /// Why it came to nothing; empty while it goes on.
    #[serde(default)]
    pub failed: String,
}

/// What there is of this system on a machine.
#[derive(Debug, Clone, Default)]
pub struct System {
    /// The version that runs.
    pub running: Version,
    /// The one beside it.
    pub other: Option<Version>,
    /// What the one beside it has, where it was prepared and has not run since.
    pub other_has: Option<Has>,
    /// The version that was last staged from a release file.
    pub last_staged: Option<Version>,
    /// Below which nobody goes back.
    pub floor: Version,
    /// Whether this machine's own disk decides what starts.
    pub own_disk: bool,
    /// The last version that had to prove itself, and what became of it.
    pub trial: Option<Record>,
    /// Whether it has yet to prove itself with what it was started with.
    pub on_trial: bool,
    /// Bytes that are free where releases are received.
    pub free: u64,
    /// Where that is.
    pub folder: PathBuf,
    /// Whose releases are believed: PEM.
    pub roots: PathBuf,
    /// The serial number of the key list that this image was built with. Older lists are revoked.
    pub min_keys_serial: u32,
}

impl System {
    /// As it is now.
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

    /// What runs, where it has yet to prove itself.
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

/// An order to start another version.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Order {
    /// Which.
    pub version: Version,
    /// Who gave it.
    pub by: String,
    /// What the machine did then: before it goes down others take that over.
    pub works: Works,
}

/// The lowest version that this machine installs. The image's own floor also covers machines that were never upgraded.
fn floor(trial: Option<&Record>, os_release: &str) -> Version {
    let stored = trial.map(Record::floor).unwrap_or_default();
    stored.max(setting(os_release, "MACHINED_RELEASE_FLOOR"))
}

/// The version beside it, by the names of partitions.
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
                // Its room is the machine's again.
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

/// For the agent to read.
fn tell(progress: &Progress) {
    let told = serde_json::to_vec(progress)
        .map(|bytes| durable::replace(Path::new(PROGRESS), &bytes, 0o600));
    if !matches!(told, Ok(Ok(()))) {
        tracing::warn!("cannot write {PROGRESS}");
    }
}

/// How far the writing is; none before it has begun.
pub fn progress() -> Option<Progress> {
    serde_json::from_slice(&std::fs::read(PROGRESS).ok()?).ok()
}

/// Forgets how far an earlier one was.
pub fn begin() {
    let _ = std::fs::remove_file(PROGRESS);
}

/// Keeps an order, for [`run`] to carry out.
pub fn order(order: &Order) -> anyhow::Result<()> {
    Ok(crate::files::set_note(
        Path::new(ORDER),
        &serde_json::to_string(order)?,
    )?)
}

fn read<T: serde::de::DeserializeOwned>(path: PathBuf) -> anyhow::Result<T> {
    let bytes = std::fs::read(&path).with_context(|| format!("read {}", path.display()))?;
    serde_json::from_slice(&bytes).with_context(|| format!("read {}", path.display()))
}

/// Has the boot loader start the ordered version next. Right before the machine restarts: until then any start is this version's.
async fn start() -> anyhow::Result<()> {
    let order: Order = read(ORDER.into())?;
    // An agent that ended right after this asks again.
    stay().await?;
    let running = os_version();
    let esp = Esp::booted()
        .await?
        .context("this machine's kernel comes from outside its disk")?;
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
        "version {} is not whole: its kernel image is missing",
        order.version
    );
    // Those that this machine was refused would cost the version.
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

/// The version that ran here before: its kernel image is the only other one.
fn before(root: &Path, version: Version) -> anyhow::Result<(String, String, Version)> {
    let running = cmdline::read();
    let usr = esp::usr_hash(&running);
    let mut others = esp::kernel_images(root)
        .into_iter()
        .filter(|image| esp::usr_hash(&image.arguments) != usr);
    let image = others
        .next()
        .filter(|_| other(os_version()) == Some(version));
    let image = image.with_context(|| format!("version {version} is not on this machine"))?;
    Ok((image.path, image.arguments, Version::default()))
}

/// Takes the last order back: the machine did not restart after all.
async fn stay() -> anyhow::Result<()> {
    let Some(esp) = Esp::booted().await? else {
        return Ok(());
    };
    take_back(esp.path(), os_version())?;
    let ordered = Record::last().filter(|record| record.boot == crate::boot::boot_id());
    ordered.map_or(Ok(()), |record| record.called_off().keep())
}

/// For a reset: of the disk's systems only the running one stays, without a config's kernel arguments. Which other one could be gone back
/// to is forgotten with the state.
pub(crate) async fn forget_others(disk: &Path) -> anyhow::Result<()> {
    let command_line = cmdline::read();
    let usr =
        esp::usr_hash(&command_line).context("the kernel does not say which system it runs")?;
    write::plain_start(Esp::mount(Path::new(esp::OWN)).await?.path(), usr)?;
    slot::clear_all(disk, usr).await
}

/// Removes the entry by which another version would start.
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
