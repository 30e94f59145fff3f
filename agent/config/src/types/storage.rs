//! The settings of the `zfs`, `lvm` and `multipath` extensions. The doc comments become the config reference.

use std::collections::BTreeMap;
use std::path::Path;

use schemars::JsonSchema;
use serde::Deserialize;

/// Settings for the storage extensions. Each section needs its extension in `machine.extensions`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Storage")]
pub struct StorageSettings {
    /// Settings for the `zfs` extension.
    #[serde(default)]
    pub zfs: ZfsSettings,
    /// Settings for the `lvm` extension.
    #[serde(default)]
    pub lvm: LvmSettings,
    /// Settings for the `multipath` extension.
    #[serde(default)]
    pub multipath: MultipathSettings,
}

/// The machine's ZFS pools. While a pool is missing, the node is tainted and pods that use the pool do not start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Zfs")]
pub struct ZfsSettings {
    /// The pools that the machine expects, even after a reset. It also expects every pool that it has imported since its last reset.
    #[serde(default)]
    pub pools: Vec<ZfsPool>,
    /// The names of pools that the machine neither imports nor expects, such as a pool that is lost.
    #[serde(default)]
    pub ignored_pools: Vec<String>,
}

/// An existing ZFS pool. The machine does not create pools.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "ZfsPool")]
pub struct ZfsPool {
    /// The pool's name.
    pub name: String,
    /// The pool's topmost mount points, for example `/var/tank`. Pods cannot use these paths until the pool is mounted there. Not needed
    /// if only a CSI driver mounts the pool's datasets.
    #[serde(default)]
    pub mount_paths: Vec<String>,
    /// The hexadecimal host ID of another machine that last used the pool and did not export it. `machinectl status` shows the ID. The
    /// import corrupts the pool if that machine still uses it.
    pub force_import_from: Option<String>,
}

/// Selects the machine's own LVM volume groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Lvm")]
pub struct LvmSettings {
    /// The only volume groups that the machine activates. The node is tainted while one is missing. Defaults to every group on a device
    /// that is not rejected.
    pub volume_groups: Option<Vec<String>>,
    /// Device paths that LVM scans although they are rejected, for example `/dev/rbd0`. `*` matches any text.
    #[serde(default)]
    pub accept_devices: Vec<String>,
    /// Device paths that LVM ignores, in addition to Longhorn, RBD, NBD and ZFS volumes. `*` matches any text.
    #[serde(default)]
    pub reject_devices: Vec<String>,
    /// Settings of `lvm.conf` whose value is a number or a string, for example `devices/issue_discards: "1"`.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
}

/// Settings of `multipath.conf`. A change applies without a reboot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Multipath")]
pub struct MultipathSettings {
    /// The `defaults` section, for example `find_multipaths: "no"`.
    #[serde(default)]
    pub defaults: BTreeMap<String, String>,
    /// The `devices` section, with the settings for each kind of storage array.
    #[serde(default)]
    pub devices: Vec<MultipathDevice>,
    /// The devices that multipath leaves alone.
    #[serde(default)]
    pub blacklist: Vec<MultipathMatch>,
    /// The exceptions to `blacklist`.
    #[serde(default)]
    pub blacklist_exceptions: Vec<MultipathMatch>,
}

/// Multipath settings for one kind of storage array.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "MultipathDevice")]
pub struct MultipathDevice {
    /// A regular expression for the vendor.
    pub vendor: String,
    /// A regular expression for the product.
    pub product: String,
    /// The settings, for example `no_path_retry: queue`.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
}

/// Matches devices either by `wwid`, or by `vendor` and `product`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "MultipathMatch")]
pub struct MultipathMatch {
    /// A regular expression for the WWID.
    pub wwid: Option<String>,
    /// A regular expression for the vendor.
    pub vendor: Option<String>,
    /// A regular expression for the product.
    pub product: Option<String>,
}

/// The directories without which the agent, kubelet or the control plane would fail.
const SYSTEM_DIRECTORIES: [&str; 22] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/lib64",
    "/opt/cni",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/tmp",
    "/usr",
    "/var/host",
    "/var/lib/containerd",
    "/var/lib/etcd",
    "/var/lib/kubelet",
    "/var/lib/machined",
    "/var/lib/systemd",
    "/var/log",
    "/var/run",
    "/var/tmp",
];

/// Whether the machine may block this path while a pool is missing.
#[must_use]
pub fn is_pool_mount_path(text: &str) -> bool {
    let overlaps =
        |system: &&str| Path::new(text).starts_with(system) || Path::new(system).starts_with(text);
    text.starts_with('/')
        && text
            .split('/')
            .skip(1)
            .all(|part| !matches!(part, "" | "." | ".."))
        && !text.contains(|c: char| c.is_control() || c == '\\')
        && !SYSTEM_DIRECTORIES.iter().any(overlaps)
}
