//! Runs the health checks of a trial boot, which tests a new OS version or new kernel arguments.
//!
//! systemd starts this before the agent in any boot that the boot loader counts. The outcome of the
//! last trial is stored for the agent to read.

mod health;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use machine_plan::judge::{Terms, Verdict};
use machine_plan::release::Version;
use machine_plan::starts::{self, Proof, Start};
use machine_plan::trial::{HealthCheck, TrialStep, Works};
use serde::{Deserialize, Serialize};

pub use self::health::sample;
use crate::conditions::{Condition, Kind};
use crate::files;
use crate::host::firmware::variable;
use crate::host::hardware_watchdog;
use crate::host::image;
use crate::host::systemd::Systemd;
use crate::ledger::Ledger;
use crate::paths;
use crate::paths::note;
use crate::time::now_ms;
use crate::upgrade::boot_loader;
use crate::upgrade::boot_loader::esp::Esp;
use crate::{boot, durable};

/// The EFI variable with the path of the boot entry that the boot loader counted,
/// `\loader\entries\NAME`, as defined by systemd's boot loader interface.
const COUNTED: &str = "LoaderBootCountPath-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

/// How often the health checks run.
const LOOK: Duration = Duration::from_secs(10);

/// The result of a finished trial boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// Whether the trial passed, so that the machine keeps the new version.
    pub kept: bool,
    /// The reason why the trial failed. Empty if it passed.
    #[serde(default)]
    pub why: String,
    /// When the trial ended, in milliseconds since the Unix epoch.
    pub at_ms: i64,
}

/// The stored record of the last trial boot. Newer agents may add fields, which older agents
/// ignore.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The format version of this record, currently 1.
    pub version: u32,
    /// The number of the boot entry on trial.
    pub number: u32,
    /// The OS version that ran before the trial.
    pub from: Version,
    /// The OS version on trial, or `None` if the version does not change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Version>,
    /// The minimum OS version that the machine may roll back to.
    #[serde(default)]
    pub floor: Version,
    /// The minimum OS version that applies once this trial has passed.
    #[serde(default)]
    pub raises_floor: Version,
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
    pub before: Works,
    /// The number of times that the machine has booted the entry on trial.
    #[serde(default)]
    pub starts: u32,
    /// The health check that the trial is still waiting for.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub waits: String,
    /// The result of the trial, or `None` while it is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// The ID of the boot in which the rollback was first reported.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub told: String,
}

impl Record {
    const VERSION: u32 = 1;

    /// Creates the trial record for an upgrade that is being requested now.
    pub fn of(
        start: &Start,
        from: Version,
        floor: Version,
        raises_floor: Version,
        by: &str,
        before: Works,
    ) -> Self {
        Self {
            version: Self::VERSION,
            number: start.number,
            from,
            to: start.what.version,
            floor,
            raises_floor,
            by: by.to_owned(),
            boot: boot::boot_id(),
            before,
            ..Self::default()
        }
    }

    /// Returns the trial record for this boot entry. If the stored record is for another entry,
    /// creates a new record that keeps the minimum allowed version.
    fn of_start(last: Option<Self>, start: &Start) -> Self {
        let last = last.unwrap_or_default();
        let mut record = if last.number == start.number {
            last
        } else {
            Self {
                version: Self::VERSION,
                number: start.number,
                to: start.what.version,
                floor: last.floor(),
                ..Self::default()
            }
        };
        (record.starts, record.outcome) = (start.begun(), None);
        record
    }

    /// Returns the record to store when an upgrade is canceled before the reboot. It keeps only the
    /// minimum allowed version.
    #[must_use]
    pub fn called_off(&self) -> Self {
        Self {
            version: Self::VERSION,
            floor: self.floor(),
            ..Self::default()
        }
    }

    /// Saves the record if the trial is for an OS version; kernel argument trials have no record.
    /// Errors are only logged, because a full disk must not decide the outcome.
    fn told_of(&self, start: &Start) {
        if start.what.version.is_some()
            && let Err(error) = self.keep()
        {
            tracing::warn!("{error:#}");
        }
    }

    /// Loads the record of the last trial boot. Returns `None` if it is missing or unreadable.
    pub fn last() -> Option<Self> {
        Self::read(Path::new(paths::TRIAL_RECORD))
    }

    pub(crate) fn read(path: &Path) -> Option<Self> {
        let record: Self = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
        (record.version == Self::VERSION).then_some(record)
    }

    /// Writes the trial record to disk. The record is durable when this returns.
    pub fn keep(&self) -> anyhow::Result<()> {
        self.write(Path::new(paths::TRIAL_RECORD))
    }

