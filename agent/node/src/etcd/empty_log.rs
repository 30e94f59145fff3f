//! Detects an etcd write-ahead log that has never received a Raft entry.
//!
//! etcd creates its log before it writes the entry that makes it the first member of a new cluster.
//! If etcd is killed in between, every later start finds a cluster without members, and waits for a
//! leader forever.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

/// The first file of the log, relative to etcd's data directory.
const FIRST_LOG_FILE: &str = "member/wal/0000000000000000-0000000000000000.wal";

/// The time that a starting etcd gets to write its first entry.
const FIRST_ENTRY_WAIT: Duration = Duration::from_secs(30);

/// The types of the records with which etcd creates a log: checksum, metadata and snapshot.
const HEADER_RECORD_TYPES: [u8; 3] = [4, 1, 5];

/// The number of bytes that are examined. The header needs about 80.
const EXAMINED_BYTES: u64 = 4096;

/// Whether the log has only its header, and has not changed for [`FIRST_ENTRY_WAIT`]. A log that
/// cannot be read, or that has an unknown format, does not count as empty.
pub(super) fn has_stayed_empty(data_dir: &Path) -> bool {
    let check = || -> std::io::Result<bool> {
        let file = std::fs::File::open(data_dir.join(FIRST_LOG_FILE))?;
        // A clock that was set back must not prolong the wait.
        let age = file.metadata()?.modified()?.elapsed();
        if age.unwrap_or_else(|ahead| ahead.duration()) < FIRST_ENTRY_WAIT {
            return Ok(false);
        }
        let mut start = Vec::new();
        file.take(EXAMINED_BYTES).read_to_end(&mut start)?;
        Ok(has_only_header(&start))
    };
    check().unwrap_or(false)
}

fn has_only_header(log: &[u8]) -> bool {
    let rest = HEADER_RECORD_TYPES.into_iter().try_fold(log, skip_record);
    // etcd preallocates the file, so the unused part consists of zeros.
    rest.is_some_and(|rest| rest.iter().all(|byte| *byte == 0))
}

/// Returns the bytes after the first record, if that record has the expected type.
///
/// A record is a protobuf message whose first field is its type. It follows a little-endian length
/// of seven bytes, and one byte whose lowest three bits give the padding after the record.
fn skip_record(log: &[u8], expected_type: u8) -> Option<&[u8]> {
    let (frame, rest) = log.split_first_chunk::<8>()?;
    let length = usize::try_from(u64::from_le_bytes(*frame) & (u64::MAX >> 8)).ok()?;
    let (record, rest) = rest.split_at_checked(length + usize::from(frame[7] & 7))?;
    record.starts_with(&[0x08, expected_type]).then_some(rest)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::Write;
    use std::time::SystemTime;

    use super::*;
    use crate::testing::Scratch;

    /// The log of an etcd 3.7 that was killed as soon as the file existed, without its unused part.
    pub(crate) const EMPTY_LOG: &[u8] = include_bytes!("empty.wal");

    pub(crate) fn write_log(data_dir: &Path, content: &[u8], modified: SystemTime) {
        let path = data_dir.join(FIRST_LOG_FILE);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut file = std::fs::File::create(&path).unwrap();
        file.write_all(content).unwrap();
        file.set_modified(modified).unwrap();
    }

    #[test]
    fn log_is_empty_only_if_nothing_follows_its_complete_header() {
        let preallocated = [EMPTY_LOG, &[0; 1000]].concat();
        assert!(has_only_header(EMPTY_LOG) && has_only_header(&preallocated));
        for position in EMPTY_LOG.len()..preallocated.len() {
            let mut written = preallocated.clone();
            written[position] = 1;
            assert!(!has_only_header(&written), "{position}");
        }
        for length in 0..EMPTY_LOG.len() {
            assert!(!has_only_header(&EMPTY_LOG[..length]), "{length}");
        }
        assert!(!has_only_header(&[0; 1000]) && !has_only_header(&[0xff; 1000]));
    }

    #[test]
    fn starting_etcd_gets_time_to_write_its_first_entry() {
        let scratch = Scratch::new();
        assert!(!has_stayed_empty(scratch.path()));
        let (now, hour) = (SystemTime::now(), Duration::from_secs(3600));
        for (modified, expected) in [(now, false), (now - hour, true), (now + hour, true)] {
            write_log(scratch.path(), EMPTY_LOG, modified);
            assert_eq!(has_stayed_empty(scratch.path()), expected, "{modified:?}");
        }
    }
}
