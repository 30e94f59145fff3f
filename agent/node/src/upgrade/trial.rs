//! Runs the health checks of a trial boot, which tests a new OS version, new kernel arguments or a
//! new set of extensions.
//!
//! systemd starts this before the agent in any boot that the boot loader counts. The outcome of the
//! last trial is stored for the agent to read.

mod early_failure;
mod health;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use machine_plan::formats::os_version::OsVersion;
use machine_plan::health::snapshot::HealthSnapshot;
use machine_plan::upgrade::boot_entries::{
    self, BOOT_COUNT_PATH_VARIABLE, BootEntry, BootEntryStatus,
};
pub use machine_plan::upgrade::trial::TrialOutcome;
use machine_plan::upgrade::trial::{TrialProgress, health_check_for_trial_boot};
use serde::{Deserialize, Serialize};

pub(crate) use self::early_failure::fail_trial_without_state;
pub use self::health::sample_health;
use crate::conditions::{Condition, ConditionKind};
use crate::files;
use crate::host::firmware::read_variable;
use crate::host::hardware_watchdog;
use crate::host::image;
use crate::host::systemd::Systemd;
use crate::ledger::Ledger;
use crate::paths;
use crate::paths::per_boot_note_path;
use crate::time::now_ms;
use crate::upgrade::boot_loader::partitions::BootPartitions;
use crate::upgrade::{boot_loader, extension_boot};
use crate::{boot, durable};

/// How often the health checks run.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The stored record of the last trial boot. Newer agents may add fields, which older agents
/// ignore.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialRecord {
    /// The format version of this record, currently 1.
    pub version: u32,
    /// The number of the boot entry on trial.
    pub number: u32,
    /// The OS version that ran before the trial.
    pub from: OsVersion,
    /// The extension level of that version. Older agents do not record this.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub from_level: String,
    /// The OS version on trial, or `None` if the version does not change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<OsVersion>,
    /// The minimum OS version that the machine may roll back to.
    #[serde(default)]
    pub floor: OsVersion,
    /// The minimum OS version that applies once this trial has passed.
    #[serde(default)]
    pub raises_floor: OsVersion,
    /// Whether this is a manual rollback to the version that ran before.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rollback: bool,
    /// The name of the user who requested the upgrade.
    #[serde(default)]
    pub by: String,
    /// The ID of the boot in which the upgrade was requested.
    #[serde(default)]
    pub boot: String,
    /// The machine's health when the upgrade was requested.
    #[serde(default)]
    pub before: HealthSnapshot,
    /// The number of times that the machine has booted the entry on trial.
    #[serde(default)]
    pub starts: u32,
    /// The health check that the trial is still waiting for.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub waits: String,
    /// The result of the trial, or `None` while it is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<TrialOutcome>,
    /// The ID of the boot in which the rollback was first reported.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub told: String,
}

impl TrialRecord {
    const VERSION: u32 = 1;

    /// Creates the trial record for an upgrade that is being requested now.
    pub fn new(
        entry: &BootEntry,
        from: OsVersion,
        min_version: OsVersion,
        next_min_version: OsVersion,
        by: &str,
        before: HealthSnapshot,
    ) -> Self {
        Self {
            version: Self::VERSION,
            number: entry.number,
            from,
            to: entry.target.version,
            floor: min_version,
            raises_floor: next_min_version,
            by: by.to_owned(),
            boot: boot::boot_id(),
            before,
            ..Self::default()
        }
    }

    /// Returns the trial record for this boot entry. If the stored record is for another entry,
    /// creates a new record that keeps the minimum allowed version.
    fn for_boot_entry(last: Option<Self>, entry: &BootEntry) -> Self {
        let last = last.unwrap_or_default();
        let mut record = if last.number == entry.number {
            last
        } else {
            Self {
                version: Self::VERSION,
                number: entry.number,
                to: entry.target.version,
                floor: last.min_rollback_version(),
                ..Self::default()
            }
        };
        (record.starts, record.outcome) = (entry.boot_attempts(), None);
        record
    }

    /// Returns the record to store when an upgrade is cancelled before the reboot. It keeps only the
    /// minimum allowed version.
    #[must_use]
    pub fn record_after_cancellation(&self) -> Self {
        Self {
            version: Self::VERSION,
            floor: self.min_rollback_version(),
            ..Self::default()
        }
    }

