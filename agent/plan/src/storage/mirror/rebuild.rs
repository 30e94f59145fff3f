//! Decides onto which disk a degraded mirror is rebuilt.
//!
//! A rebuild erases its target. Without an operator's request, the target is therefore either a
//! former member that has merely missed writes, or an empty disk that the config selects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use machine_config::{DiskSelector, MachineConfig};
use serde::{Deserialize, Serialize};

use super::esp_uuid;
use super::record::{MirrorRecord, RecordedDisk, describe_hardware};
use super::selection::sector_size_mismatch;
use super::status::{
    ArrayState, FAILED_ARRAY_HINT, MirrorDiskState, MirrorDiskStatus, ObservedArray,
    RaidMemberState,
};
use super::superblock::DiskWithSuperblocks;
use crate::storage::disks::{Disk, DiskContents, matches_selector};
use crate::storage::layout::SystemVolume;

/// How long a disk must have been attached before it is erased automatically, unless the config names
/// its serial number or WWN. A pod's new volume looks like an empty disk until its CSI driver uses it.
const NEW_DISK_DELAY: Duration = Duration::from_secs(120);

/// The config's disk selectors, which decide whether an empty disk may become a system disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildDiskSelectors {
    /// The selectors of the two system disks.
    pub system: Vec<DiskSelector>,
    /// The selectors of the data volumes, whose disks are never used.
    pub volumes: Vec<DiskSelector>,
}

impl RebuildDiskSelectors {
    /// Returns the config's selectors, or `None` if the config has no mirror.
    pub fn from_config(config: &MachineConfig) -> Option<Self> {
        let system = [
            config.mirror_disk_selector()?,
            config.install_disk_selector(),
        ];
        let system = system.into_iter().filter(|selector| !selector.is_empty());
        let volumes = config.data_volumes().iter();
        Some(Self {
            system: system.cloned().collect(),
            volumes: volumes.map(|volume| volume.disk.clone()).collect(),
        })
    }
}

/// The disks that have failed or been rebuilt in this boot. Such a disk is not rebuilt again
/// automatically, because an unreliable disk slows etcd down each time that it fails.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildHistory {
    /// The disks that returned I/O errors and have stayed attached since.
    failed: BTreeSet<String>,
    /// The disks onto which a rebuild was attempted, each with the attempt's error if it had one.
    rebuilt: BTreeMap<String, Option<String>>,
    /// The disks whose last rebuild could not read its source.
    stopped: BTreeSet<String>,
    /// The uptime at which each attached disk was first seen.
    attached_at: BTreeMap<String, Duration>,
}

impl RebuildHistory {
    fn key(disk: &Disk) -> &String {
        let mut ids = [&disk.serial, &disk.wwn].into_iter();
        ids.find(|id| !id.is_empty()).unwrap_or(&disk.path)
    }

    /// Records that the kernel has stopped using a disk.
    pub fn record_failure(&mut self, disk: &Disk) {
        self.stopped.remove(Self::key(disk));
        self.failed.insert(Self::key(disk).clone());
    }

    /// Records an attempt to rebuild the mirror onto a disk.
    pub fn record_rebuild(&mut self, disk: &Disk, error: Option<String>) {
        self.stopped.remove(Self::key(disk));
        self.rebuilt.insert(Self::key(disk).clone(), error);
    }

    /// Records that the rebuild onto `target` has stopped through no fault of that disk.
    pub fn record_damaged_source(&mut self, source: &Disk, target: &Disk, cause: &str) {
        let name = describe_hardware(&source.model, &source.serial);
        let error = format!("the source disk {name} is damaged ({cause})");
        self.record_rebuild(target, Some(error));
        self.stopped.insert(Self::key(target).clone());
    }

    fn is_stopped(&self, disk: &Disk) -> bool {
        self.stopped.contains(Self::key(disk))
    }

    /// Records which disks are attached. Forgets the I/O errors of disks that are gone, because
    /// pulling a disk also causes errors.
    pub fn record_attached_disks(&mut self, attached: &[DiskWithSuperblocks], uptime: Duration) {
        let keys: BTreeSet<_> = attached.iter().map(|one| Self::key(&one.disk)).collect();
        self.failed.retain(|key| keys.contains(key));
        self.attached_at.retain(|key, _| keys.contains(key));
        for key in keys {
            self.attached_at.entry(key.clone()).or_insert(uptime);
        }
    }

    /// Returns the number of disks that were attached too recently to be erased automatically.
    pub fn count_recently_attached_disks(&self, uptime: Duration) -> usize {
        let times = self.attached_at.values();
        times.filter(|at| uptime < **at + NEW_DISK_DELAY).count()
    }

