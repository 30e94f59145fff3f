//! The `cluster.takeover` section.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::types::{Role, TakeoverSource};

/// A running kubeadm or Talos cluster whose machines are being replaced.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Takeover")]
pub(crate) struct TakeoverSection {
    /// The tool that built the cluster.
    #[serde(default)]
    pub(crate) from: TakeoverSource,
    /// The old machines. Keep an entry after its machine is retired, even if a new machine reuses the name or address.
    pub(crate) machines: Vec<OldMachineSection>,
    /// The minor version of the old etcd members, such as `"3.6"`. New members run this version. Required, unless etcd is external.
    pub(crate) etcd_version: Option<String>,
    /// Set this to `true` after stopping keepalived or kube-vip on all old machines. Until then, no new machine holds `cluster.virtualIP`.
    #[serde(default, rename = "virtualIPReleased")]
    pub(crate) virtual_ip_released: bool,
}

/// A machine of the cluster that is taken over.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "OldMachine")]
pub(crate) struct OldMachineSection {
    /// The name of the machine's Node.
    pub(crate) name: String,
    /// The machine's IP address. The API server and the etcd member of a control plane must listen on it.
    pub(crate) address: String,
    /// The machine's role: `controlplane` or `worker`.
    pub(crate) role: Role,
}
