//! Settings for automatic etcd backups and their S3 storage.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Settings for the etcd backups that machines take automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdBackupSettings {
    /// The time between two backups.
    pub interval: Duration,
    /// The number of backups that each machine keeps locally.
    pub keep: usize,
    /// The S3 bucket that backups are also uploaded to, if any.
    pub store: Option<S3BackupStore>,
}

/// An S3-compatible bucket that stores etcd backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3BackupStore {
    /// The URL of the S3 service, without the bucket and without a trailing slash.
    pub endpoint: String,
    /// The S3 region of the bucket.
    pub region: String,
    /// The name of the S3 bucket.
    pub bucket: String,
    /// The prefix of all object keys. Either empty or ends with a slash.
    pub prefix: String,
    /// Whether the bucket name goes into the URL path instead of the hostname.
    pub path_style: bool,
    /// The number of backups to keep in the bucket.
    pub keep: usize,
    /// The age public keys that uploaded backups are encrypted to.
    pub recipients: Vec<String>,
}