    fn is_new(&self, disk: &Disk, uptime: Duration) -> bool {
        let attached_at = self.attached_at.get(Self::key(disk));
        attached_at.is_some_and(|at| uptime < *at + NEW_DISK_DELAY)
    }

    fn contains(&self, disk: &Disk) -> bool {
        self.failed.contains(Self::key(disk)) || self.rebuilt.contains_key(Self::key(disk))
    }

    fn error(&self, disk: &Disk) -> Option<String> {
        self.rebuilt.get(Self::key(disk)).cloned().flatten()
    }
}

/// Everything that is known about a running mirror and the machine's disks.
#[derive(Debug, Clone)]
pub struct MirrorObservation {
    pub record: MirrorRecord,
    pub arrays: Vec<ObservedArray>,
    pub disks: Vec<DiskWithSuperblocks>,
    /// The size that a disk needs for the mirror's partitions.
    pub required_bytes: u64,
    /// The time since the machine has booted.
    pub uptime: Duration,
    pub selectors: RebuildDiskSelectors,
    pub history: RebuildHistory,
}

/// A rebuild of a degraded mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebuildPlan {
    /// The disk whose OS is copied.
    pub source: Disk,
    pub target: Disk,
    /// Whether the target gets a new partition table and replaces every member that is not on the
    /// source. Otherwise the target is a former member, which rejoins the arrays.
    pub erase: bool,
    /// The arrays to which the target is added.
    pub volumes: Vec<SystemVolume>,
}

impl MirrorObservation {
    fn member_state(&self, disk: &Disk, volume: SystemVolume) -> Option<RaidMemberState> {
        let array = self.arrays.iter().find(|array| array.volume == volume)?;
        let mut members = array.members.iter();
        let member = members.find(|member| disk.has_partition_device(&member.partition))?;
        Some(member.state).filter(|state| *state != RaidMemberState::Detached)
    }

    fn volumes_where(
        &self,
        disk: &Disk,
        wanted: impl Fn(Option<RaidMemberState>) -> bool,
    ) -> Vec<SystemVolume> {
        let volumes = SystemVolume::ALL.into_iter();
        volumes
            .filter(|volume| wanted(self.member_state(disk, *volume)))
            .collect()
    }

    fn synced_volumes(&self, disk: &Disk) -> Vec<SystemVolume> {
        self.volumes_where(disk, |state| state == Some(RaidMemberState::InSync))
    }

    /// Returns the arrays in which the disk is neither in sync nor being rebuilt.
    fn lacking_volumes(&self, disk: &Disk) -> Vec<SystemVolume> {
        self.volumes_where(disk, |state| {
            state.is_none_or(|s| s == RaidMemberState::Faulty)
        })
    }

    fn attached(&self) -> impl Iterator<Item = &Disk> {
        self.disks.iter().map(|inspected| &inspected.disk)
    }

    /// Returns a disk that is in sync in all of these arrays.
    fn disk_in_sync(&self, volumes: &[SystemVolume]) -> Option<&Disk> {
        self.attached().find(|disk| {
            let synced = self.synced_volumes(disk);
            volumes.iter().all(|volume| synced.contains(volume))
        })
    }

    /// Returns the arrays that need a second disk.
    fn degraded_volumes(&self) -> Vec<SystemVolume> {
        let arrays = self.arrays.iter();
        let degraded = arrays.filter(|array| array.state() == ArrayState::Degraded);
        degraded.map(|array| array.volume).collect()
    }

    fn broken_volumes(&self) -> impl Iterator<Item = SystemVolume> {
        let broken = self.arrays.iter().filter(|array| array.broken);
        broken.map(|array| array.volume)
    }

    /// Records that md has given up the rebuild onto a partition. A target that fails becomes faulty
    /// instead of a spare, so the cause is a read error on the source.
    pub fn record_idle_spare(&mut self, volume: SystemVolume, partition: &str) {
        let source = self.disk_in_sync(&[volume]).cloned();
        let target = self
            .attached()
            .find(|disk| disk.has_partition_device(partition))
            .cloned();
        if let (Some(source), Some(target)) = (source, target) {
            let cause = format!("unreadable sector in the {} volume", volume.name());
            self.history.record_damaged_source(&source, &target, &cause);
        }
    }

    /// Returns the disks on which the kernel has marked a member as faulty.
    pub fn disks_with_faulty_members(&self) -> Vec<Disk> {
        let is_faulty = |state| state == Some(RaidMemberState::Faulty);
        let disks = self.attached();
        disks
            .filter(|disk| !self.volumes_where(disk, is_faulty).is_empty())
            .cloned()
            .collect()
    }

