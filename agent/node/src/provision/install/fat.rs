//! Adapts the FAT file system of the EFI system partition to a disk with large sectors.
//!
//! The image is built for 512-byte sectors (image/disk.sh), but firmware and Linux require the
//! disk's own sector size. The allocation tables and files are aligned to 4096 bytes, so only the
//! reserved sectors need rewriting.

use anyhow::{Context, ensure};

/// The sector size that the image is built for, in bytes.
const IMAGE_SECTOR_SIZE: usize = 512;

// Offsets of fields in the FAT boot sector.
const SECTOR_SIZE_OFFSET: usize = 11;
const CLUSTER_SIZE_OFFSET: usize = 13;
const RESERVED_SECTORS_OFFSET: usize = 14;
const TOTAL_SECTORS_OFFSET: usize = 32;
const FAT_SIZE_OFFSET: usize = 36;

/// The number of the FSInfo sector, which holds the free cluster count. Backups of the boot and
/// FSInfo sectors start at `BACKUP_SECTOR`.
const FS_INFO_SECTOR: usize = 1;
const BACKUP_SECTOR: usize = 6;

/// Returns the size in bytes of the reserved area that precedes the file allocation tables.
pub fn reserved_area_size(boot_sector: &[u8]) -> anyhow::Result<usize> {
    Ok(
        usize::try_from(read_le_field(boot_sector, RESERVED_SECTORS_OFFSET, 2)?)?
            * IMAGE_SECTOR_SIZE,
    )
}

/// Rewrites the reserved area of the FAT file system for sectors of `size` bytes.
pub fn convert_sector_size(small: &[u8], size: usize) -> anyhow::Result<Vec<u8>> {
    if size == IMAGE_SECTOR_SIZE {
        return Ok(small.to_vec());
    }
    let (boot, rest) = small.split_at_checked(IMAGE_SECTOR_SIZE).context(
        "cannot convert the EFI system partition to the disk's sector size: the FAT boot sector \
         is truncated",
    )?;
    let info = rest.get(..IMAGE_SECTOR_SIZE).context(
        "cannot convert the EFI system partition to the disk's sector size: the FAT FSInfo sector \
         is truncated",
    )?;
    let mut boot = boot.to_vec();
    let factor = u32::try_from(size / IMAGE_SECTOR_SIZE)?;
    for (at, length) in [
        (CLUSTER_SIZE_OFFSET, 1),
        (RESERVED_SECTORS_OFFSET, 2),
        (TOTAL_SECTORS_OFFSET, 4),
        (FAT_SIZE_OFFSET, 4),
    ] {
        let number = read_le_field(&boot, at, length)?;
        ensure!(
            factor > 0 && number % factor == 0,
            "cannot convert the EFI system partition: the FAT file system does not support disks with {size}-byte sectors"
        );
        boot[at..at + length].copy_from_slice(&(number / factor).to_le_bytes()[..length]);
    }
    boot[SECTOR_SIZE_OFFSET..SECTOR_SIZE_OFFSET + 2]
        .copy_from_slice(&u16::try_from(size)?.to_le_bytes());
    let mut large = vec![0; small.len()];
    for first in [0, BACKUP_SECTOR] {
        for (sector, content) in [(first, &boot[..]), (first + FS_INFO_SECTOR, info)] {
            let target = large.get_mut(sector * size..sector * size + IMAGE_SECTOR_SIZE);
            let target = target.context(
                "cannot convert the EFI system partition: the FAT reserved area is too small for \
                 the disk's sector size",
            )?;
            target.copy_from_slice(content);
        }
    }
    Ok(large)
}

fn read_le_field(bytes: &[u8], at: usize, length: usize) -> anyhow::Result<u32> {
    let found = bytes
        .get(at..at + length)
        .context("the FAT boot sector of the EFI system partition image is truncated")?;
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
    fn conversion_to_4096_byte_sectors_rescales_fat_header_and_rejects_unaligned_layout() {
        let mut small = vec![0; 64 * IMAGE_SECTOR_SIZE];
        (
            small[CLUSTER_SIZE_OFFSET],
            small[RESERVED_SECTORS_OFFSET],
            small[TOTAL_SECTORS_OFFSET],
            small[FAT_SIZE_OFFSET],
        ) = (8, 64, 80, 16);
        assert_eq!(reserved_area_size(&small).unwrap(), 64 * IMAGE_SECTOR_SIZE);
        assert_eq!(
            convert_sector_size(&small, IMAGE_SECTOR_SIZE).unwrap(),
            small
        );
        let large = convert_sector_size(&small, 4096).unwrap();
        let numbers = [
            CLUSTER_SIZE_OFFSET,
            RESERVED_SECTORS_OFFSET,
            TOTAL_SECTORS_OFFSET,
            FAT_SIZE_OFFSET,
        ]
        .map(|at| large[at]);
        assert_eq!(numbers, [1, 8, 10, 2]);
        assert!(convert_sector_size(&small[..32 * IMAGE_SECTOR_SIZE], 4096).is_err());
        small[FAT_SIZE_OFFSET] = 15;
        assert!(convert_sector_size(&small, 4096).is_err());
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
        fn files_survive_conversion_to_4096_byte_sectors() {
            let folder = tempfile::tempdir().unwrap();
            let (path, test_file) = (folder.path().join("esp"), folder.path().join("own"));
            let file = File::create(&path).unwrap();
            file.set_len(1 << 30).unwrap();
            let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../image/disk.sh");
            let script = std::fs::read_to_string(script).unwrap();
            let mkfs_line = script.lines().find(|line| line.starts_with("mkfs.vfat "));
            let mkfs_line = mkfs_line.unwrap().split_whitespace().skip(1);
            let mut args: Vec<&str> = mkfs_line
                .take_while(|word| !word.starts_with('"'))
                .collect();
            let device = path.to_str().unwrap();
            args.push(device);
            run("mkfs.vfat", &args);
            let text = "a line\n".repeat(5000);
            crate::durable::write_atomically(&test_file, text.as_bytes(), 0o600).unwrap();
            run(
                "mcopy",
                &["-i", device, test_file.to_str().unwrap(), "::own"],
            );

            let file = File::options().read(true).write(true).open(&path).unwrap();
            let mut first = vec![0; IMAGE_SECTOR_SIZE];
            file.read_exact_at(&mut first, 0).unwrap();
            let mut small = vec![0; reserved_area_size(&first).unwrap()];
            file.read_exact_at(&mut small, 0).unwrap();
            file.write_all_at(&convert_sector_size(&small, 4096).unwrap(), 0)
                .unwrap();
            let fsck_output = run("fsck.vfat", &["-n", "-v", device]);
            assert!(
                fsck_output.contains("4096 bytes per logical sector"),
                "{fsck_output}"
            );
            assert_eq!(run("mtype", &["-i", device, "::own"]), text);
        }
    }
}
