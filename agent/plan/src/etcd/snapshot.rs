//! Verifies and inspects etcd snapshots. A snapshot is a database followed by the SHA-256 digest of
//! that database.

mod database;
mod encrypted;
mod error;
mod versions;

pub use encrypted::{EncryptedValue, sample_encrypted_values};
pub use error::SnapshotError;
use sha2::{Digest, Sha256};
pub use versions::{SnapshotMinorVersions, read_snapshot_minor_versions};

/// The length in bytes of the SHA-256 digest at the end of a snapshot.
const DIGEST_LEN: usize = 32;

/// Verifies the trailing checksum of an etcd snapshot while the snapshot is streamed.
#[derive(Default)]
pub struct SnapshotChecksumVerifier {
    file_hash: Sha256,
    /// The hash of all bytes received so far except `tail`.
    database_hash: Sha256,
    /// The last bytes received, which are the trailing digest if the stream ends here.
    tail: Vec<u8>,
    size: u64,
}

impl SnapshotChecksumVerifier {
    /// Adds the next chunk of the snapshot. Chunks may have any length.
    pub fn hash_chunk(&mut self, chunk: &[u8]) {
        self.size += chunk.len() as u64;
        self.file_hash.update(chunk);
        self.tail.extend_from_slice(chunk);
        let database_len = self.tail.len().saturating_sub(DIGEST_LEN);
        self.database_hash.update(&self.tail[..database_len]);
        self.tail.drain(..database_len);
    }

    /// Returns the number of bytes received so far.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Checks the snapshot's trailing digest, and returns the SHA-256 of the whole file in
    /// hexadecimal, as `sha256sum` prints it.
    pub fn verify_and_return_sha256(self) -> Result<String, SnapshotError> {
        let digest = self.database_hash.finalize();
        if self.size > DIGEST_LEN as u64 && self.tail[..] == digest[..] {
            Ok(data_encoding::HEXLOWER.encode(&self.file_hash.finalize()))
        } else {
            Err(SnapshotError::ChecksumMismatch { size: self.size })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(data: &[u8]) -> Vec<u8> {
        [data, &Sha256::digest(data)[..]].concat()
    }

    fn received(bytes: &[u8], chunk_size: usize) -> Result<String, SnapshotError> {
        let mut checked = SnapshotChecksumVerifier::default();
        bytes
            .chunks(chunk_size)
            .for_each(|part| checked.hash_chunk(part));
        assert_eq!(checked.size(), bytes.len() as u64);
        checked.verify_and_return_sha256()
    }

    #[test]
    fn intact_snapshot_is_verified_for_any_chunk_size() {
        let intact = snapshot(&[7; 1000]);
        let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(&intact));
        for chunk_size in [1, 31, 32, 33, 512, 2000] {
            assert_eq!(
                received(&intact, chunk_size).unwrap(),
                digest,
                "{chunk_size}"
            );
        }
    }

    #[test]
    fn truncated_corrupt_or_empty_snapshot_is_rejected() {
        let intact = snapshot(&[7; 1000]);
        let mut bit_flipped = intact.clone();
        bit_flipped[500] ^= 1;
        for damaged in [
            &intact[..1000],
            &intact[..1031],
            &bit_flipped,
            &[],
            &snapshot(&[]),
        ] {
            assert!(received(damaged, 100).is_err(), "{}", damaged.len());
        }
    }
}
