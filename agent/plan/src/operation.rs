//! Operations that end with the machine going down: reboot, shutdown, upgrade and reset. The record
//! holds only the request; the `order` stage plans each step from the observed state.

use serde::{Deserialize, Serialize};

use crate::etcd::maintenance_lock::LockPurpose;
use crate::formats::os_version::OsVersion;
use crate::health::snapshot::HealthSnapshot;
use crate::provision::reset::ExtraWipeTargets;

/// The kind of a machine operation, with its parameters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MachineOperationKind {
    /// Reboot the machine.
    #[default]
    Reboot,
    /// Power off the machine.
    Shutdown,
    /// Reboot into the version in the inactive slot, which may be newer or older.
    Upgrade {
        /// The OS version to boot.
        version: OsVersion,
        /// What was healthy when the upgrade was requested. The same must be healthy again under
        /// the new version.
        works: HealthSnapshot,
    },
    /// Reboot the machine and wipe the selected data.
    Reset(ExtraWipeTargets),
}

/// The stored record of a requested reboot, shutdown, upgrade or reset. A release that changes this
/// format must use a different file name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineOperation {
    /// Identifies the operation in status, events and the audit log.
    pub id: String,
    /// The client that requested the operation.
    pub by: String,
    /// When the operation was requested, in Unix milliseconds.
    pub ordered_ms: i64,
    /// The kind of operation, with its parameters.
    pub verb: MachineOperationKind,
    /// Whether to skip the drain and the etcd safety checks.
    pub force: bool,
    /// The drain timeout: how long pods have to stop.
    pub drain_seconds: u32,
    /// How much longer the drain waits for PodDisruptionBudgets. With zero, they do not block the
    /// operation.
    pub budget_seconds: u32,
    /// The longest pod grace period that the drain honors. Zero selects the default.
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

impl MachineOperationKind {
    /// Returns the operation's name, as used in IDs and events.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Reboot => "reboot",
            Self::Shutdown => "shutdown",
            Self::Upgrade { .. } => "upgrade",
            Self::Reset(_) => "reset",
        }
    }

    /// Whether the operation permanently removes the machine from its etcd cluster.
    pub const fn leaves_etcd_cluster(&self) -> bool {
        matches!(self, Self::Reset(wipe) if wipe.etcd)
    }

    /// Returns the purpose to store in the maintenance lock. Only purposes that every release can
    /// read are used.
    pub const fn lock_purpose(&self) -> LockPurpose {
        match self {
            Self::Reboot | Self::Upgrade { .. } => LockPurpose::Reboot,
            _ if self.leaves_etcd_cluster() => LockPurpose::Leave,
            Self::Shutdown | Self::Reset(_) => LockPurpose::Shutdown,
        }
    }

    /// Whether carrying out this operation also satisfies `other`. For example, an upgrade includes
    /// a reboot.
    pub fn satisfies(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Upgrade { version, .. },
                Self::Upgrade {
                    version: requested, ..
                },
            ) => version == requested,
            (Self::Upgrade { .. }, Self::Reboot) => true,
            _ => self == other,
        }
    }
}
