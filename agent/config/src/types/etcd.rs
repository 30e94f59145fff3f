//! How etcd is run on a machine.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How a control plane runs its etcd member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum EtcdRunAs {
    /// A static pod that kubelet starts.
    #[default]
    Pod,
    /// The systemd unit `etcd.service`, with the etcd binary of the OS image.
    Unit,
}

impl EtcdRunAs {
    /// Returns the value as it is written in a config.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pod => "pod",
            Self::Unit => "unit",
        }
    }
}

impl fmt::Display for EtcdRunAs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