    /// Saves the record if the trial is for an OS version; kernel argument trials have no record.
    /// Errors are only logged, because a full disk must not decide the outcome.
    fn save_progress(&self, entry: &BootEntry) {
        if entry.target.version.is_some()
            && let Err(error) = self.save()
        {
            tracing::warn!("{error:#}");
        }
    }

    /// Loads the record of the last trial boot. Returns `None` if it is missing or unreadable.
    pub fn load() -> Option<Self> {
        Self::read(Path::new(paths::TRIAL_BOOT_RECORD_FILE))
    }

    pub(crate) fn read(path: &Path) -> Option<Self> {
        let record: Self = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
        (record.version == Self::VERSION).then_some(record)
    }

    /// Writes the trial record to disk. The record is durable when this returns.
    pub fn save(&self) -> anyhow::Result<()> {
        self.write(Path::new(paths::TRIAL_BOOT_RECORD_FILE))
    }

    fn write(&self, path: &Path) -> anyhow::Result<()> {
        let bytes = serde_json::to_vec(self)?;
        durable::write_atomically(path, &bytes, 0o600)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Whether an agent from before health windows, sealed rollout records and a persistent `/opt`
    /// requested this trial. Such an agent records no health endpoints.
    pub fn started_by_older_agent(&self) -> bool {
        self.before.healthy.is_none()
    }

    /// Whether the machine has restarted since this trial was requested, and the trial has not run.
    fn never_ran(&self, boot: &str) -> bool {
        self.boot != boot && self.starts == 0 && self.outcome.is_none()
    }

    /// Returns the minimum OS version that the machine may roll back to.
    pub fn min_rollback_version(&self) -> OsVersion {
        match &self.outcome {
            Some(TrialOutcome { kept: true, .. }) => self.floor.max(self.raises_floor),
            _ => self.floor,
        }
    }

    /// Fills in a missing outcome from the version that is running now. A version that failed
    /// before its agent started has recorded no outcome. `on_trial` is whether this boot is a trial
    /// boot.
    #[must_use]
    pub fn with_inferred_outcome(mut self, running: OsVersion, on_trial: bool) -> Self {
        let other = self
            .to
            .filter(|_| self.outcome.is_none() && self.boot != boot::boot_id());
        let Some(to) = other else { return self };
        self.outcome =
            TrialOutcome::from_booted_version(to, running, on_trial, self.starts, now_ms());
        if let Some(outcome) = self.outcome.as_mut().filter(|outcome| !outcome.kept)
            && let Some(why) = early_failure::stored_reason(self.number, to)
        {
            outcome.why = why;
        }
        self
    }
}

/// Returns the `UpgradeFailed` condition if the last upgrade was rolled back. The condition is
/// reported for one boot only, so another reboot clears it.
pub fn upgrade_failed_condition() -> Option<Condition> {
    let mut record =
        TrialRecord::load()?.with_inferred_outcome(image::os_version(), is_trial_boot());
    let to = record.to?;
    let outcome = record.outcome.clone().filter(|outcome| !outcome.kept)?;
    if record.told.is_empty() {
        record.told = boot::boot_id();
        if let Err(error) = record.save() {
            tracing::warn!("{error:#}");
        }
    }
    if record.told != boot::boot_id() {
        return None;
    }
    let object = format!("version {to}");
    Some(Condition::new(
        ConditionKind::UpgradeFailed,
        object,
        format!(
            "this machine rolled back to {}: {}",
            record.from, outcome.why
        ),
    ))
}

/// Returns the running version if it was kept without health checks. This happens if the firmware
/// cannot rename the boot entry, because the boot loader then does not count the boot.
pub fn version_kept_without_health_checks() -> Option<OsVersion> {
    let record = TrialRecord::load().filter(|record| record.never_ran(&boot::boot_id()))?;
    record
        .to
        .filter(|to| *to == image::os_version() && !is_trial_boot())
}

/// Returns the running version if [an older agent](TrialRecord::started_by_older_agent) started the
/// upgrade to it.
pub fn running_version_if_upgraded_by_older_agent() -> Option<OsVersion> {
    let record = TrialRecord::load().filter(TrialRecord::started_by_older_agent)?;
    record.to.filter(|to| *to == image::os_version())
}

/// Whether this boot started as a trial boot, even if the trial has ended since.
pub fn is_trial_boot() -> bool {
    counted_entry_name().is_some()
}

/// Whether this boot still has to pass its health checks. The initrd creates the marker file.
pub fn trial_in_progress() -> bool {
    Path::new(hardware_watchdog::TRIAL_DROP_IN).exists()
}

/// Returns the file name of the boot entry on trial, or `None` if this is not a trial boot.
fn counted_entry_name() -> Option<String> {
    // The value is in UTF-16.
    let path: Vec<u8> = read_variable(BOOT_COUNT_PATH_VARIABLE)?
        .into_iter()
        .filter(|byte| *byte != 0)
        .collect();
    let path = String::from_utf8(path).ok()?;
    path.rsplit('\\').next().map(str::to_owned)
}

/// Runs the health checks of a trial boot. Keeps the boot entry if everything that worked before
/// works again, and otherwise reboots into the previous entry.
pub async fn run_trial() -> anyhow::Result<()> {
    let Some(name) = counted_entry_name() else {
        return Ok(());
    };
    let Some(mut entry) = restore_boot_attempts(&name).await? else {
        // An earlier run confirmed the entry and exited before it could finish.
        return finish_trial().await;
    };
    early_failure::delete_stored_reason();
    hardware_watchdog::enable_for_trial_boot().await;
    let mut record = TrialRecord::for_boot_entry(TrialRecord::load(), &entry);
    record.save_progress(&entry);
    let ledger = Ledger::open(Path::new(paths::LEDGER_DIR), boot::ledger_clock_fn()).ok();
    let changed_set = extension_boot::trial_of(&entry).filter(|_| entry.target.version.is_none());
    let before = changed_set
        .as_ref()
        .map_or(&record.before, |trial| &trial.before);
    let mut check = health_check_for_trial_boot(&entry, before.clone(), changed_set.is_some());
    let subject = describe_entry(&entry, changed_set.is_some());
    let started = Instant::now();
    let outcome = loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let sample = sample_health(ledger.as_ref()).await;
        match check.evaluate_sample(&sample, started.elapsed()) {
            TrialProgress::Waiting(reason) if reason == record.waits => {}
            TrialProgress::Waiting(reason) => {
                tracing::info!(
                    "waiting for {subject} to pass its trial boot health checks: {reason}"
                );
                record.waits = reason;
                record.save_progress(&entry);
            }
            TrialProgress::Done(result) => {
                break TrialOutcome::from_health_checks(result, now_ms());
            }
        }
    };
    let (passed, why) = (outcome.kept, outcome.why.clone());
    record.outcome = Some(outcome);
    if !passed {
        // Save the reason first, so that it is on record by the time the entry is rejected.
        record.save_progress(&entry);
        extension_boot::record_failure(&entry, &why);
    }
    entry = conclude_entry(&entry, passed).await?;
    if passed {
        record.save_progress(&entry);
        let message = format!("{subject} passed its health checks and is kept");
        tracing::info!("{message}");
        boot::write_to_consoles(&format!("machined: {message}"));
        return finish_trial().await;
    }
    let message = format!("rolling back because {subject} failed its health checks: {why}");
    tracing::error!("{message}");
    boot::write_to_consoles(&format!("machined: {message}"));
    Systemd::default()
        .reboot_without_logind()
        .await
        .context("cannot reboot to roll back after the trial boot failed its health checks")
}