    /// Returns the record that describes the arrays as they are now.
    pub fn updated_record(&self) -> MirrorRecord {
        let members = self
            .attached()
            .filter(|disk| self.record.mirror.owns(disk))
            .filter(|disk| self.lacking_volumes(disk).len() < SystemVolume::ALL.len());
        let members = members.map(|disk| {
            let current: BTreeSet<_> = self.synced_volumes(disk).into_iter().collect();
            RecordedDisk::new(disk, current)
        });
        self.record.with_members(members.collect())
    }

    /// Whether a former member may have writes that the arrays lack. That is ruled out only if the
    /// disk left the arrays last, and has not run alone since.
    fn has_diverged(&self, inspected: &DiskWithSuperblocks) -> bool {
        let disk = &inspected.disk;
        let mut others = self.attached().filter(|other| *other != disk);
        let is_clone = others.any(|other| esp_uuid(other) == esp_uuid(disk));
        let left_last = self.record.entry(disk).is_some() && !is_clone;
        self.lacking_volumes(disk).into_iter().any(|volume| {
            let superblock = inspected.superblock(&self.record.mirror, volume);
            superblock.is_some_and(|own| {
                own.has_full_data_copy() && (own.last_ran_degraded() || !left_last)
            })
        })
    }

    fn disk_state(&self, inspected: &DiskWithSuperblocks) -> MirrorDiskState {
        let disk = &inspected.disk;
        let is_faulty = |state| state == Some(RaidMemberState::Faulty);
        let synced = self.synced_volumes(disk);
        if self.broken_volumes().any(|volume| synced.contains(&volume)) {
            MirrorDiskState::Failed
        } else if synced.len() == SystemVolume::ALL.len() {
            MirrorDiskState::InSync
        } else if self.lacking_volumes(disk).is_empty() {
            MirrorDiskState::Rebuilding
        } else if self.history.is_stopped(disk) {
            MirrorDiskState::RebuildStopped
        } else if self.history.contains(disk) || !self.volumes_where(disk, is_faulty).is_empty() {
            MirrorDiskState::Failed
        } else if !self.record.mirror.owns(disk) {
            MirrorDiskState::Unused
        } else if self.has_diverged(inspected) {
            MirrorDiskState::Diverged
        } else {
            MirrorDiskState::Outdated
        }
    }

    /// Whether a data volume selects the disk. A selector that fits several disks, such as a model,
    /// does not reserve an empty disk if another of those disks has a volume's single partition.
    fn is_reserved_for_a_volume(&self, disk: &Disk) -> bool {
        let is_elsewhere = |selector: &DiskSelector| {
            self.disks.iter().map(|one| &one.disk).any(|other| {
                other.partitions.len() == 1 && other != disk && matches_selector(selector, other)
            })
        };
        let may_be_spare = disk.contents.is_empty_or_unfinished_install();
        let mut selectors = self.selectors.volumes.iter();
        selectors.any(|one| matches_selector(one, disk) && !(may_be_spare && is_elsewhere(one)))
    }

    /// Returns the reason why not even an operator may erase this disk for a rebuild.
    fn replacement_refusal(&self, disk: &Disk) -> Option<String> {
        if let Some(volume) = self.broken_volumes().next() {
            let name = volume.name();
            return Some(format!("the {name} array has failed; {FAILED_ARRAY_HINT}"));
        }
        if self.degraded_volumes().is_empty() {
            return Some("the mirror is not missing a disk".to_owned());
        }
        let Some(source) = self.disk_in_sync(&SystemVolume::ALL) else {
            return Some(
                "no single disk has both the etcd and the state volume; reboot the machine, so \
                 that both disks rejoin the arrays"
                    .to_owned(),
            );
        };
        let is_own = self.record.mirror.owns(disk);
        let has_state = SystemVolume::State.partition_on(disk).is_some();
        if disk == source {
            Some("the disk has the only current copy of the machine's data".to_owned())
        } else if !is_own && has_state && disk.contents != DiskContents::UnfinishedInstall {
            Some(
                "the disk holds another machine's installation; wipe it on another system first"
                    .to_owned(),
            )
        } else if let Some(why) = disk.unusable.filter(|_| !is_own) {
            Some(why.to_owned())
        } else if !is_own && self.is_reserved_for_a_volume(disk) {
            Some("machine.volumes selects the disk for a data volume".to_owned())
        } else if disk.bytes < self.required_bytes {
            Some(format!(
                "the disk has {} bytes, but the mirror needs {}",
                disk.bytes, self.required_bytes
            ))
        } else {
            sector_size_mismatch(source, disk)
        }
    }

