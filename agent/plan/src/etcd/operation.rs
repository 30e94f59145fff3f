//! Operations on this machine's etcd member: recover, leave and discard. An operator requests each
//! one, it is stored in the ledger before any action is taken, and it runs only once.

use serde::{Deserialize, Serialize};

/// The data from which an etcd cluster is recovered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecoverySource {
    /// An uploaded snapshot file, which ends with its own checksum.
    Snapshot {
        /// The SHA-256 digest of the whole file, as hex.
        sha256: String,
    },
    /// The existing data of this machine's etcd member.
    Data,
    /// The data that an earlier operation set aside on this machine.
    Aside {
        /// The ID of the operation that set the data aside.
        order: String,
    },
}

/// The kind of an etcd operation, with its parameters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EtcdOperationKind {
    /// Create a new cluster from existing data, with this machine as its only member.
    Recover(RecoverySource),
    /// Remove this machine's member from the cluster, and do not rejoin.
    Leave,
    /// Set this machine's etcd data aside, and rejoin the cluster as a new member.
    Discard,
}

/// The stored record of a requested etcd operation. The most recent record is kept after it
/// completes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdOperation {
    /// The format version of this record, currently 1.
    pub version: u32,
    /// Identifies the operation in events, in the audit log, and in the name of the data directory
    /// that it sets aside.
    pub id: String,
    /// The client that requested the operation.
    pub by: String,
    /// When the operation was requested, in Unix milliseconds.
    pub ordered_ms: i64,
    /// The kind of operation, with its parameters.
    pub verb: EtcdOperationKind,
    /// The ID of the boot in which a recovery was requested, kept until the recovery is done. Empty
    /// for other operations.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub boot: String,
    /// Whether to proceed even if the etcd cluster is still working.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Whether the operation has completed. A completed operation never runs again, even if data is
    /// lost later.
    pub done: bool,
}

impl EtcdOperation {
    /// The format version that this agent reads and writes.
    pub const VERSION: u32 = 1;
}

impl EtcdOperationKind {
    /// Returns the operation's name, as used in operation IDs.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Recover(_) => "recover",
            Self::Leave => "leave",
            Self::Discard => "discard",
        }
    }
}
