//! Finds the free clusters of a FAT32 boot partition, in which a bad sector does no harm.

use std::io;
use std::os::unix::fs::FileExt;

/// The unit in which the page cache reads a device, and therefore reports errors.
const PAGE_SIZE: usize = 4096;

/// A limit for a damaged boot sector. The table of a 1 GiB boot partition has 1 MiB.
const MAX_TABLE_BYTES: usize = 16 << 20;

/// The free clusters of a partition. The default value has none.
#[derive(Debug, Default)]
pub(super) struct FreeSpace {
    first_cluster_offset: u64,
    cluster_bytes: u64,
    is_free: Vec<bool>,
}

impl FreeSpace {
    /// Reads the allocation table. A partition that is not FAT32 counts as full.
    pub fn read(device: &impl FileExt) -> io::Result<Self> {
        let mut boot = [0; 512];
        device.read_exact_at(&mut boot, 0)?;
        let field = |at: usize, length: usize| {
            let bytes = boot[at..at + length].iter().rev();
            bytes.fold(0_u64, |value, byte| (value << 8) | u64::from(*byte))
        };
        let sector = field(11, 2);
        let (table_offset, table_bytes) = (field(14, 2) * sector, field(36, 4) * sector);
        let length = usize::try_from(table_bytes).unwrap_or(usize::MAX);
        if !boot[82..].starts_with(b"FAT32") || length > MAX_TABLE_BYTES {
            return Ok(Self::default());
        }
        let mut table = vec![0; length];
        device.read_exact_at(&mut table, table_offset)?;
        // The first two entries describe no cluster.
        let entries = table.chunks_exact(4).skip(2);
        Ok(Self {
            first_cluster_offset: table_offset + field(16, 1) * table_bytes,
            cluster_bytes: field(13, 1) * sector,
            is_free: entries.map(|entry| entry == [0; 4]).collect(),
        })
    }

    fn contains(&self, at: u64, length: usize) -> bool {
        let is_free = |at: u64| {
            let offset = at.checked_sub(self.first_cluster_offset)?;
            let cluster = usize::try_from(offset.checked_div(self.cluster_bytes)?).ok()?;
            self.is_free.get(cluster).copied()
        };
        (at..at + length as u64)
            .step_by(512)
            .all(|at| is_free(at) == Some(true))
    }

    /// Fills `buffer` from the device, with zeros in place of free space if any part is unreadable.
    pub fn read_chunk(&self, device: &impl FileExt, buffer: &mut [u8], at: u64) -> io::Result<()> {
        if device.read_exact_at(buffer, at).is_ok() {
            return Ok(());
        }
        for (page, at) in buffer.chunks_mut(PAGE_SIZE).zip((at..).step_by(PAGE_SIZE)) {
            if self.contains(at, page.len()) {
                page.fill(0);
            } else {
                device.read_exact_at(page, at)?;
            }
        }
        Ok(())
    }

    /// Reads everything but the free space of a device with `size` bytes.
    pub fn check_used_space(&self, device: &impl FileExt, size: u64) -> io::Result<()> {
        let mut page = [0; PAGE_SIZE];
        (0..size)
            .step_by(PAGE_SIZE)
            .filter(|at| !self.contains(*at, PAGE_SIZE))
            .try_for_each(|at| device.read_exact_at(&mut page, at))
    }
}

#[cfg(test)]
mod tests {
    mod real {
        use std::fs::File;

        use super::super::*;
        use crate::testing::disk::run;

        /// A file with one unreadable byte.
        struct Damaged(File, u64);

        impl FileExt for Damaged {
            fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
                if (at..at + buffer.len() as u64).contains(&self.1) {
                    return Err(io::Error::other("bad sector"));
                }
                self.0.read_at(buffer, at)
            }

            fn write_at(&self, buffer: &[u8], at: u64) -> io::Result<usize> {
                self.0.write_at(buffer, at)
            }
        }

        #[test]
        fn bad_sector_matters_only_outside_free_clusters() {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("esp").display().to_string();
            run(
                "mkfs.vfat",
                &["-C", "-F32", "-s8", "-R64", &path, "1048576"],
            );
            let free = FreeSpace::read(&File::open(&path).unwrap()).unwrap();
            // The root directory is the only cluster in use.
            let root = free.first_cluster_offset;
            for (bad, harmless) in [(root - 1, false), (root + 4095, false), (root + 4096, true)] {
                let device = Damaged(File::open(&path).unwrap(), bad);
                let mut chunk = vec![1; 4 << 20];
                assert_eq!(free.read_chunk(&device, &mut chunk, 0).is_ok(), harmless);
                assert_eq!(free.check_used_space(&device, 1 << 30).is_ok(), harmless);
            }
        }
    }
}
