//! File contents are compared by SHA-256 digest, so that the observed state contains no secrets.

use sha2::{Digest, Sha256};

/// Returns the SHA-256 digest of `bytes` as lowercase hex.
#[must_use]
pub fn digest(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(bytes))
}
