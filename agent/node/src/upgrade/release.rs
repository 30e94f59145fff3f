//! Stages an OS release in the inactive A/B slot and reports the installed versions. The agent
//! receives the file; the privileged `machined-release@` unit writes it to disk.

mod config_check;
mod extensions;
mod grpc_status;
mod receive;
mod slot;
mod write;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use machine_plan::formats::os_version::OsVersion;
use machine_plan::health::snapshot::HealthSnapshot;
use machine_plan::provision::reinstall::RecordedOsVersions;
use machine_plan::storage::layout::DiskLayout;
use machine_plan::upgrade::boot_entries::{self, BootEntry, BootTarget};
use machine_plan::upgrade::minor_versions::BundledMinorVersions;
use machine_plan::upgrade::release::{LastUpgradeTrial, OsSlots, ReleaseManifest, RollbackError};
use serde::{Deserialize, Serialize};

use crate::durable;
use crate::extensions::ExtensionStore;
use crate::host::cmdline;
use crate::host::firmware;
use crate::host::image::{self, os_release, os_release_value, os_version};
use crate::paths;
use crate::storage::system_disks;
use crate::upgrade::boot_loader::esp;
use crate::upgrade::boot_loader::partitions::BootPartitions;
use crate::upgrade::trial::{self, TrialRecord};
use crate::upgrade::{boot_loader, extension_boot, kernel_arguments};

pub use config_check::{inactive_slot_config_problems, run_config_compatibility_check};
pub use receive::{ReceiveError, extract_release_chunk, receive_release};
pub(crate) use slot::EMPTY_SLOT_NAME;

/// The file in which the helper reports staging progress to the agent.
const PROGRESS_PATH: &str = "/run/machined/release";

/// The manifest file that marks a release as completely received.
pub const RECEIVED_MANIFEST_FILE: &str = "received.json";

/// The manifest file that marks a release as written to the inactive slot and bootable.
const STAGED_MANIFEST_FILE: &str = "ready.json";

/// The file in which the agent passes a `BootVersionRequest` to the helper.
const BOOT_REQUEST_PATH: &str = "/run/machined/release-order";

/// The name prefix of `/usr` partitions.
const USR_PARTITION_PREFIX: &str = "usr-";

/// The progress of writing a release to the inactive slot.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StagingProgress {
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
pub struct InstalledVersions {
    /// The version of the running OS.
    pub running: OsVersion,
    /// The version in the inactive slot.
    pub inactive: Option<OsVersion>,
    /// The minor versions that the inactive slot bundles, if that slot was staged and has not been
    /// booted since.
    pub inactive_minors: Option<BundledMinorVersions>,
    /// The extension level of the running OS.
    pub level: String,
    /// The extension level of the version in the inactive slot. Empty if it is unknown.
    pub inactive_level: String,
    /// The version that was last staged from a release file.
    pub last_staged: Option<OsVersion>,
    /// The minimum version that an upgrade or rollback may install.
    pub min_version: OsVersion,
    /// Whether the machine booted through the boot loader on its own disk.
    pub boots_from_disk: bool,
    /// How the disks store the etcd and state volumes. A release must support this layout.
    pub disk_layout: DiskLayout,
    /// The record of the last trial boot and its outcome.
    pub trial: Option<TrialRecord>,
    /// Whether the current boot is a trial boot that has not passed its health checks yet.
    pub on_trial: bool,
    /// The free space in `staging_dir`, in bytes.
    pub free_bytes: u64,
    /// The directory in which releases are received.
    pub staging_dir: PathBuf,
    /// The PEM file with the trusted root keys for release signatures.
    pub roots_path: PathBuf,
    /// The serial number of the key list that this image was built with. Older lists are revoked.
    pub min_keys_serial: u32,
}

