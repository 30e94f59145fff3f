//! The input and output of the helper that uploads etcd backups to S3-compatible storage.

use std::time::Duration;

use machine_config::S3BackupStore;
use machine_pki::Secret;
use serde::{Deserialize, Serialize, Serializer};

/// An S3 bucket, with the credentials and connection settings that are needed to reach it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct S3Target {
    /// The bucket and its settings. The prefix already includes the cluster-specific part.
    #[serde(flatten)]
    pub place: S3BackupStore,
    /// The S3 access key ID.
    pub access_key: String,
    /// The S3 secret access key.
    #[serde(serialize_with = "serialize_secret")]
    pub secret_key: Secret,
    /// PEM CA certificates to trust for the endpoint, in addition to the public root CAs.
    pub trusted: Vec<String>,
    /// The proxy URL, including user name and password, or `None` for a direct connection.
    #[serde(serialize_with = "serialize_optional_secret")]
    pub proxy: Option<Secret>,
}

/// A request to upload one backup. The upload helper reads it from standard input.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UploadRequest {
    /// The bucket to upload to.
    pub store: S3Target,
    /// The name of the backup.
    pub name: String,
    /// The local path of the backup file.
    pub path: String,
    /// The time limit for the upload. When it expires, the helper exits and leaves no partial
    /// upload behind.
    pub seconds: u64,
}

/// A progress report from the upload helper, printed as one JSON line on standard output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UploadProgress {
    /// The number of bytes uploaded so far.
    Sent(u64),
    /// The bucket has versioning enabled, so deleted backups remain until a lifecycle rule expires
    /// them.
    Versions,
    /// The upload succeeded, but old backups could not be pruned, for the given reason.
    Unpruned(String),
}

/// The slowest upload rate that the timeout allows for: about 0.5 Mbit/s.
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;

/// The time allowed in addition to the transfer, for busy storage and temporary network outages.
const BASE_UPLOAD_TIMEOUT: Duration = Duration::from_secs(2400);

/// Returns the time limit for uploading a backup of this size.
pub fn upload_timeout(bytes: u64) -> Duration {
    BASE_UPLOAD_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND)
}

// Writes the secret in plain text. The output goes only to a root-only file on tmpfs and to the
// helper's standard input.
fn serialize_secret<S: Serializer>(secret: &Secret, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(secret.expose())
}

fn serialize_optional_secret<S: Serializer>(
    secret: &Option<Secret>,
    out: S,
) -> Result<S::Ok, S::Error> {
    match secret {
        Some(secret) => out.serialize_some(secret.expose()),
        None => out.serialize_none(),
    }
}