/// Ends a successful trial: restores the normal watchdog, and has the agent apply this version's
/// cluster objects.
async fn finish_trial() -> anyhow::Result<()> {
    if let Err(error) = extension_boot::record_success() {
        tracing::warn!("cannot store that this boot's extensions work: {error}");
    }
    hardware_watchdog::restore_after_trial_boot().await;
    Ok(files::remove_per_boot_note(&per_boot_note_path("applied"))?)
}

fn describe_entry(entry: &BootEntry, changes_extensions: bool) -> String {
    match entry.target.version {
        Some(version) => format!("version {version}"),
        None if changes_extensions => "the new set of extensions".to_owned(),
        None => "the kernel with the new arguments".to_owned(),
    }
}

/// Returns the boot entry on trial, after restoring all its boot attempts. This boot got as far as
/// the trial, which does its own counting.
async fn restore_boot_attempts(name: &str) -> anyhow::Result<Option<BootEntry>> {
    let Some(esp) = BootPartitions::mount_if_booted_from_disk().await? else {
        return Ok(None);
    };
    // Match by number, because the counter in the file name changes with each boot and in this
    // function.
    let number = boot_entries::parse_entry_number(name);
    let entries = boot_loader::list_and_repair_entries(esp.mount_point())?.into_iter();
    let mut on_trial = entries
        .filter(|entry| Some(entry.number) == number && entry.status != BootEntryStatus::Good);
    let Some(entry) = on_trial.next() else {
        return Ok(None);
    };
    let restored = entry.with_tries_restored();
    boot_loader::rename_entry(esp.mount_point(), &entry, &restored)?;
    esp.copy_to_mirror().await?;
    Ok(Some(restored))
}

