//! The install disk, disk encryption and data volumes.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::types::DiskUnlockMethod;

/// The system disks, which hold the OS, etcd's data and the machine's state.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Install")]
pub(crate) struct InstallSection {
    /// The disk on which the installer image installs the OS. Defaults to the only disk that is empty and large enough.
    #[serde(default)]
    pub(crate) disk: DiskSection,
    /// A second system disk, which mirrors the first with RAID1. Must be set in the machine's first config. After a disk has failed,
    /// an empty disk that matches `mirror` or `disk` is rebuilt automatically. Removing this field does not end the mirroring.
    pub(crate) mirror: Option<DiskSection>,
}

/// Selects a disk. Exactly one disk must match all fields that are set. A disk with data is overwritten only if `serial` or `wwn` selects
/// it. A plain string sets `path`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Disk", extend("x-text" = "path"))]
pub(crate) struct DiskSection {
    /// The serial number, for example `S64GNX0T123456`.
    pub(crate) serial: Option<String>,
    /// The world wide name, for example `0x5000c500a1b2c3d4` or `eui.0025385b71b0a2f1`.
    pub(crate) wwn: Option<String>,
    /// The model, with the wildcards `*` and `?`, for example `Samsung*`.
    pub(crate) model: Option<String>,
    /// The size as printed on the disk, for example `480GB`, or a comparison, for example `>= 1TB`.
    pub(crate) size: Option<String>,
    /// The device, for example `/dev/nvme0n1`, or a udev symlink to it. Kernel device names may change between boots.
    pub(crate) path: Option<String>,
}

/// A data disk with one file system for pods, for example for local volumes, Longhorn or OpenEBS.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "DataVolume")]
pub(crate) struct DataVolumeSection {
    /// The name of the volume and of its partition: a lower-case RFC 1123 label of at most 30 characters. The names of system partitions
    /// are not allowed, except `etcd` at `/var/lib/etcd`. The machine recognises the disk by this name, and keeps its data.
    pub(crate) name: String,
    /// The disk. A system disk never counts as a match. An empty disk gets one ext4 partition.
    pub(crate) disk: DiskSection,
    /// The mount point: a directory that is empty or does not exist, for example `/var/lib/longhorn`.
    pub(crate) mount_path: String,
    /// The partition's size, for example `200GB`. Defaults to the whole disk.
    pub(crate) size: Option<String>,
    /// Whether to erase a disk that holds other data. Requires `serial` or `wwn` in `disk`.
    #[serde(default)]
    pub(crate) erase: bool,
}

/// Encrypts the machine's state, its etcd data and a volume at `/var/lib/etcd` with LUKS2. Must be set in the machine's first config, and
/// cannot be removed without a reset. The machine needs a TPM 2.0, and its `ClusterSecrets` need `diskRecoveryKey`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Encryption")]
pub(crate) struct EncryptionSection {
    /// How the machine unlocks its disks at boot.
    #[serde(default)]
    pub(crate) unlock: DiskUnlockMethod,
    /// Up to four Tang servers outside the cluster. If set, the volumes open only with both the TPM and one of these servers, or with the
    /// recovery key. The servers can be changed later, but adding the first or removing the last needs a reset.
    #[serde(default)]
    pub(crate) servers: Vec<TangServerSection>,
}

/// A Tang server that takes part in unlocking the disks.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "TangServer")]
pub(crate) struct TangServerSection {
    /// The server's URL, for example `http://192.0.2.5:7500`. The host must be an IP address, because a locked machine has no DNS.
    pub(crate) url: String,
    /// The SHA-256 thumbprint of the server's signing key, as `tang-show-keys` prints it.
    pub(crate) thumbprint: String,
}
