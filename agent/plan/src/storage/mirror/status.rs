//! The state of a running mirror: its arrays as the kernel reports them, and its disks.

use serde::{Deserialize, Serialize};

use super::record::describe_hardware;
use super::scrub::ScrubStatus;
use crate::storage::layout::SystemVolume;

/// The state of one partition in a running array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaidMemberState {
    InSync,
    Rebuilding,
    /// The kernel stopped using the partition after an I/O error.
    Faulty,
    /// The partition's disk has disappeared.
    Detached,
}

/// A partition that is a member of a running RAID1 array.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArrayMember {
    /// The partition's device path.
    pub partition: String,
    pub state: RaidMemberState,
}

/// A RAID1 array as the kernel reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedArray {
    pub volume: SystemVolume,
    pub members: Vec<ArrayMember>,
    /// The progress of a rebuild or resync, if one is running or waiting to run.
    pub sync_percent: Option<u32>,
    /// Whether the last member has failed too. md keeps that member in sync, but rejects all writes
    /// until the array is started again.
    pub broken: bool,
}

/// The health of a RAID1 array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArrayState {
    Healthy,
    /// Both disks work, and md is making them equal after an unclean shutdown.
    Resyncing,
    /// One disk has the data, which is being copied to a second disk.
    Rebuilding,
    /// One disk has the data, and there is no second disk.
    Degraded,
    /// No working disk has the data.
    Failed,
}

impl ArrayState {
    /// Returns the state's name in the machine API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Resyncing => "resyncing",
            Self::Rebuilding => "rebuilding",
            Self::Degraded => "degraded",
            Self::Failed => "failed",
        }
    }
}

impl ObservedArray {
    /// Returns the number of members that are in this state.
    pub fn count(&self, state: RaidMemberState) -> usize {
        self.members.iter().filter(|m| m.state == state).count()
    }

    /// Derives the array's health from its members.
    pub fn state(&self) -> ArrayState {
        match self.count(RaidMemberState::InSync) {
            _ if self.broken => ArrayState::Failed,
            0 => ArrayState::Failed,
            1 if self.count(RaidMemberState::Rebuilding) > 0 => ArrayState::Rebuilding,
            1 => ArrayState::Degraded,
            _ if self.sync_percent.is_some() => ArrayState::Resyncing,
            _ => ArrayState::Healthy,
        }
    }

    /// Whether the array survives the loss of a disk.
    pub fn is_redundant(&self) -> bool {
        !self.broken && self.count(RaidMemberState::InSync) > 1
    }
}

/// The part that a disk plays in a mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MirrorDiskState {
    InSync,
    Rebuilding,
    /// The rebuild onto this disk has stopped because the other disk is damaged.
    RebuildStopped,
    /// The disk returned I/O errors in this boot, or could not be rebuilt.
    Failed,
    /// The disk is not attached.
    Missing,
    /// The disk has missed writes.
    Outdated,
    /// The disk was used separately, and may have data that the current disk lacks.
    Diverged,
    /// The disk does not belong to the mirror.
    Unused,
}

impl MirrorDiskState {
    /// Returns the state's name in the machine API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::InSync => "in-sync",
            Self::Rebuilding => "rebuilding",
            Self::RebuildStopped => "rebuild-stopped",
            Self::Failed => "failed",
            Self::Missing => "missing",
            Self::Outdated => "outdated",
            Self::Diverged => "diverged",
            Self::Unused => "unused",
        }
    }
}

/// A disk of the mirror, or another disk that might replace one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorDiskStatus {
    /// The device path. Empty if the disk is missing.
    pub device: String,
    pub model: String,
    pub serial: String,
    pub wwn: String,
    pub bytes: u64,
    pub state: MirrorDiskState,
    /// A description of the data that a rebuild onto this disk would erase.
    pub contents: String,
    /// The reason why the mirror cannot be rebuilt onto this disk now, if there is one.
    pub replacement_refusal: Option<String>,
    /// The error of the last attempt to rebuild the mirror onto this disk.
    pub rebuild_error: Option<String>,
}

impl MirrorDiskStatus {
    /// Returns the serial number, or else the WWN, or else the device path.
    pub fn id(&self) -> &str {
        let mut ids = [&self.serial, &self.wwn].into_iter();
        ids.find(|id| !id.is_empty()).unwrap_or(&self.device)
    }

    pub(super) fn hardware(&self) -> String {
        describe_hardware(&self.model, &self.serial)
    }
}

/// The arrays and disks of a mirrored machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MirrorStatus {
    pub arrays: Vec<ObservedArray>,
    pub disks: Vec<MirrorDiskStatus>,
    pub scrub: ScrubStatus,
}

/// A problem of a mirror that the machine reports as a condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorProblem {
    /// The serial number of the affected disk, or "mirror" if it is unknown.
    pub object: String,
    pub message: String,
    pub next_step: String,
}

const REPLACE_HINT: &str = "attach an empty disk that matches machine.install.mirror, or run \
                            machinectl raid replace SERIAL; machinectl raid status lists the disks";

