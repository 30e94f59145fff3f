//! The partitions of a disk that has two systems.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use machine_plan::release::Partition;

use super::write::is_half;
use crate::host::programs;
use crate::storage::disks::table::{self, Entry};

/// What udev allows one event. Each change of the table has it read every partition of the disk again.
const UDEV: Duration = Duration::from_secs(180);

/// What a partition is called that has nothing to start.
pub const EMPTY: &str = "_empty";

/// One that nothing runs from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Idle {
    disk: PathBuf,
    /// Where it is.
    pub entry: Entry,
}

/// The partition of this kind that the system with this root hash does not run from.
pub async fn idle(disk: &Path, kind: &str, running: &str) -> anyhow::Result<Idle> {
    choose(disk, table::read(disk).await?, kind, running)
}

fn choose(disk: &Path, partitions: Vec<Entry>, kind: &str, running: &str) -> anyhow::Result<Idle> {
    let runs = |entry: &Entry| is_half(running, &entry.uuid);
    let of_kind: Vec<_> = partitions
        .into_iter()
        .filter(|entry| entry.kind.eq_ignore_ascii_case(kind))
        .collect();
    // Without it this is another disk than the one that runs.
    of_kind
        .iter()
        .find(|entry| runs(entry))
        .with_context(|| format!("this system does not run from {}", disk.display()))?;
    let idle = of_kind.iter().find(|entry| !runs(entry));
    let idle =
        idle.with_context(|| format!("{} has no room for a second system", disk.display()))?;
    Ok(Idle {
        disk: disk.to_owned(),
        entry: idle.clone(),
    })
}

/// Leaves no system on a disk but the one with this root hash.
pub async fn clear_all(disk: &Path, running: &str) -> anyhow::Result<()> {
    for entry in table::read(disk).await? {
        if entry.name.starts_with(super::USR) && !is_half(running, &entry.uuid) {
            Idle {
                disk: disk.to_owned(),
                entry,
            }
            .clear()
            .await?;
        }
    }
    Ok(())
}

impl Idle {
    /// Nothing finds a system there any more.
    pub async fn clear(&self) -> anyhow::Result<()> {
        let id = std::fs::read_to_string("/proc/sys/kernel/random/uuid").context("make an id")?;
        self.call(EMPTY, id.trim()).await
    }

    /// The system that is there now is found.
    pub async fn give(&self, to: &Partition) -> anyhow::Result<()> {
        self.call(&to.name, &to.id).await
    }

    async fn call(&self, name: &str, id: &str) -> anyhow::Result<()> {
        self.entry.call(&self.disk, name, Some(id)).await?;
        // The agent knows versions by what udev knows, and is asked to start one the moment that this has ended.
        let node = self.entry.node.display().to_string();
        programs::run("udevadm", &["trigger", "--settle", &node], "", UDEV)
            .await
            .with_context(|| format!("have udev read the name of {node}"))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USR: &str = "8484680c-9521-48c6-9c11-b0720656f69e";

    fn table(first: &str, second: &str) -> Vec<Entry> {
        let entry = |number: u8, kind: &str, id: &str| {
            format!(
                r#"{{"node":"/dev/nvme0n1p{number}","start":1,"size":8,"type":"{kind}","uuid":"{id}","name":"x"}}"#
            )
        };
        let (usr, esp) = (USR.to_uppercase(), "C12A7328-F81F-11D2-BA4B-00A0C93EC93B");
        table::entries(&format!(
            r#"{{"partitiontable":{{"label":"gpt","sectorsize":4096,"partitions":[{},{},{}]}}}}"#,
            entry(1, esp, "A"),
            entry(2, &usr, first),
            entry(4, &usr, second)
        ))
        .unwrap()
    }

    #[test]
    fn what_the_machine_runs_from_is_never_the_idle_one() {
        let running = format!("{}{}", "0a".repeat(16), "0b".repeat(16));
        let own = "0A0A0A0A-0A0A-0A0A-0A0A-0A0A0A0A0A0A";
        let other = "12345678-0000-0000-0000-000000000000";
        let disk = Path::new("/dev/nvme0n1");
        for (table, number) in [(table(own, other), "4"), (table(other, own), "2")] {
            let idle = choose(disk, table, USR, &running).unwrap();
            let node = PathBuf::from(format!("/dev/nvme0n1p{number}"));
            assert_eq!((idle.entry.node, idle.entry.size), (node, 8 * 4096));
        }
        for (table, why) in [
            (table(other, other), "does not run from"),
            (table(own, own), "no room"),
        ] {
            let told = choose(disk, table, USR, &running).unwrap_err().to_string();
            assert!(told.contains(why), "{told}");
        }
    }
}
