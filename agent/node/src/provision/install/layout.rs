//! Parses the image's partition layout from its `sfdisk` script (image/media.sh).

use anyhow::{Context, ensure};

/// The partition offsets, in bytes from the start of the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionOffsets {
    /// The offset of the EFI system partition.
    pub esp: u64,
    /// The offset of the first `/usr` partition.
    pub usr: u64,
    /// The offset of the dm-verity hash tree for that `/usr` partition.
    pub verity: u64,
}

/// One partition line of an `sfdisk` script.
#[derive(Debug, Clone)]
pub struct PartitionSpec {
    start: u64,
    /// The partition size in bytes.
    pub size: u64,
    /// The GPT partition type.
    pub kind: String,
    /// The GPT partition name.
    pub name: String,
    /// The partition UUID. Empty if each disk gets its own UUID.
    pub id: String,
}

impl PartitionSpec {
    /// Parses the first line whose partition name starts with `name`. Lines have the form
    /// `start=1MiB, size=1024MiB, …, name="esp"`.
    pub fn parse(table: &str, name: &str) -> anyhow::Result<Self> {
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
            let number = number.with_context(|| {
                format!(
                    "the installer image's partition table has no partition {name}, or that \
                     partition has no valid {key} field in MiB"
                )
            })?;
            ensure!(
                number < 1 << 20,
                "the installer image's partition table has an out-of-range value for partition {name}: {key}{number} MiB"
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

impl PartitionOffsets {
    /// Parses the offsets from the installer image's `sfdisk` script.
    pub fn parse(table: &str) -> anyhow::Result<Self> {
        let start = |name: &str| PartitionSpec::parse(table, name).map(|line| line.start);
        Ok(Self {
            esp: start("esp\"")?,
            verity: start("usr-verity-")?,
            usr: start("usr-")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_offsets_are_looked_up_by_name() {
        let table = "label: gpt\nstart=1MiB, size=9MiB, name=\"esp\"\nstart=10MiB, size=5MiB, name=\"usr-x\"\n\
                     start=15MiB, size=5MiB, name=\"usr-verity-x\"\nstart=20MiB, name=\"_empty\"\n";
        let layout = PartitionOffsets::parse(table).unwrap();
        let mib = [layout.esp, layout.usr, layout.verity].map(|bytes| bytes >> 20);
        assert_eq!(mib, [1, 10, 15]);
        for broken in [
            "",
            "start=1, name=\"esp\"",
            &table.replace("10MiB", "99999999999MiB"),
        ] {
            assert!(PartitionOffsets::parse(broken).is_err(), "{broken}");
        }
    }
}