/// The next step if an array has no working disk. A regular reboot may need to write to the array.
pub const FAILED_ARRAY_HINT: &str = "power-cycle the machine with both disks attached; if the \
                                     array fails again, replace both disks and install the \
                                     machine again";

/// The next step if a rebuild cannot read its source.
pub const STOPPED_REBUILD_HINT: &str = "keep the source disk attached and back up the machine's \
                                        data; to retry, run machinectl raid replace with the new \
                                        disk's serial number; if the rebuild stops again, replace \
                                        the source disk and install the machine again";

impl MirrorStatus {
    /// Returns the mirror's problem, or `None` if both arrays are redundant.
    pub fn problem(&self) -> Option<MirrorProblem> {
        use MirrorDiskState::{Diverged, Failed, Missing, Outdated, Rebuilding};
        if self.arrays.iter().all(ObservedArray::is_redundant) {
            return None;
        }
        if let Some(problem) = self.failed_array().or_else(|| self.stopped_rebuild()) {
            return Some(problem);
        }
        let cases = [
            (
                Rebuilding,
                "is being rebuilt",
                "wait for the rebuild; machinectl raid status shows its progress",
            ),
            (Failed, "has failed", REPLACE_HINT),
            (
                Diverged,
                "was used without the current disk, and may have data that the current disk lacks",
                "to erase the disk and rebuild the mirror onto it, run machinectl raid replace with its serial number",
            ),
            (Outdated, "has missed writes", REPLACE_HINT),
            (Missing, "is missing", REPLACE_HINT),
        ];
        let found = cases.into_iter().find_map(|(state, text, next_step)| {
            let disk = self.disks.iter().find(|disk| disk.state == state)?;
            let name = disk.hardware();
            let cause = disk.rebuild_error.as_ref();
            let cause = cause.map_or(String::new(), |error| format!(" ({error})"));
            Some((
                &disk.serial[..],
                format!("system disk {name} {text}{cause}"),
                next_step,
            ))
        });
        let no_second_disk = || ("", "the mirror has no second disk".to_owned(), REPLACE_HINT);
        let (serial, cause, next_step) = found.unwrap_or_else(no_second_disk);
        Some(MirrorProblem {
            object: if serial.is_empty() { "mirror" } else { serial }.to_owned(),
            message: format!("{cause}; the machine would not survive the loss of its other disk"),
            next_step: next_step.to_owned(),
        })
    }

    fn failed_array(&self) -> Option<MirrorProblem> {
        let array = self
            .arrays
            .iter()
            .find(|array| array.state() == ArrayState::Failed)?;
        Some(MirrorProblem {
            object: "mirror".to_owned(),
            message: format!(
                "the {} array has failed: it has no working disk, and rejects all writes",
                array.volume.name()
            ),
            next_step: FAILED_ARRAY_HINT.to_owned(),
        })
    }

    fn stopped_rebuild(&self) -> Option<MirrorProblem> {
        let find = |state: MirrorDiskState| self.disks.iter().find(|disk| disk.state == state);
        let target = find(MirrorDiskState::RebuildStopped)?;
        let cause = target.rebuild_error.as_ref()?;
        let source = find(MirrorDiskState::InSync);
        find(MirrorDiskState::Rebuilding)
            .is_none()
            .then(|| MirrorProblem {
                object: source.map_or("mirror", MirrorDiskStatus::id).to_owned(),
                message: format!(
                    "the rebuild onto disk {} has stopped: {cause}",
                    target.hardware()
                ),
                next_step: STOPPED_REBUILD_HINT.to_owned(),
            })
    }

    /// Returns the disk that an operator has chosen as a replacement, or the reason for refusing it.
    pub fn validate_replacement_disk(
        &self,
        id: &str,
    ) -> Result<&MirrorDiskStatus, DiskReplacementError> {
        let id = id.trim();
        let has_id = |own: &String| !own.is_empty() && own.eq_ignore_ascii_case(id);
        let attached = self.disks.iter().filter(|disk| !disk.device.is_empty());
        let mut found = attached.filter(|disk| has_id(&disk.serial) || has_id(&disk.wwn));
        let id = id.to_owned();
        match (found.next(), found.next()) {
            (None, _) => Err(DiskReplacementError::NotFound { id }),
            (Some(_), Some(_)) => Err(DiskReplacementError::Ambiguous { id }),
            (Some(disk), None) => match disk.replacement_refusal.clone() {
                Some(why) => Err(DiskReplacementError::Refused { id, why }),
                None => Ok(disk),
            },
        }
    }
}

/// The reason why the mirror is not rebuilt onto the disk that an operator has chosen.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskReplacementError {
    #[error(
        "no attached disk has the serial number or WWN {id:?}: machinectl raid status lists the disks"
    )]
    NotFound { id: String },
    #[error("several disks have the serial number {id:?}: select the disk by its WWN")]
    Ambiguous { id: String },
    #[error("cannot rebuild the mirror onto disk {id}: {why}")]
    Refused { id: String, why: String },
}
