//! A start that has to prove itself: another version of this system, or other arguments for its kernel. Started by systemd in a boot that
//! the boot loader counts, before the agent. What came of the last one stays on record, where the agent finds it.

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

/// Which entry the boot loader counted, by systemd's boot loader interface: `\loader\entries\NAME`.
const COUNTED: &str = "LoaderBootCountPath-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

const LOOK: Duration = Duration::from_secs(10);

/// How a trial ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// Whether what was tried stays.
    pub kept: bool,
    /// Why not, for a person; empty where it does.
    #[serde(default)]
    pub why: String,
    /// When, in milliseconds since the epoch.
    pub at_ms: i64,
}

/// The last trial. Later agents may say more, and earlier ones pass over that.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// Format of this record: 1.
    pub version: u32,
    /// Which entry of the boot loader's it is about.
    pub number: u32,
    /// The system that was left.
    pub from: Version,
    /// The system that is tried, where it is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Version>,
    /// Below this nobody goes back.
    #[serde(default)]
    pub floor: Version,
    /// The same once this one is kept.
    #[serde(default)]
    pub raises_floor: Version,
    /// Whether this is a manual rollback to the version that ran before.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rollback: bool,
    /// Who ordered it.
    #[serde(default)]
    pub by: String,
    /// The boot in which it was ordered.
    #[serde(default)]
    pub boot: String,
    /// What worked then.
    #[serde(default)]
    pub before: Works,
    /// How often it was started.
    #[serde(default)]
    pub starts: u32,
    /// What it still has to prove.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub waits: String,
    /// None while it goes on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// In which boot it was first told that this machine went back.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub told: String,
}

impl Record {
    const VERSION: u32 = 1;

    /// Of another version, which is ordered now.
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

    /// Of a start, by what was noted when it was ordered. Where that is lost, it is not lost what nobody goes back below.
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

    /// What is left of one that was ordered and taken back before the restart: nothing is tried, and the floor stays.
    #[must_use]
    pub fn called_off(&self) -> Self {
        Self {
            version: Self::VERSION,
            floor: self.floor(),
            ..Self::default()
        }
    }

    /// Notes how it is going, where it is about another version: other arguments for the kernel have no record. A disk that is full
    /// is no reason to go back, nor to stay.
    fn told_of(&self, start: &Start) {
        if start.what.version.is_some()
            && let Err(error) = self.keep()
        {
            tracing::warn!("{error:#}");
        }
    }

    /// The last one; none where there was none, or none that can be read.
    pub fn last() -> Option<Self> {
        Self::read(Path::new(paths::TRIAL_RECORD))
    }

    pub(crate) fn read(path: &Path) -> Option<Self> {
        let record: Self = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
        (record.version == Self::VERSION).then_some(record)
    }

    /// Durable when it returns.
    pub fn keep(&self) -> anyhow::Result<()> {
        self.write(Path::new(paths::TRIAL_RECORD))
    }

    fn write(&self, path: &Path) -> anyhow::Result<()> {
        let bytes = serde_json::to_vec(self)?;
        durable::replace(path, &bytes, 0o600).with_context(|| format!("write {}", path.display()))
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

    /// Below which version nobody goes back.
    pub fn floor(&self) -> Version {
        match &self.outcome {
            Some(Outcome { kept: true, .. }) => self.floor.max(self.raises_floor),
            _ => self.floor,
        }
    }

    /// What it came to, as far as the system that runs now can tell: one that did not get as far as its agent has said nothing.
    /// `tried`: whether this boot is a trial.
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
                0 => "it did not start: the boot loader tried it, and its agent was never there"
                    .to_owned(),
                starts => format!("it started {starts} times, and ended without a word"),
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

/// What is wrong where the last version that was tried is not the one that runs. It is said for one boot: who starts the machine again
/// has seen it, or does not mind.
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
        format!("this machine went back to {}: {}", record.from, outcome.why),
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

/// Returns the running version if [an older agent](Record::started_by_older_agent) started the upgrade to it.
pub fn upgraded_by_older_agent() -> Option<Version> {
    let record = Record::last().filter(Record::started_by_older_agent)?;
    record.to.filter(|to| *to == image::os_version())
}

/// Whether this boot is a trial, or was one.
pub fn is_one() -> bool {
    counted().is_some()
}

/// Whether what runs has yet to prove itself: the initrd has left this there.
pub fn goes_on() -> bool {
    Path::new(hardware_watchdog::TRIAL).exists()
}

/// The name of the entry that this boot is a try of, where it is one.
fn counted() -> Option<String> {
    // In UTF-16.
    let path: Vec<u8> = variable(COUNTED)?
        .into_iter()
        .filter(|byte| *byte != 0)
        .collect();
    let path = String::from_utf8(path).ok()?;
    path.rsplit('\\').next().map(str::to_owned)
}

/// Keeps what was started once it does what the machine did before, or has the boot loader go back to that.
pub async fn run() -> anyhow::Result<()> {
    let Some(name) = counted() else { return Ok(()) };
    let Some(mut start) = given_back(&name).await? else {
        // It was kept by a run that ended right then.
        return over().await;
    };
    hardware_watchdog::during_trial().await;
    let mut record = Record::of_start(Record::last(), &start);
    record.told_of(&start);
    let mut before = Works {
        heard: start.heard,
        ..record.before.clone()
    };
    // Without it nobody could order anything else.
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
                break (false, format!("{why}, which may not be its fault"));
            }
        }
    };
    record.outcome = Some(Outcome {
        kept,
        why: why.clone(),
        at_ms: now_ms(),
    });
    if !kept {
        // First, so that whoever looks for the reason finds it.
        record.told_of(&start);
    }
    start = end(&start, kept).await?;
    if kept {
        record.told_of(&start);
        let told = format!("{} has proved itself: it is kept", described(&start));
        tracing::info!("{told}");
        boot::console(&format!("machined: {told}"));
        return over().await;
    }
    let told = format!(
        "{} is not kept, since {why}: this machine goes back",
        described(&start)
    );
    tracing::error!("{told}");
    boot::console(&format!("machined: {told}"));
    Systemd::default().reboot().await.context("restart")
}

/// What runs is kept: the machine is as any other, and what this version brings to the cluster comes now.
async fn over() -> anyhow::Result<()> {
    hardware_watchdog::after_trial().await;
    Ok(files::forget_note(&note("applied"))?)
}

fn described(start: &Start) -> String {
    match start.what.version {
        Some(version) => format!("version {version}"),
        None => "the kernel with its new arguments".to_owned(),
    }
}

/// The start that is tried, with all its tries: this one got as far as this program, which counts by itself.
async fn given_back(name: &str) -> anyhow::Result<Option<Start>> {
    let Some(esp) = Esp::booted().await? else {
        return Ok(None);
    };
    // By its number: the count in its name changes with each start, and here.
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
        .context("the boot loader's partition is gone")?;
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
        // A later agent says more.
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
        assert_eq!(outcome("1.2.0", true), None, "it proves itself");
        assert!(
            outcome("1.2.0", false).unwrap().kept,
            "the power went before that was written down"
        );
        let back = outcome("1.1.0", false).unwrap();
        assert!(!back.kept && back.why.contains("did not start"), "{back:?}");
        let waits = Record {
            boot: boot::boot_id(),
            ..record.clone()
        };
        assert_eq!(
            waits.seen_by(version("1.1.0"), false).outcome,
            None,
            "the machine has yet to restart"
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
