//! The errors of verifying and reading an etcd snapshot.

use std::io;
use std::path::PathBuf;

/// An etcd snapshot or database file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("cannot read the etcd database {}: {error}", .path.display())]
    Open { path: PathBuf, error: io::Error },
    #[error(
        "the etcd snapshot is incomplete or corrupt: the checksum of the {size} bytes received does not match"
    )]
    ChecksumMismatch { size: u64 },
    #[error("the file is not an etcd database")]
    NotADatabase,
    #[error("the etcd database is corrupt: cannot parse {structure}")]
    Corrupt { structure: String },
    #[error("the etcd database has no bucket `{bucket}`")]
    MissingBucket { bucket: String },
    #[error("cannot read page {page} of the etcd database: {error}")]
    ReadPage { page: u64, error: io::Error },
    #[error("cannot read the encrypted value of {name} from the etcd snapshot: {error}")]
    ReadEncryptedValue { name: String, error: io::Error },
    #[error("cannot read the kubeadm-config ConfigMap from the etcd database: {error}")]
    ReadKubeadmConfig { error: io::Error },
}
