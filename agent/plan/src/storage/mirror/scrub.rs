//! The schedule, progress and findings of a mirror's scrub, which reads both disks to find damage
//! while the other disk can still repair it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::MirrorId;
use super::status::{ArrayState, MirrorDiskStatus, MirrorProblem, MirrorStatus};
use crate::storage::layout::SystemVolume;

const HOUR_MS: i64 = 3_600_000;

/// The minimum time before a machine's first scrub, and between scrubs.
const FIRST_DELAY_MS: i64 = 24 * HOUR_MS;
const INTERVAL_MS: i64 = 28 * 24 * HOUR_MS;

/// The period over which the scrubs of machines that were installed together are spread.
const SPREAD_HOURS: i64 = 72;

/// The maximum rate at which each disk is read.
const MAX_BYTES_PER_MICROSECOND: u64 = 50;

/// The next part that a scrub checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ScrubPosition {
    /// The boot partitions and OS slots.
    Os,
    /// A byte offset in an array.
    Array { volume: SystemVolume, offset: u64 },
}

/// The damage that was found on one disk in some period.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    pub errors: u64,
    /// The parts that are still damaged, such as "the state volume".
    pub unrepaired: BTreeSet<String>,
}

/// The read errors of one disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DiskReadErrors {
    pub total: u64,
    /// The findings since the start of the last scrub that has finished.
    pub recent: Findings,
    since_scrub_start: Findings,
    /// The last value of md's own counter in each array.
    corrected_sectors: BTreeMap<SystemVolume, u64>,
}

impl DiskReadErrors {
    /// Counts errors. `unrepaired` names the affected part if it is still damaged.
    pub fn add(&mut self, errors: u64, unrepaired: Option<&str>) {
        self.total = self.total.saturating_add(errors);
        for findings in [&mut self.recent, &mut self.since_scrub_start] {
            findings.errors = findings.errors.saturating_add(errors);
            findings.unrepaired.extend(unrepaired.map(str::to_owned));
        }
    }

    /// Counts the errors that md has corrected in normal operation. md adds up to eight sectors to
    /// its counter for each, and a rebuild may reset the counter.
    pub fn observe_corrected_sectors(&mut self, volume: SystemVolume, sectors: u64) {
        let before = self.corrected_sectors.insert(volume, sectors).unwrap_or(0);
        self.add(sectors.saturating_sub(before).div_ceil(8), None);
    }
}

/// The scrub's state on the state volume. Times are in milliseconds since the epoch, or 0 if unset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ScrubRecord {
    /// `None` between scrubs.
    pub position: Option<ScrubPosition>,
    pub finished_ms: i64,
    pub next_ms: i64,
    /// The errors of each disk, by [`MirrorDiskStatus::id`].
    pub disks: BTreeMap<String, DiskReadErrors>,
}

impl ScrubRecord {
    /// Starts a scrub if one is due or requested. A scrub in progress keeps its position.
    pub fn start_if_due(&mut self, mirror: &MirrorId, now_ms: i64, requested: bool) {
        // A date beyond any interval was set while the clock was wrong.
        if self.next_ms == 0 || self.next_ms > now_ms + 2 * INTERVAL_MS {
            self.next_ms = now_ms + FIRST_DELAY_MS + spread_ms(mirror);
        }
        if self.position.is_none() && (requested || now_ms >= self.next_ms) {
            self.position = Some(ScrubPosition::Os);
            for disk in self.disks.values_mut() {
                disk.since_scrub_start = Findings::default();
            }
        }
    }

    /// Moves on to the next part, or finishes the scrub after the last part.
    pub fn finish_part(&mut self, mirror: &MirrorId, now_ms: i64) {
        let next = match self.position {
            None => return,
            Some(ScrubPosition::Os) => Some(SystemVolume::Etcd),
            Some(ScrubPosition::Array { volume, .. }) => {
                SystemVolume::ALL.into_iter().find(|next| *next > volume)
            }
        };
        self.position = next.map(|volume| ScrubPosition::Array { volume, offset: 0 });
        if next.is_none() {
            self.finished_ms = now_ms;
            self.next_ms = now_ms + INTERVAL_MS + spread_ms(mirror);
            for disk in self.disks.values_mut() {
                disk.recent = disk.since_scrub_start.clone();
            }
        }
    }

    /// Returns the progress, given the size of each array in bytes.
    pub fn percent(&self, size: impl Fn(SystemVolume) -> u64) -> u32 {
        let Some(ScrubPosition::Array { volume, offset }) = self.position else {
            return 0;
        };
        let earlier = SystemVolume::ALL.into_iter().filter(|one| *one < volume);
        let done = offset.saturating_add(earlier.map(&size).sum());
        let total: u64 = SystemVolume::ALL.into_iter().map(size).sum();
        let percent = done.saturating_mul(100).checked_div(total).unwrap_or(0);
        u32::try_from(percent.min(100)).unwrap_or(100)
    }
}

fn spread_ms(mirror: &MirrorId) -> i64 {
    mirror.state.bytes().map(i64::from).sum::<i64>() % SPREAD_HOURS * HOUR_MS
}

/// Returns the pause after reading `bytes` from each disk. The scrub pauses for at least half of the
/// time, so it slows down when other I/O delays its reads.
pub fn pause_after_reading(bytes: u64, took: Duration) -> Duration {
    let at_max_rate = Duration::from_micros(bytes / MAX_BYTES_PER_MICROSECOND);
    at_max_rate.saturating_sub(took).max(took)
}

/// The scrub's state as the agent reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubStatus {
    pub record: ScrubRecord,
    pub percent: u32,
    /// The reason why the scrub in progress cannot continue now.
    pub paused: Option<String>,
}

impl MirrorStatus {
    /// Returns the reason why the mirror cannot be scrubbed now, if there is one.
    pub fn scrub_refusal(&self) -> Option<String> {
        let mut arrays = self.arrays.iter();
        let array = arrays.find(|array| array.state() != ArrayState::Healthy)?;
        let (name, state) = (array.volume.name(), array.state().as_str());
        Some(format!("the {name} array is {state}"))
    }

    /// Returns the read errors of the attached disks that are or were members.
    pub fn read_errors(&self) -> impl Iterator<Item = (&MirrorDiskStatus, &DiskReadErrors)> {
        let attached = self.disks.iter().filter(|disk| !disk.device.is_empty());
        attached.filter_map(|disk| Some((disk, self.scrub.record.disks.get(disk.id())?)))
    }

    /// Returns a problem for each disk that has not passed a whole scrub since its last error.
    pub fn read_error_problems(&self) -> Vec<MirrorProblem> {
        let affected = self.read_errors().filter(|(_, all)| all.recent.errors > 0);
        let problems = affected.map(|(disk, all)| {
            let parts: Vec<&str> = all.recent.unrepaired.iter().map(String::as_str).collect();
            let (result, next_step) = if parts.is_empty() {
                (
                    "the data was repaired".to_owned(),
                    "run machinectl raid scrub; a scrub without errors ends this condition; if \
                     errors recur, replace the disk",
                )
            } else {
                (
                    format!("{} could not be repaired", parts.join(" and ")),
                    "replace the disk; if both disks report this, back up the machine's data, \
                     replace both disks and install the machine again",
                )
            };
            MirrorProblem {
                object: disk.id().to_owned(),
                message: format!(
                    "system disk {} had unreadable or corrupt data; {result}",
                    disk.hardware()
                ),
                next_step: next_step.to_owned(),
            }
        });
        problems.collect()
    }
}
