//! The watchdog, swap and iSCSI.

use schemars::JsonSchema;
use serde::Deserialize;

/// The hardware watchdog, which resets a machine that hangs. A plain string sets `timeout`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Watchdog", extend("x-text" = "timeout"))]
pub(crate) struct WatchdogSection {
    /// The time after which the watchdog resets a hung machine, from `10s` to `10m`. The device may round it up. systemd pings the
    /// watchdog at half this interval.
    #[serde(default = "minute")]
    pub(crate) timeout: String,
}

fn minute() -> String {
    "1m".to_owned()
}

/// Swap on the system disk, for Burstable pods. Control plane pods, system-critical pods, and the machine's own services and keys are
/// never swapped. A plain string sets `size`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Swap", extend("x-text" = "size"))]
pub(crate) struct SwapSection {
    /// The size, for example `8GiB`. The swap file is recreated at each boot. The machine refuses a size that would leave less than a
    /// fifth of the disk free.
    pub(crate) size: String,
}

/// The iSCSI initiator, which Longhorn, OpenEBS and many other storage drivers need on each node.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Iscsi")]
pub(crate) struct IscsiSection {
    /// Whether `iscsid` runs.
    #[serde(default)]
    pub(crate) enabled: bool,
    /// The machine's iSCSI initiator name, for example `iqn.2004-10.com.example:db1`. Defaults to a name made from the cluster ID and the
    /// hostname, so it survives a reinstall.
    pub(crate) initiator_name: Option<String>,
}