    fn write(&self, path: &Path) -> anyhow::Result<()> {
        let bytes = serde_json::to_vec(self)?;
        durable::replace(path, &bytes, 0o600).with_context(|| format!("cannot write {}", path.display()))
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
    pub fn floor(&self) -> Version {
        match &self.outcome {
            Some(Outcome { kept: true, .. }) => self.floor.max(self.raises_floor),
            _ => self.floor,
        }
    }

    /// Fills in a missing outcome from the version that is running now. A version that failed
    /// before its agent started has recorded no outcome. `on_trial` is whether this boot is a trial
    /// boot.
    #[must_use]
    pub fn seen_by(mut self, running: Version, tried: bool) -> Self {
        let other = self
            .to
            .filter(|_| self.outcome.is_none() && self.boot != boot::boot_id());
        let Some(to) = other else { return self };
        let kept = to == running;
        if !kept || !tried {
            let why = match self.starts {
                _ if kept => String::new(),
                0 => "the new version failed to boot (its agent never started)"
                    .to_owned(),
                starts => format!("the new version booted {starts} times but never finished its health checks"),
            };
            self.outcome = Some(Outcome {
                kept,
                why,
                at_ms: now_ms(),
            });
        }
        self
    }
}

/// Returns the `UpgradeFailed` condition if the last upgrade was rolled back. It is reported for
/// one boot only: an operator who reboots again has seen it or does not mind.
pub fn failed() -> Option<Condition> {
    let mut record = Record::last()?.seen_by(image::os_version(), is_one());
    let to = record.to?;
    let outcome = record.outcome.clone().filter(|outcome| !outcome.kept)?;
    if record.told.is_empty() {
        record.told = boot::boot_id();
        if let Err(error) = record.keep() {
            tracing::warn!("{error:#}");
        }
    }
    if record.told != boot::boot_id() {
        return None;
    }
    let object = format!("version {to}");
    Some(Condition::new(
        Kind::UpgradeFailed,
        object,
        format!("this machine rolled back to {}: {}", record.from, outcome.why),
    ))
}

/// Returns the running version if it was kept without health checks. This happens if the firmware
/// cannot rename the boot entry, because the boot loader then does not count the boot.
pub fn kept_unchecked() -> Option<Version> {
    let record = Record::last().filter(|record| record.never_ran(&boot::boot_id()))?;
    record
        .to
        .filter(|to| *to == image::os_version() && !is_one())
}

/// Returns the running version if [an older agent](TrialRecord::started_by_older_agent) started the
/// upgrade to it.
pub fn upgraded_by_older_agent() -> Option<Version> {
    let record = Record::last().filter(Record::started_by_older_agent)?;
    record.to.filter(|to| *to == image::os_version())
}

/// Whether this boot started as a trial boot, even if the trial has ended since.
pub fn is_one() -> bool {
    counted().is_some()
}

/// Whether this boot still has to pass its health checks. The initrd creates the marker file.
pub fn goes_on() -> bool {
    Path::new(hardware_watchdog::TRIAL).exists()
}

/// Returns the file name of the boot entry on trial, or `None` if this is not a trial boot.
fn counted() -> Option<String> {
    // The value is in UTF-16.
    let path: Vec<u8> = variable(COUNTED)?
        .into_iter()
        .filter(|byte| *byte != 0)
        .collect();
    let path = String::from_utf8(path).ok()?;
    path.rsplit('\\').next().map(str::to_owned)
}

/// Runs the health checks of a trial boot. Keeps the boot entry if everything that worked before
/// works again, and otherwise reboots into the previous entry.
pub async fn run() -> anyhow::Result<()> {
    let Some(name) = counted() else { return Ok(()) };
    let Some(mut start) = given_back(&name).await? else {
        // An earlier run confirmed the entry and exited before it could finish.
        return over().await;
    };
    hardware_watchdog::during_trial().await;
    let mut record = Record::of_start(Record::last(), &start);
    record.told_of(&start);
    let mut before = Works {
        heard: start.heard,
        ..record.before.clone()
    };
    // Always require the agent, because the machine cannot be managed without it.
    before.units.insert(health::AGENT.to_owned());
    let ledger = Ledger::open(Path::new(paths::LEDGER), boot::clock()).ok();
    let terms = match start.what.version {
        Some(_) => Terms::SYSTEM,
        None => Terms::KERNEL_ARGUMENTS,
    };
    let (began, mut check) = (Instant::now(), HealthCheck::new(terms, before));
    let (kept, why) = loop {
        tokio::time::sleep(LOOK).await;
        let sample = sample(ledger.as_ref()).await;
        match check.observe(&sample, began.elapsed()) {
            TrialStep::Waiting(reason) if reason == record.waits => {}
            TrialStep::Waiting(reason) => {
                tracing::info!("checking the health of {}: {reason}", described(&start));
                record.waits = reason;
                record.told_of(&start);
            }
            TrialStep::Done(Verdict::Well) => break (true, String::new()),
            TrialStep::Done(Verdict::Sick(why)) => break (false, why),
            TrialStep::Done(Verdict::CannotTell(why)) => {
                break (false, format!("{why}, although the cause may be unrelated to this upgrade"));
            }
        }
    };
    record.outcome = Some(Outcome {
        kept,
        why: why.clone(),
        at_ms: now_ms(),
    });
    if !kept {
        // Save the reason first, so that it is on record by the time the entry is rejected.
        record.told_of(&start);
    }
    start = end(&start, kept).await?;
    if kept {
        record.told_of(&start);
        let told = format!("{} passed its health checks and is kept", described(&start));
        tracing::info!("{told}");
        boot::console(&format!("machined: {told}"));
        return over().await;
    }
    let told = format!(
        "rolling back because {} failed its health checks: {why}",
        described(&start)
    );
    tracing::error!("{told}");
    boot::console(&format!("machined: {told}"));
    Systemd::default().reboot().await.context("restart")
}

/// Ends a successful trial: restores the normal watchdog, and has the agent apply this version's
/// cluster objects.
async fn over() -> anyhow::Result<()> {
    hardware_watchdog::after_trial().await;
    Ok(files::forget_note(&note("applied"))?)
}

fn described(start: &Start) -> String {
    match start.what.version {
        Some(version) => format!("version {version}"),
        None => "the kernel with the new arguments".to_owned(),
    }
}

/// Returns the boot entry on trial, after restoring all its boot attempts. This boot got as far as
/// the trial, which does its own counting.
async fn given_back(name: &str) -> anyhow::Result<Option<Start>> {
    let Some(esp) = Esp::booted().await? else {
        return Ok(None);
    };
    // Match by number, because the counter in the file name changes with each boot and in this
    // function.
    let number = starts::number(name);
    let there = boot_loader::all(esp.path())?.into_iter();
    let mut tried =
        there.filter(|start| Some(start.number) == number && start.proof != Proof::Kept);
    let Some(start) = tried.next() else {
        return Ok(None);
    };
    let back = start.given_back();
    boot_loader::rename(esp.path(), &start, &back)?;
    Ok(Some(back))
}

async fn end(start: &Start, kept: bool) -> anyhow::Result<Start> {
    let esp = Esp::booted()
        .await?
        .context("cannot find the boot partition")?;
    if kept {
        boot_loader::keep(esp.path(), start)?;
        Ok(start.kept())
    } else {
        boot_loader::rename(esp.path(), start, &start.refused())?;
        Ok(start.refused())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_that_comes_back_says_what_became_of_the_other() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("trial");
        let version = |text: &str| text.parse::<Version>().unwrap();
        let record = Record {
            version: 1,
            number: 2,
            from: version("1.1.0"),
            to: Some(version("1.2.0")),
            boot: "one".to_owned(),
            ..Record::default()
        };
        record.write(&path).unwrap();
        // Unknown fields, as written by a newer agent, are ignored.
        let text =
            std::fs::read_to_string(&path)
                .unwrap()
                .replacen('{', "{\"colour\":\"green\",", 1);
        durable::replace(&path, text.as_bytes(), 0o600).unwrap();
        let read = Record::read(&path).unwrap();
        assert_eq!(read, record);
        assert!(record.never_ran("two") && !record.never_ran("one"));

        let outcome =
            |running: &str, tried| record.clone().seen_by(version(running), tried).outcome;
        assert_eq!(outcome("1.2.0", true), None, "the new version is still on trial");
        assert!(
            outcome("1.2.0", false).unwrap().kept,
            "power failed before the outcome was recorded"
        );
        let back = outcome("1.1.0", false).unwrap();
        assert!(!back.kept && back.why.contains("failed to boot"), "{back:?}");
        let waits = Record {
            boot: boot::boot_id(),
            ..record.clone()
        };
        assert_eq!(
            waits.seen_by(version("1.1.0"), false).outcome,
            None,
            "the machine has not rebooted yet"
        );
        let kept = Record {
            outcome: outcome("1.2.0", false),
            raises_floor: version("1.0.0"),
            ..record
        };
        assert_eq!(kept.floor(), version("1.0.0"));
        let what = starts::What {
            image: "EFI/machined/1.3.0.efi".to_owned(),
            version: Some(version("1.3.0")),
            arguments: None,
        };
        let next = Start::next(&[], what, starts::Heard::default());
        let lost = Record::of_start(Some(kept.clone()), &next);
        assert_eq!((lost.to, lost.floor), (next.what.version, version("1.0.0")));
        let known = Record::of_start(
            Some(Record {
                number: next.number,
                ..kept.clone()
            }),
            &next,
        );
        assert_eq!(known.raises_floor, kept.raises_floor);
        durable::replace(&path, b"{\"version\":2}", 0o600).unwrap();
        assert_eq!(Record::read(&path), None);
    }
}
