//! The settings for taking over a running kubeadm or Talos cluster.

use std::fmt;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Role;

/// The validated `cluster.takeover` section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Takeover {
    pub from: TakeoverSource,
    /// The old machines, including retired ones. At least one is a control plane.
    pub machines: Vec<OldMachine>,
    /// The minor version of the old etcd members: 6 for etcd 3.6. `None` with an external etcd.
    pub etcd_minor: Option<u16>,
    /// Whether the old machines have stopped announcing the virtual IP.
    pub virtual_ip_released: bool,
}

impl Takeover {
    /// Returns the old control planes, including retired ones.
    pub fn control_planes(&self) -> impl Iterator<Item = &OldMachine> {
        self.machines
            .iter()
            .filter(|machine| machine.role.is_control_plane())
    }

    /// Returns the old machine with this Node name.
    #[must_use]
    pub fn machine(&self, name: &str) -> Option<&OldMachine> {
        self.machines.iter().find(|machine| machine.name == name)
    }
}

/// A machine of the cluster that is taken over. After it is retired, a new machine can reuse its
/// name and address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OldMachine {
    /// The name of the machine's Node.
    pub name: String,
    pub address: IpAddr,
    /// Never [`Role::Etcd`].
    pub role: Role,
}

/// The tool that built the cluster that is taken over.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TakeoverSource {
    /// A cluster that was built with kubeadm.
    #[default]
    Kubeadm,
    /// A Talos Linux cluster.
    Talos,
}

impl TakeoverSource {
    /// Returns the value as it is written in a config.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Kubeadm => "kubeadm",
            Self::Talos => "talos",
        }
    }
}

impl fmt::Display for TakeoverSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
