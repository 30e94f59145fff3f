//! Finds, clears and activates the partitions of the inactive A/B slot.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use machine_plan::upgrade::release::TargetPartition;

use super::write::uuid_matches_root_hash;
use crate::host::{container, programs};
use crate::storage::disks::table::{self, PartitionEntry};

/// udev's own timeout for one event. Every change to the table makes udev reread all partitions of
/// the disk.
const UDEV_TIMEOUT: Duration = Duration::from_secs(180);

/// The GPT name of a slot partition that contains no OS version.
pub const EMPTY_SLOT_NAME: &str = "_empty";

/// A partition of the inactive slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InactivePartition {
    disk: PathBuf,
    /// The partition's entry in the partition table.
    pub entry: PartitionEntry,
}

/// Returns the partition of type `kind` that the running system does not use. `running` is the root
/// hash of the running `/usr`.
pub async fn find_inactive_partition(
    disk: &Path,
    kind: &str,
    running: &str,
) -> anyhow::Result<InactivePartition> {
    select_inactive(disk, table::read_partitions(disk).await?, kind, running)
}

fn select_inactive(
    disk: &Path,
    partitions: Vec<PartitionEntry>,
    kind: &str,
    running: &str,
) -> anyhow::Result<InactivePartition> {
    let is_active = |entry: &PartitionEntry| uuid_matches_root_hash(running, &entry.uuid);
    let of_kind: Vec<_> = partitions
        .into_iter()
        .filter(|entry| entry.kind.eq_ignore_ascii_case(kind))
        .collect();
    // If no partition belongs to the running system, this is the wrong disk.
    of_kind
        .iter()
        .find(|entry| is_active(entry))
        .with_context(|| {
            format!(
                "cannot find the inactive A/B slot: the running system is not on disk {}",
                disk.display()
            )
        })?;
    let inactive = of_kind.iter().find(|entry| !is_active(entry));
    let inactive = inactive.with_context(|| {
        format!(
            "disk {} has no partition for a second A/B slot",
            disk.display()
        )
    })?;
    Ok(InactivePartition {
        disk: disk.to_owned(),
        entry: inactive.clone(),
    })
}

/// Marks every slot on the disk as empty, except the slot with the root hash `running`.
pub async fn mark_inactive_slots_empty(disk: &Path, running: &str) -> anyhow::Result<()> {
    for entry in table::read_partitions(disk).await? {
        if entry.name.starts_with(super::USR_PARTITION_PREFIX)
            && !uuid_matches_root_hash(running, &entry.uuid)
        {
            InactivePartition {
                disk: disk.to_owned(),
                entry,
            }
            .mark_empty()
            .await?;
        }
    }
    Ok(())
}

impl InactivePartition {
    /// Marks the partition as empty by giving it the empty name and a random UUID.
    pub async fn mark_empty(&self) -> anyhow::Result<()> {
        self.rename(EMPTY_SLOT_NAME, &table::random_uuid()?).await
    }

    /// Gives the partition the release's name and UUID, which makes the written version
    /// discoverable.
    pub async fn assign_release_name_and_uuid(&self, to: &TargetPartition) -> anyhow::Result<()> {
        self.rename(&to.name, &to.id).await
    }

    async fn rename(&self, name: &str, id: &str) -> anyhow::Result<()> {
        self.entry
            .set_name_and_uuid(&self.disk, name, Some(id))
            .await?;
        // A container machine has no udev, and the agent reads its partition table directly.
        if container::is_container() {
            return Ok(());
        }
        // Wait for udev, because the agent reads versions from udev and may be asked to boot this
        // version immediately.
        let node = self.entry.node.display().to_string();
        programs::run("udevadm", &["trigger", "--settle", &node], "", UDEV_TIMEOUT)
            .await
            .with_context(|| format!("cannot make udev reread the partition name of {node}"))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USR: &str = "8484680c-9521-48c6-9c11-b0720656f69e";

    fn table(first: &str, second: &str) -> Vec<PartitionEntry> {
        let entry = |number: u8, kind: &str, id: &str| {
            format!(
                r#"{{"node":"/dev/nvme0n1p{number}","start":1,"size":8,"type":"{kind}","uuid":"{id}","name":"x"}}"#
            )
        };
        let (usr, esp) = (USR.to_uppercase(), "C12A7328-F81F-11D2-BA4B-00A0C93EC93B");
        table::parse_partitions(&format!(
            r#"{{"partitiontable":{{"label":"gpt","sectorsize":4096,"partitions":[{},{},{}]}}}}"#,
            entry(1, esp, "A"),
            entry(2, &usr, first),
            entry(4, &usr, second)
        ))
        .unwrap()
    }

    #[test]
    fn running_slot_is_never_chosen_as_the_inactive_slot() {
        let running = format!("{}{}", "0a".repeat(16), "0b".repeat(16));
        let own = "0A0A0A0A-0A0A-0A0A-0A0A-0A0A0A0A0A0A";
        let other = "12345678-0000-0000-0000-000000000000";
        let disk = Path::new("/dev/nvme0n1");
        for (table, number) in [(table(own, other), "4"), (table(other, own), "2")] {
            let inactive = select_inactive(disk, table, USR, &running).unwrap();
            let node = PathBuf::from(format!("/dev/nvme0n1p{number}"));
            assert_eq!((inactive.entry.node, inactive.entry.size), (node, 8 * 4096));
        }
        for (table, expected) in [
            (table(other, other), "the running system is not on disk"),
            (table(own, own), "no partition for a second A/B slot"),
        ] {
            let message = select_inactive(disk, table, USR, &running)
                .unwrap_err()
                .to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
