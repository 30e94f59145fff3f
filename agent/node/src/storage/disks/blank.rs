//! Looks for data that has no signature, such as a plain dm-crypt volume, before a disk is erased
//! automatically.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use machine_plan::storage::disks::{Disk, DiskContents, UNKNOWN_DATA};

use super::COMMAND_TIMEOUT;

const EDGE_BYTES: u64 = 4096;
const SAMPLE_BYTES: u64 = 64 << 10;
const SAMPLE_COUNT: u64 = 64;

/// Samples stay this far from both ends, where an empty partition table may be.
const TABLE_BYTES: u64 = 1 << 20;

/// The start of a GPT header after `wipefs`: no magic, revision 1.0 and a size of 92 bytes.
const WIPED_GPT_HEADER: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 92, 0, 0, 0];

/// The parts of a disk that must be zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ZeroCheck {
    /// Accepts the data that a quick wipe or an interrupted format leaves between the ends.
    Ends,
    EndsAndSamples,
}

/// Marks each usable disk that appears empty but fails the check as having data.
pub(super) async fn mark_unknown_data(mut disks: Vec<Disk>, check: ZeroCheck) -> Vec<Disk> {
    for disk in &mut disks {
        if disk.contents != DiskContents::Empty || disk.unusable.is_some() {
            continue;
        }
        let path = PathBuf::from(&disk.path);
        let read = tokio::task::spawn_blocking(move || is_blank(&path, check));
        let found = match tokio::time::timeout(COMMAND_TIMEOUT, read).await {
            Ok(Ok(Ok(true))) => continue,
            Ok(Ok(Ok(false))) => UNKNOWN_DATA,
            _ => "unreadable data",
        };
        disk.contents = DiskContents::Data(found.to_owned());
    }
    disks
}

fn is_blank(device: &Path, check: ZeroCheck) -> io::Result<bool> {
    let mut file = File::open(device)?;
    let length = file.seek(SeekFrom::End(0))?;
    let mut read = |at: u64, count: u64| -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(at))?;
        file.by_ref().take(count).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    for at in [0, length.saturating_sub(EDGE_BYTES)] {
        let edge = read(at, EDGE_BYTES)?;
        if has_data(&edge) && !has_partition_table(&edge) {
            return Ok(false);
        }
    }
    if check == ZeroCheck::EndsAndSamples {
        let step = length.saturating_sub(2 * TABLE_BYTES) / SAMPLE_COUNT;
        for index in 0..SAMPLE_COUNT {
            if has_data(&read(TABLE_BYTES + index * step, SAMPLE_BYTES)?) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Erased flash memory may read as 0xFF instead of zeros.
fn has_data(bytes: &[u8]) -> bool {
    bytes
        .chunks(512)
        .any(|sector| !is_filled(sector, 0) && !is_filled(sector, 0xff))
}

fn is_filled(bytes: &[u8], value: u8) -> bool {
    bytes.iter().all(|byte| *byte == value)
}

/// Whether one end of a disk has an MBR or a GPT header, with or without its magic.
fn has_partition_table(edge: &[u8]) -> bool {
    matches!(edge.get(510..512), Some([0x55, 0xaa]))
        || has_wiped_mbr(edge)
        || edge
            .chunks(512)
            .any(|sector| sector.starts_with(b"EFI PART") || sector.starts_with(WIPED_GPT_HEADER))
}

fn has_wiped_mbr(edge: &[u8]) -> bool {
    let Some([entries @ .., 0, 0]) = edge.get(446..512) else {
        return false;
    };
    if is_filled(entries, 0) {
        // A table without partitions has only a disk ID, at offset 440.
        return !has_data(&edge[..440]) && !has_data(&edge[512..]);
    }
    entries.chunks(16).all(|entry| {
        let (status, kind, sectors) = (entry[0], entry[4], &entry[12..]);
        is_filled(entry, 0) || (matches!(status, 0 | 0x80) && kind != 0 && !is_filled(sectors, 0))
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn disk_is_blank_only_with_zeros_or_a_partition_table() {
        const SIZE: u64 = 128 << 20;
        let cases: [(u64, &[u8], [bool; 2]); 13] = [
            (0, &[0xff; 4096], [true, true]),
            (TABLE_BYTES, &[0xff; 4096], [true, true]),
            (SIZE - 512, WIPED_GPT_HEADER, [true, true]),
            (440, b"disk", [true, true]),
            (450, &[0x83, 0, 0, 0, 0, 8, 0, 0, 0, 8], [true, true]),
            (446, b"data", [false, false]),
            (0, b"", [true, true]),
            (510, b"\x55\xaa", [true, true]),
            (SIZE - 512, b"EFI PART", [true, true]),
            (0, b"data", [false, false]),
            (SIZE - 4, b"data", [false, false]),
            (TABLE_BYTES + 1024, b"interrupted format", [true, false]),
            (SIZE / 2, b"data", [true, false]),
        ];
        for (at, bytes, expected) in cases {
            let disk = tempfile::NamedTempFile::new().unwrap();
            disk.as_file().set_len(SIZE).unwrap();
            disk.as_file().write_all_at(bytes, at).unwrap();
            let found = [ZeroCheck::Ends, ZeroCheck::EndsAndSamples]
                .map(|check| is_blank(disk.path(), check).unwrap());
            assert_eq!(found, expected, "offset {at}");
        }
    }
}
