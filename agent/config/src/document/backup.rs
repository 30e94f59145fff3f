//! Automatic etcd backups.

use schemars::JsonSchema;
use serde::Deserialize;

/// Automatic etcd backups. One machine takes each backup, and verifies it by restoring it into a temporary etcd. The oldest backup is
/// deleted only after that.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "EtcdBackup")]
pub(crate) struct EtcdBackupSection {
    /// The time between backups, such as `6h` or `7d`: 15 minutes to 30 days.
    pub(crate) interval: String,
    /// The number of backups that each machine keeps, 1 to 100.
    pub(crate) keep: u32,
    /// Also uploads backups to S3. The credentials are `backupStore` in the `ClusterSecrets`.
    pub(crate) s3: Option<BackupStoreSection>,
}

impl Default for EtcdBackupSection {
    fn default() -> Self {
        Self {
            interval: "24h".to_owned(),
            keep: 7,
            s3: None,
        }
    }
}

/// A bucket in S3-compatible storage. Connections use `machine.proxy` and `machine.trustedCAs`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "BackupStore")]
pub(crate) struct BackupStoreSection {
    /// The storage's URL without the bucket, such as `https://s3.example`. An `http://` URL requires `recipients`.
    pub(crate) endpoint: String,
    /// The region. Most providers other than Amazon accept the default.
    #[serde(default = "region")]
    pub(crate) region: String,
    /// The name of an existing bucket.
    pub(crate) bucket: String,
    /// The prefix of the object names. The cluster's name and ID are appended to it.
    #[serde(default)]
    pub(crate) prefix: String,
    /// Whether to put the bucket into the URL's path instead of its host name.
    #[serde(default = "yes")]
    pub(crate) path_style: bool,
    /// The number of backups to keep in the bucket, 1 to 10000. Defaults to the number that a machine keeps. With 0, no backup is deleted:
    /// use this if the bucket has a lifecycle rule, or the access key may not delete.
    pub(crate) keep: Option<u32>,
    /// `age` public keys (`age1…`) for which backups are encrypted before the upload. Without recipients, backups are uploaded
    /// unencrypted.
    #[serde(default)]
    pub(crate) recipients: Vec<String>,
}

fn region() -> String {
    "us-east-1".to_owned()
}

fn yes() -> bool {
    true
}
