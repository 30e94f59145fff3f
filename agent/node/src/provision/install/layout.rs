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

/// One line.
#[derive(Debug, Clone)]
pub struct Described {
    start: u64,
    /// In bytes.
    pub size: u64,
    /// Its type.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// Empty where each disk has its own.
    pub id: String,
}

impl Described {
    /// The first whose name begins so, of `start=1MiB, size=1024MiB, …, name="esp"` and its like.
    pub fn read(table: &str, name: &str) -> anyhow::Result<Self> {
        let named = format!("name=\"{name}");
        let line = table
            .lines()
            .find(|line| line.contains(&named))
            .unwrap_or_default();
        let field = |key: &str| {
            let value = line.split(", ").find_map(|field| field.strip_prefix(key));
            value.unwrap_or_default().trim_matches('"').to_owned()
        };
        let bytes = |key: &str| {
            let number = field(key)
                .strip_suffix("MiB")
                .and_then(|number| number.parse::<u64>().ok());
            let number = number.with_context(|| format!("the medium's table has no {name}"))?;
            ensure!(
                number < 1 << 20,
                "the medium's table has {name} with {key}{number} MiB"
            );
            Ok(number << 20)
        };
        Ok(Self {
            start: bytes("start=")?,
            size: bytes("size=")?,
            kind: field("type="),
            name: field("name="),
            id: field("uuid="),
        })
    }
}

impl Layout {
    /// Of a medium's table.
    pub fn read(table: &str) -> anyhow::Result<Self> {
        let start = |name: &str| Described::read(table, name).map(|line| line.start);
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
