//! Where partitions are on an image's disk: the lines that `sfdisk` makes them by (image/media.sh).

use anyhow::{Context, ensure};

/// In bytes, from the disk's beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// The boot loader's partition.
    pub esp: u64,
    /// The first `/usr`.
    pub usr: u64,
    /// Its hash tree.
    pub tree: u64,
}

impl Layout {
    /// Reads `start=1MiB, size=1024MiB, …, name="esp"` and its like.
    pub fn read(table: &str) -> anyhow::Result<Self> {
        let start = |name: &str| {
            let named = format!("name=\"{name}");
            let line = table.lines().find(|line| line.contains(&named));
            let start = line.and_then(|line| line.strip_prefix("start=")?.split_once("MiB"));
            let start = start.and_then(|(number, _)| number.parse::<u64>().ok());
            let start = start.with_context(|| format!("the medium's table has no {name}"))?;
            ensure!(
                start < 1 << 20,
                "the medium's table has {name} at {start} MiB"
            );
            Ok(start << 20)
        };
        Ok(Self {
            esp: start("esp\"")?,
            tree: start("usr-verity-")?,
            usr: start("usr-")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_found_by_name() {
        let table = "label: gpt\nstart=1MiB, size=9MiB, name=\"esp\"\nstart=10MiB, size=5MiB, name=\"usr-x\"\n\
                     start=15MiB, size=5MiB, name=\"usr-verity-x\"\nstart=20MiB, name=\"_empty\"\n";
        let layout = Layout::read(table).unwrap();
        let mib = [layout.esp, layout.usr, layout.tree].map(|bytes| bytes >> 20);
        assert_eq!(mib, [1, 10, 15]);
        for broken in [
            "",
            "start=1, name=\"esp\"",
            &table.replace("10MiB", "99999999999MiB"),
        ] {
            assert!(Layout::read(broken).is_err(), "{broken}");
        }
    }
}