impl InstalledVersions {
    /// Reads the current state from the machine.
    pub fn observe() -> Self {
        let (running, os_release) = (os_version(), os_release());
        let trial = TrialRecord::load()
            .map(|record| record.with_inferred_outcome(running, trial::is_trial_boot()));
        let free = rustix::fs::statvfs(paths::STATE_DIR)
            .map_or(0, |stats| stats.f_bavail.saturating_mul(stats.f_frsize));
        let (other, staged_manifest) = (
            inactive_version(running),
            read_json::<ReleaseManifest>(
                Path::new(paths::STAGED_RELEASE_DIR).join(STAGED_MANIFEST_FILE),
            )
            .ok(),
        );
        let staged = staged_manifest
            .iter()
            .map(|staged| (staged.version, &staged.extension_level));
        let mut levels = staged.chain(trial.iter().map(|trial| (trial.from, &trial.from_level)));
        let inactive_level = levels.find(|(version, _)| Some(*version) == other);
        Self {
            running,
            inactive: other,
            level: image::extension_level(),
            inactive_level: inactive_level
                .map(|(_, level)| level.clone())
                .unwrap_or_default(),
            last_staged: staged_manifest
                .as_ref()
                .map(|staged_manifest| staged_manifest.version),
            inactive_minors: staged_manifest
                .filter(|staged_manifest| Some(staged_manifest.version) == other)
                .map(|staged_manifest| staged_manifest.bundled_minors()),
            min_version: min_allowed_version(trial.as_ref(), &os_release),
            boots_from_disk: firmware::read_variable(esp::BOOT_PARTITION_EFI_VARIABLE).is_some(),
            disk_layout: system_disks::current_layout(),
            trial,
            on_trial: trial::trial_in_progress(),
            free_bytes: free,
            staging_dir: PathBuf::from(paths::STAGED_RELEASE_DIR),
            roots_path: PathBuf::from(paths::RELEASE_ROOTS_FILE),
            min_keys_serial: image::min_keys_serial(),
        }
    }

    /// Returns the version that a rollback boots, or the reason why there is none.
    pub fn rollback_target_version(&self) -> Result<OsVersion, RollbackError> {
        let last_trial_of = |record: &TrialRecord| {
            let failed = record.outcome.as_ref().filter(|outcome| !outcome.kept);
            Some(LastUpgradeTrial {
                from: record.from,
                to: record.to?,
                rollback: record.rollback,
                failure: failed.map(|outcome| outcome.why.clone()),
            })
        };
        let slots = OsSlots {
            running: self.running,
            inactive: self.inactive,
            last_staged: self.last_staged,
            last_trial: self.trial.as_ref().and_then(last_trial_of),
        };
        slots.rollback_target_version()
    }

    /// Returns the version whose trial boot has no outcome yet, if any.
    pub fn version_on_trial(&self) -> Option<OsVersion> {
        self.trial
            .as_ref()
            .filter(|trial| trial.outcome.is_none())
            .and_then(|trial| trial.to)
    }
}

/// Reads the slots' history from a state partition that is mounted at `var`.
pub(crate) fn read_recorded_os_versions(var: &Path) -> RecordedOsVersions {
    let trial = TrialRecord::read(&paths::path_under_state_mount(
        var,
        paths::TRIAL_BOOT_RECORD_FILE,
    ))
    .unwrap_or_default();
    let staged = read_json::<ReleaseManifest>(
        paths::path_under_state_mount(var, paths::STAGED_RELEASE_DIR).join(STAGED_MANIFEST_FILE),
    )
    .ok();
    let (confirmed, on_trial) = match (&trial.outcome, trial.to) {
        (Some(outcome), Some(to)) => (Some(if outcome.kept { to } else { trial.from }), false),
        (_, to) => (None, to.is_some()),
    };
    RecordedOsVersions {
        kept: confirmed,
        staged: staged.map(|staged| staged.version).filter(|_| !on_trial),
        minimum_version: trial.min_rollback_version(),
    }
}

/// A request to boot another OS version.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BootVersionRequest {
    /// The version to boot.
    pub version: OsVersion,
    /// The name of the requester.
    pub by: String,
    /// The machine's health when the request was made. It is recorded early because other machines
    /// take over its work before it reboots.
    pub works: HealthSnapshot,
}

/// Returns the lowest version that this machine installs. The image's own minimum also covers
/// machines that were never upgraded.
fn min_allowed_version(trial: Option<&TrialRecord>, os_release: &str) -> OsVersion {
    let stored = trial
        .map(TrialRecord::min_rollback_version)
        .unwrap_or_default();
    stored.max(os_release_value(os_release, "MACHINED_RELEASE_FLOOR"))
}

/// Returns the version in the inactive slot, based on the partition names.
pub fn inactive_version(running: OsVersion) -> Option<OsVersion> {
    inactive_version_on_all(&esp::system_disk_partition_names(), running)
}

