//! Adapts the FAT file system of the EFI system partition to a disk with large sectors.
//!
//! The image is built for 512-byte sectors (image/disk.sh), but firmware and Linux require the
//! disk's own sector size. The allocation tables and files are aligned to 4096 bytes, so only the
//! reserved sectors need rewriting.

use anyhow::{Context, ensure};

/// The sector size that the image is built for, in bytes.
const SMALL: usize = 512;

// Offsets of fields in the FAT boot sector.
const SECTOR: usize = 11;
const CLUSTER: usize = 13;
const RESERVED: usize = 14;
const LENGTH: usize = 32;
const TABLE: usize = 36;

/// The number of the FSInfo sector, which holds the free cluster count. Backups of the boot and
/// FSInfo sectors start at `BACKUP_SECTOR`.
const INFO: usize = 1;
const COPY: usize = 6;

/// Returns the size in bytes of the reserved area that precedes the file allocation tables.
pub fn reserved(first: &[u8]) -> anyhow::Result<usize> {
    Ok(usize::try_from(number(first, RESERVED, 2)?)? * SMALL)
}

/// Rewrites the reserved area of the FAT file system for sectors of `size` bytes.
pub fn with_sectors(small: &[u8], size: usize) -> anyhow::Result<Vec<u8>> {
    if size == SMALL {
        return Ok(small.to_vec());
    }
    let (boot, rest) = small.split_at_checked(SMALL).context("the FAT boot sector is truncated")?;
    let info = rest.get(..SMALL).context("the FAT FSInfo sector is truncated")?;
    let mut boot = boot.to_vec();
    let times = u32::try_from(size / SMALL)?;
    for (at, length) in [(CLUSTER, 1), (RESERVED, 2), (LENGTH, 4), (TABLE, 4)] {
        let number = number(&boot, at, length)?;
        ensure!(
            times > 0 && number % times == 0,
            "the FAT file system does not support disks with {size}-byte sectors"
        );
        boot[at..at + length].copy_from_slice(&(number / times).to_le_bytes()[..length]);
    }
    boot[SECTOR..SECTOR + 2].copy_from_slice(&u16::try_from(size)?.to_le_bytes());
    let mut large = vec![0; small.len()];
    for first in [0, COPY] {
        for (sector, content) in [(first, &boot[..]), (first + INFO, info)] {
            let place = large.get_mut(sector * size..sector * size + SMALL);
            let place = place.context("the FAT reserved area is too small for the disk's sector size")?;
            place.copy_from_slice(content);
        }
    }
    Ok(large)
}

fn number(bytes: &[u8], at: usize, length: usize) -> anyhow::Result<u32> {
    let found = bytes.get(at..at + length).context("the FAT boot sector is truncated")?;
    let number = found
        .iter()
        .rev()
        .fold(0, |sum, byte| sum << 8 | u32::from(*byte));
    Ok(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_aligned_is_refused() {
        let mut small = vec![0; 64 * SMALL];
        (small[CLUSTER], small[RESERVED], small[LENGTH], small[TABLE]) = (8, 64, 80, 16);
        assert_eq!(reserved(&small).unwrap(), 64 * SMALL);
        assert_eq!(with_sectors(&small, SMALL).unwrap(), small);
        let large = with_sectors(&small, 4096).unwrap();
        let numbers = [CLUSTER, RESERVED, LENGTH, TABLE].map(|at| large[at]);
        assert_eq!(numbers, [1, 8, 10, 2]);
        assert!(with_sectors(&small[..32 * SMALL], 4096).is_err());
        small[TABLE] = 15;
        assert!(with_sectors(&small, 4096).is_err());
    }

    /// Tests that use the real `mkfs.vfat`, `fsck.vfat` and mtools.
    mod real {
        use std::fs::File;
        use std::os::unix::fs::FileExt;
        use std::path::Path;
        use std::process::Command;

        use super::super::*;

        fn run(program: &str, arguments: &[&str]) -> String {
            let output = Command::new(program).args(arguments).output().unwrap();
            assert!(output.status.success(), "{program}: {output:?}");
            String::from_utf8(output.stdout).unwrap()
        }

        #[test]
        fn files_are_the_same_whatever_the_sectors_are() {
            let folder = tempfile::tempdir().unwrap();
            let (path, own) = (folder.path().join("esp"), folder.path().join("own"));
            let file = File::create(&path).unwrap();
            file.set_len(1 << 30).unwrap();
            let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../image/disk.sh");
            let script = std::fs::read_to_string(script).unwrap();
            let made = script.lines().find(|line| line.starts_with("mkfs.vfat "));
            let made = made.unwrap().split_whitespace().skip(1);
            let mut words: Vec<&str> = made.take_while(|word| !word.starts_with('"')).collect();
            let device = path.to_str().unwrap();
            words.push(device);
            run("mkfs.vfat", &words);
            let text = "a line\n".repeat(5000);
            crate::durable::replace(&own, text.as_bytes(), 0o600).unwrap();
            run("mcopy", &["-i", device, own.to_str().unwrap(), "::own"]);

            let file = File::options().read(true).write(true).open(&path).unwrap();
            let mut first = vec![0; SMALL];
            file.read_exact_at(&mut first, 0).unwrap();
            let mut small = vec![0; reserved(&first).unwrap()];
            file.read_exact_at(&mut small, 0).unwrap();
            file.write_all_at(&with_sectors(&small, 4096).unwrap(), 0)
                .unwrap();
            let told = run("fsck.vfat", &["-n", "-v", device]);
            assert!(told.contains("4096 bytes per logical sector"), "{told}");
            assert_eq!(run("mtype", &["-i", device, "::own"]), text);
        }
    }
}
