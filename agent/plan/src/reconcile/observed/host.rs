//! The observed state of the host.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use machine_pki::{CertificateFacts, Secret};
use serde::{Serialize, Serializer};

use crate::health::probe::Probe;
use crate::network::tunnel::ObservedTunnel;
use crate::storage::disk_space::FileSystemSpace;

/// The observed state of the host, including its addresses, files and systemd units.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ObservedHost {
    /// The kernel's hostname.
    pub hostname: String,
    /// The kernel's ID of the current boot.
    pub boot: String,
    /// The time since boot.
    #[serde(serialize_with = "as_seconds")]
    pub up: Duration,
    /// The node IP that the config selects from the machine's addresses.
    pub node_ip: Probe<IpAddr>,
    /// All addresses of the machine, except the virtual IP.
    pub addresses: Vec<IpAddr>,
    /// Whether the machine currently holds the virtual IP.
    pub holds_virtual_ip: bool,
    /// The observed files, by path.
    pub files: BTreeMap<String, Probe<ObservedFile>>,
    /// The content of the built-in pod network's CNI config, to which add-ons may have appended
    /// plugins.
    #[serde(skip)]
    pub pod_network: Option<Secret>,
    /// The observed leaf certificates, by name.
    pub leaves: BTreeMap<String, Probe<ObservedLeafCertificate>>,
    /// The observed systemd units, by full unit name.
    pub units: BTreeMap<String, Probe<ObservedUnit>>,
    /// The kernel routes that the agent has created.
    pub routes: Probe<Vec<PodRoute>>,
    /// The subnets that the kernel reaches without a gateway, if known. Only their addresses can be
    /// next hops.
    #[serde(skip)]
    pub on_link_subnets: Option<Vec<IpNet>>,
    /// The pod network's WireGuard device. Observed even if the config has no tunnel, so that a
    /// leftover device is removed.
    #[serde(skip)]
    pub tunnel: Probe<ObservedTunnel>,
    /// Whether the state partition has the tunnel's private key. Unlike the device, the key survives a reboot.
    #[serde(skip)]
    pub has_tunnel_key: bool,
    /// The size and free space of file systems, by mount point.
    pub file_systems: BTreeMap<String, Probe<FileSystemSpace>>,
    /// Whether this is a trial boot that has not passed its health checks yet. If so, the machine
    /// may reboot automatically.
    pub on_trial: bool,
}

/// The digest and mode of a file on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ObservedFile {
    /// The SHA-256 digest of the file's content, as hex.
    pub digest: String,
    /// The Unix permission bits.
    pub mode: u32,
}

/// The state of a unit as reported by systemd.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ObservedUnit {
    /// systemd's `ActiveState`, such as "active", "activating" or "failed".
    pub active_state: String,
    /// systemd's `SubState`, such as "running" or "auto-restart".
    pub sub_state: String,
    /// systemd's `Result`, such as "success" or "exit-code".
    pub result: String,
    /// The exit status or signal number with which the unit's main process last ended.
    pub exit_status: i32,
    /// The number of automatic restarts since the unit was started.
    pub restarts: u32,
    /// The digest of the unit's inputs when the agent last started or restarted the unit in this
    /// boot.
    pub inputs: Option<String>,
}

/// The observed state of a leaf certificate and its private key.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ObservedLeafCertificate {
    /// The fields parsed from the certificate.
    pub facts: CertificateFacts,
    /// Whether the private key on disk belongs to the certificate.
    pub key_matches: bool,
    /// Whether the certificate is signed by the desired CA.
    pub authority_matches: bool,
    /// Whether the certificate is signed by the old CA of a rotation that is in its issue pass.
    #[serde(skip)]
    pub is_from_previous_ca: bool,
    /// Whether the certificate is part of a kubeconfig that trusts other CAs than the machine does.
    #[serde(skip)]
    pub has_outdated_trust_bundle: bool,
    /// When the desired CA expires, in Unix seconds.
    pub authority_ends: i64,
    /// The server URL, if the certificate is part of a kubeconfig.
    pub server: Option<String>,
}

/// A kernel route to the pods of another node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct PodRoute {
    /// The destination: the other node's pod CIDR.
    pub to: IpNet,
    /// The gateway: the other node's address.
    pub via: IpAddr,
}

/// Serializes a duration as whole seconds, so that `machinectl inspect` shows a plain number.
fn as_seconds<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(time.as_secs())
}
