//! Orders that end with the machine going down. The record says what was ordered and no more: `stages/order.rs` plans each step
//! from what is seen.

use serde::{Deserialize, Serialize};

use crate::maintenance_lock::Purpose;
use crate::release::Version;
use crate::reset::Wipe;
use crate::trial::Works;

/// What is ordered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MachineVerb {
    /// Restart.
    #[default]
    Reboot,
    /// Power off.
    Shutdown,
    /// Restart with the version beside the running one, be it later or earlier.
    Upgrade {
        /// Which.
        version: Version,
        /// What the machine did when it was ordered, and has to do again.
        works: Works,
    },
    /// Restart, and wipe this.
    Reset(Wipe),
}

/// One order. A release that changes the format gives the file another name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineOrder {
    /// Identifies it in status, events and the audit log.
    pub id: String,
    /// Who gave it.
    pub by: String,
    /// Wall clock, milliseconds since the epoch.
    pub ordered_ms: i64,
    /// What.
    pub verb: MachineVerb,
    /// Whether neither pods nor etcd are asked.
    pub force: bool,
    /// How long pods have to leave.
    pub drain_seconds: u32,
    /// How much longer disruption budgets are waited for. Zero: they hold nothing up.
    pub budget_seconds: u32,
    /// The longest grace period that the drain honours. Zero: the default.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub max_grace_seconds: u32,
    /// Whether an unreachable API server keeps the machine up, as a refused eviction does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict_drain: bool,
}

/// Keeps a field with its default value out of a stored record.
pub(crate) fn is_zero(seconds: &u32) -> bool {
    *seconds == 0
}

impl MachineVerb {
    /// The word used in ids and events.
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Reboot => "reboot",
            Self::Shutdown => "shutdown",
            Self::Upgrade { .. } => "upgrade",
            Self::Reset(_) => "reset",
        }
    }

    /// Whether the machine leaves its cluster for good.
    pub const fn leaves(&self) -> bool {
        matches!(self, Self::Reset(wipe) if wipe.etcd)
    }

    /// What the maintenance lock is taken for, in words that every release reads.
    pub const fn purpose(&self) -> Purpose {
        match self {
            Self::Reboot | Self::Upgrade { .. } => Purpose::Reboot,
            _ if self.leaves() => Purpose::Leave,
            Self::Shutdown | Self::Reset(_) => Purpose::Shutdown,
        }
    }

    /// Whether carrying this out does what the other asks for.
    pub fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Upgrade { version, .. }, Self::Upgrade { version: asked, .. }) => {
                version == asked
            }
            (Self::Upgrade { .. }, Self::Reboot) => true,
            _ => self == other,
        }
    }
}
