//! Verifies and inspects etcd snapshots. A snapshot is a database followed by the SHA-256 digest of
//! that database.

mod database;
mod encrypted;
mod versions;

pub use encrypted::{Encrypted, encrypted};
use sha2::{Digest, Sha256};
pub use versions::{DataVersions, data_versions};

/// The length in bytes of the SHA-256 digest at the end of a snapshot.
const DIGEST: usize = 32;

/// Verifies the trailing checksum of an etcd snapshot while the snapshot is streamed.
#[derive(Default)]
pub struct Checked {
    whole: Sha256,
    /// The hash of all bytes received so far except `tail`.
    hash: Sha256,
    /// The last bytes received, which are the trailing digest if the stream ends here.
    tail: Vec<u8>,
    size: u64,
}

impl Checked {
    /// Adds the next chunk of the snapshot. Chunks may have any length.
    pub fn push(&mut self, part: &[u8]) {
        self.size += part.len() as u64;
        self.whole.update(part);
        self.tail.extend_from_slice(part);
        let sure = self.tail.len().saturating_sub(DIGEST);
        self.hash.update(&self.tail[..sure]);
        self.tail.drain(..sure);
    }

    /// Returns the number of bytes received so far.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Checks the snapshot's trailing digest, and returns the SHA-256 of the whole file in
    /// hexadecimal, as `sha256sum` prints it.
    pub fn finish(self) -> Result<String, String> {
        let digest = self.hash.finalize();
        if self.size > DIGEST as u64 && self.tail[..] == digest[..] {
            Ok(data_encoding::HEXLOWER.encode(&self.whole.finalize()))
        } else {
            Err(format!(
                "the etcd snapshot is incomplete or corrupt: the checksum of the {} bytes received does not match",
                self.size
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(data: &[u8]) -> Vec<u8> {
        [data, &Sha256::digest(data)[..]].concat()
    }

    fn received(bytes: &[u8], step: usize) -> Result<String, String> {
        let mut checked = Checked::default();
        bytes.chunks(step).for_each(|part| checked.push(part));
        assert_eq!(checked.size(), bytes.len() as u64);
        checked.finish()
    }

    #[test]
    fn whole_ones_are_known_however_they_come() {
        let whole = snapshot(&[7; 1000]);
        let told = data_encoding::HEXLOWER.encode(&Sha256::digest(&whole));
        for step in [1, 31, 32, 33, 512, 2000] {
            assert_eq!(received(&whole, step).as_ref(), Ok(&told), "{step}");
        }
    }

    #[test]
    fn damaged_ones_are_too() {
        let whole = snapshot(&[7; 1000]);
        let mut turned = whole.clone();
        turned[500] ^= 1;
        for damaged in [&whole[..1000], &whole[..1031], &turned, &[], &snapshot(&[])] {
            assert!(received(damaged, 100).is_err(), "{}", damaged.len());
        }
    }
}
