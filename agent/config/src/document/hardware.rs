//! What a machine is to do with its own hardware.

use schemars::JsonSchema;
use serde::Deserialize;

/// The timer that restarts a machine which does not answer it any more. A text in its place is the `timeout`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Watchdog", extend("x-text" = "timeout"))]
pub(crate) struct WatchdogSection {
    /// After how long it restarts the machine, from `10s` to `10m`; devices know steps of their own, and the next greater one is
    /// taken. systemd answers twice as often.
    #[serde(default = "minute")]
    pub(crate) timeout: String,
}

fn minute() -> String {
    "1m".to_owned()
}

/// Memory on the system's own disk, for pods of the class Burstable. Control planes' and system-critical pods, the machine's own
/// programs and their keys are never there. A text in its place is the `size`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Swap", extend("x-text" = "size"))]
pub(crate) struct SwapSection {
    /// How much, for example `8GiB`. Made anew in each boot; refused by the machine where a fifth of the disk would not stay free.
    pub(crate) size: String,
}

/// Volumes that storage serves by iSCSI: Longhorn, OpenEBS and most storage drivers want it of a node.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Iscsi")]
pub(crate) struct IscsiSection {
    /// Whether `iscsid` runs.
    #[serde(default)]
    pub(crate) enabled: bool,
    /// The machine's iSCSI initiator name, for example `iqn.2004-10.com.example:db1`. Without it: a name made of the cluster's id and
    /// the hostname, which stays when the machine is installed again.
    pub(crate) initiator_name: Option<String>,
}
