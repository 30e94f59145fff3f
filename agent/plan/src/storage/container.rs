//! The files through which a container machine's agent and its launcher share the machine's disk.
//!
//! The boot volume replaces the system disk. It has a sparse file with a real partition table, one
//! file for each partition, and a directory for the EFI system partition. `sfdisk` names a file's
//! partitions by appending their numbers, so the agent reads and renames them as on a real disk.
//!
//! The launcher belongs to `machinectl`, whose version may differ from the agent's. These names
//! therefore must not change.

/// The directory that the launcher mounts. It exists only in a container machine.
pub const RUNTIME_DIR: &str = "/run/machined-container";

/// The boot volume's mount point in [`RUNTIME_DIR`].
pub const BOOT_DIR: &str = "boot";

/// The file with the partition table, on the boot volume.
pub const TABLE_FILE: &str = "disk";

/// The directory with the files of the EFI system partition, on the boot volume.
pub const ESP_DIR: &str = "esp";

/// The launcher's socket in [`RUNTIME_DIR`]. The agent sends one byte with the number of a `/usr`
/// partition. The launcher answers with the file descriptor of a detached mount, or with an error text.
pub const MOUNT_SOCKET: &str = "mount.sock";

const ENTRIES_OFFSET: usize = 1024;
const ENTRY_BYTES: usize = 128;
const NAME_OFFSET: usize = 56;

/// The number of bytes at the start of [`TABLE_FILE`] that [`partition_names`] needs.
pub const TABLE_BYTES: usize = ENTRIES_OFFSET + 128 * ENTRY_BYTES;

/// Returns the names of the partitions in a GPT with 512-byte sectors.
pub fn partition_names(table: &[u8]) -> Vec<String> {
    let name = |entry: &[u8]| {
        let units = entry[NAME_OFFSET..].chunks_exact(2);
        let units = units.map(|pair| u16::from_le_bytes([pair[0], pair[1]]));
        String::from_utf16_lossy(&units.take_while(|unit| *unit != 0).collect::<Vec<_>>())
    };
    let entries = table.get(ENTRIES_OFFSET..).unwrap_or_default();
    let names = entries.chunks_exact(ENTRY_BYTES).map(name);
    names.filter(|name| !name.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_used_entries_are_listed() {
        let mut table = vec![0; TABLE_BYTES];
        table[1024 + 56..][..6].copy_from_slice(b"e\0s\0p\0");
        table[1024 + 3 * 128 + 56..][..4].copy_from_slice(b"u\0-\0");
        assert_eq!(partition_names(&table), ["esp", "u-"]);
        assert_eq!(partition_names(&table[..100]), [""; 0]);
    }
}