async fn conclude_entry(entry: &BootEntry, passed: bool) -> anyhow::Result<BootEntry> {
    let esp = BootPartitions::mount_if_booted_from_disk()
        .await?
        .context("cannot store the result of the trial boot: cannot find the boot partition")?;
    let concluded = if passed {
        boot_loader::mark_entry_good(esp.mount_point(), entry)?;
        entry.marked_good()
    } else {
        boot_loader::rename_entry(esp.mount_point(), entry, &entry.marked_failed())?;
        entry.marked_failed()
    };
    esp.copy_to_mirror().await?;
    Ok(concluded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trial_outcome_is_derived_from_the_version_that_booted() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("trial");
        let version = |text: &str| text.parse::<OsVersion>().unwrap();
        let record = TrialRecord {
            version: 1,
            number: 2,
            from: version("1.1.0"),
            to: Some(version("1.2.0")),
            boot: "one".to_owned(),
            ..TrialRecord::default()
        };
        record.write(&path).unwrap();
        // Unknown fields, as written by a newer agent, are ignored.
        let text =
            std::fs::read_to_string(&path)
                .unwrap()
                .replacen('{', "{\"colour\":\"green\",", 1);
        durable::write_atomically(&path, text.as_bytes(), 0o600).unwrap();
        let read = TrialRecord::read(&path).unwrap();
        assert_eq!(read, record);
        assert!(record.never_ran("two") && !record.never_ran("one"));

        let outcome = |running: &str, tried| {
            record
                .clone()
                .with_inferred_outcome(version(running), tried)
                .outcome
        };
        assert_eq!(
            outcome("1.2.0", true),
            None,
            "the new version is still on trial"
        );
        assert!(
            outcome("1.2.0", false).unwrap().kept,
            "power failed before the outcome was recorded"
        );
        let rolled_back = outcome("1.1.0", false).unwrap();
        assert!(
            !rolled_back.kept && rolled_back.why.contains("failed to boot"),
            "{rolled_back:?}"
        );
        let before_reboot = TrialRecord {
            boot: boot::boot_id(),
            ..record.clone()
        };
        assert_eq!(
            before_reboot
                .with_inferred_outcome(version("1.1.0"), false)
                .outcome,
            None,
            "the machine has not rebooted yet"
        );
        let kept = TrialRecord {
            outcome: outcome("1.2.0", false),
            raises_floor: version("1.0.0"),
            ..record
        };
        assert_eq!(kept.min_rollback_version(), version("1.0.0"));
        let target = boot_entries::BootTarget {
            extensions: None,
            image: "EFI/machined/1.3.0.efi".to_owned(),
            version: Some(version("1.3.0")),
            arguments: None,
        };
        let next = BootEntry::new_trial_entry(
            &[],
            target,
            machine_plan::health::snapshot::GatewayAndPeerReachability::default(),
        );
        let lost = TrialRecord::for_boot_entry(Some(kept.clone()), &next);
        assert_eq!(
            (lost.to, lost.floor),
            (next.target.version, version("1.0.0"))
        );
        let known = TrialRecord::for_boot_entry(
            Some(TrialRecord {
                number: next.number,
                ..kept.clone()
            }),
            &next,
        );
        assert_eq!(known.raises_floor, kept.raises_floor);
        durable::write_atomically(&path, b"{\"version\":2}", 0o600).unwrap();
        assert_eq!(TrialRecord::read(&path), None);
    }
}