    /// Returns the rebuild to start now, if any. `requested` is the serial number or WWN of a disk
    /// that an operator has allowed to be erased.
    pub fn plan_rebuild(&self, requested: Option<&str>) -> Option<RebuildPlan> {
        match requested {
            _ if self.broken_volumes().next().is_some() => None,
            Some(id) => {
                let erase = self.plan_erase(|disk| disk.has_serial_or_wwn(id))?;
                // A retry keeps an array that is already complete, because the source is failing.
                let retry = self.plan_rejoin(|one| {
                    one.disk == erase.target
                        && self.history.is_stopped(&one.disk)
                        && self.record.mirror.owns(&one.disk)
                        && !self.has_diverged(one)
                });
                Some(retry.unwrap_or(erase))
            }
            None => self
                .plan_rejoin(|one| self.disk_state(one) == MirrorDiskState::Outdated)
                .or_else(|| self.plan_erase(|disk| self.is_selected_and_empty(disk)))
                .filter(|plan| !plan.erase || !self.may_become_a_pod_volume(&plan.target)),
        }
    }

    fn may_become_a_pod_volume(&self, disk: &Disk) -> bool {
        let names = |selector: &DiskSelector| {
            selector.has_serial_or_wwn() && matches_selector(selector, disk)
        };
        self.history.is_new(disk, self.uptime) && !self.selectors.system.iter().any(names)
    }

    fn is_selected_and_empty(&self, disk: &Disk) -> bool {
        let selects = |selector: &DiskSelector| {
            matches_selector(selector, disk) && (!disk.usb || selector.has_serial_or_wwn())
        };
        disk.contents == DiskContents::Empty
            && !self.history.contains(disk)
            && self.selectors.system.iter().any(selects)
    }

    /// Plans a rebuild onto the only allowed disk that is `wanted`.
    fn plan_erase(&self, wanted: impl Fn(&Disk) -> bool) -> Option<RebuildPlan> {
        let mut targets = self
            .attached()
            .filter(|disk| wanted(disk) && self.replacement_refusal(disk).is_none());
        let target = targets.next().filter(|_| targets.next().is_none())?;
        Some(RebuildPlan {
            source: self.disk_in_sync(&SystemVolume::ALL)?.clone(),
            target: target.clone(),
            erase: true,
            volumes: SystemVolume::ALL.into(),
        })
    }

    fn plan_rejoin(&self, wanted: impl Fn(&DiskWithSuperblocks) -> bool) -> Option<RebuildPlan> {
        let degraded = self.degraded_volumes();
        let can_rejoin = |inspected: &&DiskWithSuperblocks| {
            let lacking = self.lacking_volumes(&inspected.disk);
            wanted(inspected) && lacking.iter().all(|volume| degraded.contains(volume))
        };
        let target = &self.disks.iter().find(can_rejoin)?.disk;
        Some(RebuildPlan {
            source: self.disk_in_sync(&[SystemVolume::State])?.clone(),
            target: target.clone(),
            erase: false,
            volumes: self.lacking_volumes(target),
        })
    }

    /// Describes the mirror's disks and, while it is degraded, the machine's other disks.
    /// `preparing` is a disk that is receiving the OS before it joins the arrays.
    pub fn disk_statuses(&self, preparing: Option<&Disk>) -> Vec<MirrorDiskStatus> {
        let is_degraded = !self.degraded_volumes().is_empty();
        let attached = self.disks.iter().map(|inspected| {
            let disk = &inspected.disk;
            let in_progress = preparing.map(|_| "a rebuild is already in progress".to_owned());
            MirrorDiskStatus {
                device: disk.path.clone(),
                model: disk.model.clone(),
                serial: disk.serial.clone(),
                wwn: disk.wwn.clone(),
                bytes: disk.bytes,
                state: if Some(disk) == preparing {
                    MirrorDiskState::Rebuilding
                } else {
                    self.disk_state(inspected)
                },
                contents: if self.record.mirror.owns(disk) {
                    "this machine's OS and data".to_owned()
                } else {
                    disk.contents.to_string()
                },
                replacement_refusal: in_progress.or_else(|| self.replacement_refusal(disk)),
                rebuild_error: self.history.error(disk),
            }
        });
        let is_shown =
            |disk: &MirrorDiskStatus| is_degraded || disk.state != MirrorDiskState::Unused;
        let is_attached = |entry: &RecordedDisk| {
            let has_serial = |disk: &Disk| disk.has_serial_or_wwn(&entry.serial);
            self.attached()
                .any(|disk| entry.matches_disk(disk) || has_serial(disk))
        };
        let missing = self.record.disks.iter().filter(|entry| !is_attached(entry));
        let missing = missing.map(|entry| MirrorDiskStatus {
            device: String::new(),
            model: entry.model.clone(),
            serial: entry.serial.clone(),
            wwn: String::new(),
            bytes: 0,
            state: MirrorDiskState::Missing,
            contents: String::new(),
            replacement_refusal: Some("the disk is not attached".to_owned()),
            rebuild_error: None,
        });
        attached.filter(is_shown).chain(missing).collect()
    }
}
