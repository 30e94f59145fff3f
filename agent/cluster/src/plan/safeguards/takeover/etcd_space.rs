//! Compares etcd's database with the space that a new control plane has for it.

use machine_plan::render::ETCD_DATA_DIR;
use machine_plan::storage::layout::{MIN_ETCD_BYTES, etcd_bytes, free_bytes_for_etcd};

use super::{Blocker, BlockerKind, Survey, TakeoverSurvey, blocker, short_list};
use crate::survey::SurveyedMachine;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// The boot partition and the two OS slots, as in `image/disk.sh`.
const OS_BYTES: u64 = 5162 * MIB;
/// The space for the write-ahead log and for the file system's own data.
const RESERVE_BYTES: u64 = 512 * MIB;

pub(super) fn check(survey: &Survey, takeover: &TakeoverSurvey) -> Vec<Blocker> {
    let Some(need) = SpaceNeed::of(takeover) else {
        return Vec::new();
    };
    let check = |machine: &SurveyedMachine| {
        let Space::AtMost(bytes) = space_of(machine, takeover) else {
            return None;
        };
        let name = &machine.name;
        let message = format!(
            "{name} would have {} MiB for etcd, but {}",
            bytes / MIB,
            need.describe()
        );
        (bytes < need.bytes())
            .then(|| blocker(BlockerKind::TakeoverEtcd, message, need.remedy()).on(name))
    };
    joining_machines(survey).filter_map(check).collect()
}

/// Warns if the database does not fit the smallest partition, and a system disk's size is unknown.
pub(super) fn warning(survey: &Survey, takeover: &TakeoverSurvey) -> Option<String> {
    let need = SpaceNeed::of(takeover).filter(|need| need.bytes() > MIN_ETCD_BYTES)?;
    let unknown: Vec<_> = joining_machines(survey)
        .filter(|machine| matches!(space_of(machine, takeover), Space::UnknownSystemDisk))
        .map(|machine| &machine.name)
        .collect();
    let mut machines = survey.machines.iter();
    let subject = if !unknown.is_empty() {
        short_list(&unknown)
    } else if machines.any(|machine| machine.role.is_control_plane()) {
        return None;
    } else {
        "a new control plane".to_owned()
    };
    Some(format!(
        "the etcd partition of {subject} may have only {} MiB, but {}; {}",
        MIN_ETCD_BYTES / MIB,
        need.describe(),
        need.remedy()
    ))
}

struct SpaceNeed {
    database_bytes: u64,
}

impl SpaceNeed {
    fn of(takeover: &TakeoverSurvey) -> Option<Self> {
        let database_bytes = takeover.etcd()?.database_bytes;
        (takeover.settings.has_stacked_etcd() && database_bytes > 0)
            .then_some(Self { database_bytes })
    }

    /// A snapshot from the leader and a defragmentation each write a second database file.
    fn bytes(&self) -> u64 {
        self.database_bytes
            .saturating_mul(2)
            .saturating_add(RESERVE_BYTES)
    }

    fn describe(&self) -> String {
        format!(
            "etcd's database of {} MiB needs {} MiB for a snapshot transfer or a defragmentation",
            self.database_bytes.div_ceil(MIB),
            self.bytes().div_ceil(MIB)
        )
    }

    fn remedy(&self) -> String {
        let system_disk = if let Some(free) = free_bytes_for_etcd(self.bytes()) {
            let bytes = OS_BYTES + free;
            format!("a system disk of at least {} GiB, or ", bytes.div_ceil(GIB))
        } else {
            String::new()
        };
        format!(
            "compact and defragment etcd, or use {system_disk}a large enough etcd volume \
             (docs/operations/disks.md)"
        )
    }
}

enum Space {
    AtMost(u64),
    /// Only a machine that runs the installer image reports its disks before it has a config.
    UnknownSystemDisk,
    /// The operator has given etcd a whole disk.
    DedicatedDisk,
}

fn joining_machines(survey: &Survey) -> impl Iterator<Item = &SurveyedMachine> {
    survey.machines.iter().filter(|machine| {
        machine.role.is_control_plane() && machine.is_present() && machine.awaits_enrolment()
    })
}

fn space_of(machine: &SurveyedMachine, takeover: &TakeoverSurvey) -> Space {
    let settings = &takeover.settings;
    let configs = settings.other_configs.iter().chain([&settings.config]);
    let volume = configs
        .filter(|config| config.hostname().as_str() == machine.name)
        .flat_map(|config| config.data_volumes())
        .find(|volume| volume.mount_path == ETCD_DATA_DIR);
    if let Some(volume) = volume {
        return volume.bytes.map_or(Space::DedicatedDisk, Space::AtMost);
    }
    let disk_sizes = machine
        .erases
        .iter()
        .filter(|erased| ["install", "mirror"].contains(&erased.reason))
        .filter_map(|erased| erased.max_bytes);
    disk_sizes.min().map_or(Space::UnknownSystemDisk, |bytes| {
        Space::AtMost(etcd_bytes(bytes.saturating_sub(OS_BYTES)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_sizes_match_the_image() {
        let number = |file: &str, key: &str| -> u64 {
            let mut words = file.split_whitespace();
            let value = words.find_map(|word| word.strip_prefix(key)).unwrap();
            value.trim_end_matches('G').parse().unwrap()
        };
        let disk = include_str!("../../../../../../image/disk.sh");
        let slot = number(disk, "slot=") + number(disk, "tree=");
        assert_eq!((number(disk, "esp=") + 2 * slot + 2) * MIB, OS_BYTES);
    }
}