/// On a mirror, a version counts only if both disks have its complete slot. Otherwise a power cut
/// during staging could lead to a version that only one disk can boot.
fn inactive_version_on_all(disks: &[Vec<String>], running: OsVersion) -> Option<OsVersion> {
    let version = inactive_version_among(disks.first()?.iter().cloned(), running)?;
    let slot = ["", "verity-"].map(|kind| format!("{USR_PARTITION_PREFIX}{kind}{version}"));
    let has_slot = |names: &Vec<String>| slot.iter().all(|name| names.contains(name));
    (disks.len() == 1 || disks.iter().all(has_slot)).then_some(version)
}

fn inactive_version_among(
    names: impl Iterator<Item = String>,
    running: OsVersion,
) -> Option<OsVersion> {
    let versions = names.filter_map(|name| {
        name.strip_prefix(USR_PARTITION_PREFIX)?
            .parse::<OsVersion>()
            .ok()
    });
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
    /// Makes the running version with another set of extensions the next boot entry.
    Extensions,
    /// Undoes `Start` or `Extensions`.
    Cancel,
}

/// Runs one step in the helper process.
pub async fn run_release_step(step: ReleaseStep) -> anyhow::Result<()> {
    match step {
        ReleaseStep::Write => {
            let written = write::stage_release(Path::new(paths::STAGED_RELEASE_DIR)).await;
            if let Err(error) = &written {
                // Free the disk space of the failed release.
                let _ = std::fs::remove_dir_all(paths::STAGED_RELEASE_DIR);
                report_progress(&StagingProgress {
                    failed: format!("{error:#}"),
                    ..StagingProgress::default()
                });
            }
            written
        }
        ReleaseStep::Check => config_check::check_config_with_inactive_slot().await,
        ReleaseStep::Start => select_requested_version().await,
        ReleaseStep::Extensions => extension_boot::select_requested_set().await,
        ReleaseStep::Cancel => cancel_boot_request().await,
    }
}

/// Writes the staging progress for the agent to read.
fn report_progress(progress: &StagingProgress) {
    let written = serde_json::to_vec(progress)
        .map(|bytes| durable::write_atomically(Path::new(PROGRESS_PATH), &bytes, 0o600));
    if !matches!(written, Ok(Ok(()))) {
        tracing::warn!("cannot write the release staging progress to {PROGRESS_PATH}");
    }
}

/// Returns the staging progress, or `None` if staging has not started.
pub fn staging_progress() -> Option<StagingProgress> {
    serde_json::from_slice(&std::fs::read(PROGRESS_PATH).ok()?).ok()
}

/// Removes the progress of an earlier staging run.
pub fn clear_staging_progress() {
    let _ = std::fs::remove_file(PROGRESS_PATH);
}

/// Stores a boot request for [`run_release_step`] to carry out.
pub fn store_boot_request(request: &BootVersionRequest) -> anyhow::Result<()> {
    Ok(crate::files::write_per_boot_note(
        Path::new(BOOT_REQUEST_PATH),
        &serde_json::to_string(request)?,
    )?)
}

fn read_json<T: serde::de::DeserializeOwned>(path: PathBuf) -> anyhow::Result<T> {
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_slice(&bytes).with_context(|| format!("cannot parse {}", path.display()))
}

