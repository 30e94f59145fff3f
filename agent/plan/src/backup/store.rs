//! The input and output of the helper that uploads etcd backups to S3-compatible storage.

use std::time::Duration;

use machine_config::BackupStore;
use machine_pki::Secret;
use serde::{Deserialize, Serialize, Serializer};

/// An S3 bucket, with the credentials and connection settings that are needed to reach it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Store {
    /// The bucket and its settings. The prefix already includes the cluster-specific part.
    #[serde(flatten)]
    pub place: BackupStore,
    /// The S3 access key ID.
    pub access_key: String,
    /// The S3 secret access key.
    #[serde(serialize_with = "exposed")]
    pub secret_key: Secret,
    /// PEM CA certificates to trust for the endpoint, in addition to the public root CAs.
    pub trusted: Vec<String>,
    /// The proxy URL, including user name and password, or `None` for a direct connection.
    #[serde(serialize_with = "maybe_exposed")]
    pub proxy: Option<Secret>,
}

/// A request to upload one backup. The upload helper reads it from standard input.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Sending {
    /// The bucket to upload to.
    pub store: Store,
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
pub enum Progress {
    /// The number of bytes uploaded so far.
    Sent(u64),
    /// The bucket has versioning enabled, so deleted backups remain until a lifecycle rule expires
    /// them.
    Versions,
    /// The upload succeeded, but old backups could not be pruned, for the given reason.
    Unpruned(String),
}

/// The slowest upload rate that the timeout allows for: about 0.5 Mbit/s.
const BYTES_A_SECOND: u64 = 64 << 10;

/// The time allowed in addition to the transfer, for busy storage and temporary network outages.
const SHORTEST: Duration = Duration::from_secs(2400);

/// Returns the time limit for uploading a backup of this size.
pub fn time_for(bytes: u64) -> Duration {
    SHORTEST + Duration::from_secs(bytes / BYTES_A_SECOND)
}

// Writes the secret in plain text. The output goes only to a root-only file on tmpfs and to the
// helper's standard input.
fn exposed<S: Serializer>(secret: &Secret, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(secret.expose())
}

fn maybe_exposed<S: Serializer>(secret: &Option<Secret>, out: S) -> Result<S::Ok, S::Error> {
    match secret {
        Some(secret) => out.serialize_some(secret.expose()),
        None => out.serialize_none(),
    }
}
