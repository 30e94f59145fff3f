//! What a look sees of the machine itself.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use machine_pki::{CertificateFacts, Secret};
use serde::{Serialize, Serializer};

use super::Probe;

/// The machine itself: its addresses, files and units.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct HostSeen {
    /// The kernel's hostname.
    pub hostname: String,
    /// The kernel's id of this boot.
    pub boot: String,
    /// How long this boot has lasted.
    #[serde(serialize_with = "as_seconds")]
    pub up: Duration,
    /// The address that the document's choice falls on.
    pub node_ip: Probe<IpAddr>,
    /// All addresses of the machine but the virtual IP.
    pub addresses: Vec<IpAddr>,
    /// Whether it has the virtual IP now.
    pub holds_virtual_ip: bool,
    /// By path.
    pub files: BTreeMap<String, Probe<FileSeen>>,
    /// The content of the built-in pod network's file, to which add-ons may have appended plugins.
    #[serde(skip)]
    pub pod_network: Option<Secret>,
    /// By leaf name.
    pub leaves: BTreeMap<String, Probe<LeafSeen>>,
    /// By full unit name.
    pub units: BTreeMap<String, Probe<UnitSeen>>,
    /// The kernel's routes that this agent has made.
    pub routes: Probe<Vec<Route>>,
    /// By mount point.
    pub file_systems: BTreeMap<String, Probe<Room>>,
    /// Whether it has yet to prove itself with what it was started with: it may restart by itself.
    pub on_trial: bool,
}

/// A file as seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FileSeen {
    /// Hex SHA-256 of its content.
    pub digest: String,
    /// Permission bits.
    pub mode: u32,
}

/// A unit as systemd sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct UnitSeen {
    /// "active", "activating", "failed", …
    pub active_state: String,
    /// "running", "auto-restart", …
    pub sub_state: String,
    /// "success", "exit-code", …
    pub result: String,
    /// What its main process last ended with: an exit status or a signal.
    pub exit_status: i32,
    /// Automatic restarts since it was started.
    pub restarts: u32,
    /// Digest of its inputs when this boot's agent last (re)started it.
    pub inputs: Option<String>,
}

/// A leaf certificate as seen, with its key.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LeafSeen {
    /// What the certificate says.
    pub facts: CertificateFacts,
    /// Whether the key beside it is its key.
    pub key_matches: bool,
    /// Whether the desired authority signed it.
    pub authority_matches: bool,
    /// The last second of that authority, in Unix time.
    pub authority_ends: i64,
    /// For a kubeconfig: the server it points at.
    pub server: Option<String>,
}

/// A way to another node's pods.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Route {
    /// Which pods.
    pub to: IpNet,
    /// Through which machine.
    pub via: IpAddr,
}

/// A file system's room.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Room {
    /// Bytes in all.
    pub bytes: u64,
    /// Bytes left.
    pub free_bytes: u64,
    /// Files that can still be made; `None` where there is no bound.
    pub free_files: Option<u64>,
}

/// `machinectl inspect` shows a number.
fn as_seconds<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(time.as_secs())
}