/// Makes the requested version the next boot entry. This runs just before the reboot, so that any
/// earlier restart still boots the current version.
async fn select_requested_version() -> anyhow::Result<()> {
    let request: BootVersionRequest = read_json(BOOT_REQUEST_PATH.into())?;
    // An agent that exited right after this step repeats it, so undo any earlier run first.
    cancel_boot_request().await?;
    let (running, store) = (os_version(), ExtensionStore::default());
    let extensions = extensions::verified_set_for_inactive_version(&store)?;
    let esp = BootPartitions::mount_if_booted_from_disk()
        .await?
        .context("cannot boot another OS version: this machine does not boot from its own disk")?;
    firmware::clear_boot_overrides();
    let entries = boot_loader::list_and_repair_entries(esp.mount_point())?;
    let staged_manifest = read_json::<ReleaseManifest>(
        Path::new(paths::STAGED_RELEASE_DIR).join(STAGED_MANIFEST_FILE),
    )
    .ok();
    let staged = staged_manifest.filter(|manifest| manifest.version == request.version);
    let rollback = staged.is_none()
        && InstalledVersions::observe().rollback_target_version() == Ok(request.version);
    let (image, embedded_cmdline, release_min) = match staged {
        Some(manifest) => (
            manifest.start.image,
            manifest.start.arguments,
            manifest.floor,
        ),
        None => previous_kernel_image(esp.mount_point(), request.version)?,
    };
    ensure!(
        esp.mount_point().join(&image).exists(),
        "OS version {} is incomplete: its kernel image is missing",
        request.version
    );
    // Reuse the kernel arguments of the current boot entry. Arguments that already failed on this
    // machine would make the new version fail too.
    let command_line = cmdline::read();
    let usr = esp::usr_hash(&command_line).unwrap_or_default();
    let running_image = esp::find_kernel_image(esp.mount_point(), usr)?;
    let target = BootTarget {
        image,
        version: Some(request.version),
        extensions,
        arguments: kernel_arguments::extend_cmdline(
            &embedded_cmdline,
            boot_entries::last_good_config_kernel_args(&entries, &running_image.path),
        ),
    };
    let entry = BootEntry::new_trial_entry(&entries, target, request.works.heard);
    let current_min = TrialRecord::load()
        .map(|last| last.min_rollback_version())
        .unwrap_or_default();
    let record = TrialRecord {
        rollback,
        from_level: image::extension_level(),
        ..TrialRecord::new(
            &entry,
            running,
            current_min,
            release_min,
            &request.by,
            request.works.clone(),
        )
    };
    match record.save() {
        // A rollback must work even if the running version has filled the state partition. The boot
        // loader still counts the boot attempts.
        Err(error) if rollback => tracing::warn!(
            "cannot save the trial boot record; rolling back without a trial record: {error:#}"
        ),
        written => written?,
    }
    boot_loader::add_entry(esp.mount_point(), &entry)?;
    extensions::record_selected_set(&store, &entry, request.works, rollback);
    esp.copy_to_mirror().await
}

/// Returns the kernel image path, command line and minimum version for the previous version. Its
/// kernel image is the only other one on the ESP.
fn previous_kernel_image(
    root: &Path,
    version: OsVersion,
) -> anyhow::Result<(String, String, OsVersion)> {
    let running = cmdline::read();
    let usr = esp::usr_hash(&running);
    let mut others = esp::list_kernel_images(root)
        .into_iter()
        .filter(|image| esp::usr_hash(&image.arguments) != usr);
    let image = others
        .next()
        .filter(|_| inactive_version(os_version()) == Some(version));
    let image =
        image.with_context(|| format!("OS version {version} is not installed on this machine"))?;
    Ok((image.path, image.arguments, OsVersion::default()))
}

/// Cancels the last boot request, because the machine did not reboot after all.
async fn cancel_boot_request() -> anyhow::Result<()> {
    let Some(esp) = BootPartitions::mount_if_booted_from_disk().await? else {
        return Ok(());
    };
    remove_pending_entry(esp.mount_point(), os_version())?;
    extension_boot::remove_untried_entry(esp.mount_point(), &ExtensionStore::default())?;
    esp.copy_to_mirror().await?;
    let pending = TrialRecord::load().filter(|record| record.boot == crate::boot::boot_id());
    pending.map_or(Ok(()), |record| record.record_after_cancellation().save())
}

/// Removes every OS version except the running one, and the config's kernel arguments. A reset
/// needs this because it wipes the state that records which version is safe to roll back to.
pub(crate) async fn remove_other_versions() -> anyhow::Result<()> {
    let command_line = cmdline::read();
    let usr = esp::usr_hash(&command_line).context(
        "the kernel command line has no usrhash=, so the running system cannot be identified",
    )?;
    let esp = BootPartitions::mount().await?;
    write::reset_boot_entries(esp.mount_point(), usr)?;
    esp.copy_to_mirror().await?;
    for disk in esp.disks() {
        slot::mark_inactive_slots_empty(disk, usr).await?;
    }
    Ok(())
}

