//! Copies of etcd's data that are taken by themselves.

use schemars::JsonSchema;
use serde::Deserialize;

/// Copies of etcd's data. One machine takes each, restores it beside its etcd and reads it; only then it counts, and the
/// oldest one goes.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "EtcdBackup")]
pub(crate) struct EtcdBackupSection {
    /// How often, as `6h` or `7d`: 15 minutes to 30 days.
    pub(crate) interval: String,
    /// How many each machine keeps, 1 to 100.
    pub(crate) keep: u32,
    /// Where they are sent, too. What machines are there is `backupStore` of the `ClusterSecrets`.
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

/// A bucket of storage that speaks S3. It is reached as `machine.proxy` and `machine.trustedCAs` say.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "BackupStore")]
pub(crate) struct BackupStoreSection {
    /// Its URL without the bucket, `https://s3.example`. One that begins with `http://` needs `recipients`.
    pub(crate) endpoint: String,
    /// The region; most storage but Amazon's has none and takes this one.
    #[serde(default = "region")]
    pub(crate) region: String,
    /// The bucket. It has to be there.
    pub(crate) bucket: String,
    /// What the names in the bucket begin with; the cluster's name and id follow.
    #[serde(default)]
    pub(crate) prefix: String,
    /// Whether the bucket is a part of the path, and not of the host's name.
    #[serde(default = "yes")]
    pub(crate) path_style: bool,
    /// How many are kept there, 1 to 10000; as many as on a machine without it. 0: none is removed, as where the key may not
    /// delete and the bucket has a rule of its own.
    pub(crate) keep: Option<u32>,
    /// The recipients that copies are encrypted for before they are sent: public keys of `age`, `age1…`. Without any they are sent as they are.
    #[serde(default)]
    pub(crate) recipients: Vec<String>,
}

fn region() -> String {
    "us-east-1".to_owned()
}

fn yes() -> bool {
    true
}