/// Removes the pending boot entry of another version.
fn remove_pending_entry(root: &Path, running: OsVersion) -> anyhow::Result<()> {
    let entries = boot_loader::list_and_repair_entries(root)?;
    let pending = |entry: &&BootEntry| {
        entry.is_on_trial()
            && entry
                .target
                .version
                .is_some_and(|version| version != running)
    };
    boot_entries::next_entry_to_boot(&entries)
        .filter(pending)
        .map_or(Ok(()), |entry| boot_loader::remove_entry(root, entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minimum_version_is_the_higher_of_the_image_value_and_stored_value() {
        let image = "IMAGE_VERSION=1.3.0\nMACHINED_RELEASE_FLOOR=1.1.0\n";
        let stored = |floor: &str| TrialRecord {
            floor: floor.parse().unwrap(),
            ..TrialRecord::default()
        };
        assert_eq!(min_allowed_version(None, image).to_string(), "1.1.0");
        assert_eq!(
            min_allowed_version(Some(&stored("1.0.0")), image).to_string(),
            "1.1.0"
        );
        assert_eq!(
            min_allowed_version(Some(&stored("1.2.0")), image).to_string(),
            "1.2.0"
        );
        assert_eq!(
            min_allowed_version(None, "IMAGE_VERSION=1.3.0\n"),
            OsVersion::default()
        );
    }

    #[test]
    fn cancelled_upgrade_is_neither_on_trial_nor_reported_as_failed() {
        let version = |text: &str| text.parse::<OsVersion>().unwrap();
        let requested = TrialRecord {
            to: Some(version("1.2.0")),
            floor: version("1.0.0"),
            raises_floor: version("1.2.0"),
            ..TrialRecord::default()
        };
        let trying = |record: &TrialRecord| {
            InstalledVersions {
                trial: Some(record.clone()),
                ..InstalledVersions::default()
            }
            .version_on_trial()
        };
        assert_eq!(trying(&requested), requested.to);
        let cancelled = requested.record_after_cancellation();
        assert_eq!(
            (trying(&cancelled), cancelled.min_rollback_version()),
            (None, version("1.0.0"))
        );
        assert_eq!(
            cancelled
                .with_inferred_outcome(version("1.1.0"), false)
                .outcome,
            None
        );
    }

    #[test]
    fn removing_the_pending_boot_entry_keeps_the_running_one_and_is_idempotent() {
        let root = tempfile::tempdir().unwrap();
        let all = || boot_loader::list_and_repair_entries(root.path()).unwrap();
        for version in ["1.1.0", "1.2.0"] {
            let target = BootTarget {
                extensions: None,
                image: version.to_owned(),
                version: version.parse().ok(),
                arguments: None,
            };
            boot_loader::add_entry(
                root.path(),
                &BootEntry::new_trial_entry(
                    &all(),
                    target,
                    machine_plan::health::snapshot::GatewayAndPeerReachability::default(),
                ),
            )
            .unwrap();
        }
        let running = all().remove(0);
        for _ in 0..2 {
            remove_pending_entry(root.path(), "1.1.0".parse().unwrap()).unwrap();
            assert_eq!(all(), std::slice::from_ref(&running));
        }
    }

    #[test]
    fn inactive_slot_version_is_read_from_its_partition_name() {
        let version = |text: &str| text.parse::<OsVersion>().unwrap();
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
            inactive_version_among(names(&all), version("1.2.0")),
            Some(version("1.1.0"))
        );
        assert_eq!(
            inactive_version_among(names(&all), version("1.1.0")),
            Some(version("1.2.0"))
        );
        assert_eq!(
            inactive_version_among(names(&["usr-1.1.0", "_empty"]), version("1.1.0")),
            None
        );
    }

    #[test]
    fn staged_version_counts_on_a_mirror_only_after_all_four_partitions_are_named() {
        let (running, new) = ("1.1.0".parse().unwrap(), "1.2.0".parse().unwrap());
        let slot = ["usr-1.2.0", "usr-verity-1.2.0"].map(str::to_owned);
        for named in 0..=4_usize {
            let mut disks = [
                slot[..named.min(2)].to_vec(),
                slot[..named.saturating_sub(2)].to_vec(),
            ];
            for _ in 0..2 {
                assert_eq!(
                    inactive_version_on_all(&disks, running),
                    (named == 4).then_some(new)
                );
                disks.reverse();
            }
        }
    }
}
