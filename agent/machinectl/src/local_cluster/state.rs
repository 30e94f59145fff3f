//! The state file of a local cluster, `cluster.json`, and the directories in which clusters are
//! stored.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::options::VmHardware;
use super::probe::MeasuredVmSpeed;
use crate::client::context::xdg_dir;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};

/// The stored description of a local cluster: the content of its `cluster.json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct LocalCluster {
    /// The name of the cluster and of its context.
    pub(super) name: String,
    /// For virtual machines, the loopback port that carries the network between them. For containers,
    /// the port that is forwarded to the virtual IP. `None` if the cluster has no such network or IP.
    pub(super) shared_port: Option<u16>,
    /// The cluster's machines. The first one bootstraps the cluster.
    pub(super) machines: Vec<LocalMachine>,
    /// The settings for booting virtual machines. `None` for containers, and if an older machinectl
    /// created the cluster.
    #[serde(default)]
    pub(super) boots: Option<VmBootSettings>,
    /// The settings for starting container machines. `None` for virtual machines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) containers: Option<ContainerSettings>,
}

/// The settings that all machines in a cluster of containers share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct ContainerSettings {
    /// The directory of the node image, from which new and wiped machines are installed.
    pub(super) image: PathBuf,
    /// The size of each machine's state volume, in GiB.
    pub(super) disk: u16,
    /// Whether the machines can reach the networks that this host reaches.
    pub(super) uplink: bool,
}

/// The image, hardware and acceleration with which a local cluster's machines are booted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct VmBootSettings {
    /// The directory of the node image.
    pub(super) image: PathBuf,
    /// The virtual hardware of each machine.
    pub(super) size: VmHardware,
    /// The host's measured speed, and whether the machines are accelerated.
    pub(super) speed: MeasuredVmSpeed,
}

/// The stored description of one machine in a local cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct LocalMachine {
    /// The machine's hostname, which is also its node name.
    pub(super) name: String,
    /// The port on this host that is forwarded to the machine API.
    pub(super) api_port: u16,
    /// The port on this host that is forwarded to the machine's Kubernetes API server.
    pub(super) kubernetes_port: u16,
    /// A random ID of 16 bytes in hex, from which the machine's UUID and MAC addresses are derived.
    pub(super) id: String,
    /// The machine's IP address on the network between the machines. `None` for a cluster's only
    /// virtual machine.
    pub(super) address: Option<String>,
    /// The host's user and group ID of a container machine's root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) first_host_id: Option<u32>,
}

/// Returns the directory that contains all local clusters.
pub(super) fn clusters_dir() -> Result<PathBuf, Failure> {
    Ok(xdg_dir("XDG_STATE_HOME", ".local/state")?.join("machinectl/clusters"))
}

/// Validates a cluster name and returns that cluster's directory, which may not exist.
pub(super) fn cluster_dir(name: &str) -> Result<PathBuf, Failure> {
    // The name becomes part of paths, so allow only the characters of a hostname.
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if name.is_empty() || name.len() > 40 || !name.chars().all(plain) || name.starts_with('-') {
        return Err(Failure::usage(format!(
            "invalid cluster name `{name}`: use lowercase letters, digits and `-`, at most 40 characters, and do not start with `-`"
        )));
    }
    Ok(clusters_dir()?.join(name))
}

const STATE_FILE: &str = "cluster.json";

/// The file in a cluster's directory with the cluster's secrets.
pub(super) const SECRETS_FILE: &str = "secrets.yaml";

/// A cluster's directory, and the result of loading its state file.
type ClusterEntry = (PathBuf, Result<LocalCluster, Failure>);

/// Returns every local cluster's directory, with the result of loading its state file.
pub(super) fn load_all_clusters() -> Result<Vec<ClusterEntry>, Failure> {
    let entries = std::fs::read_dir(clusters_dir()?);
    let folders = entries
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    Ok(folders
        .map(|folder| {
            let state = LocalCluster::load(&folder);
            (folder, state)
        })
        .collect())
}

/// Whether `folder` contains a cluster state file, valid or not.
pub(super) fn has_state_file(folder: &Path) -> bool {
    folder.join(STATE_FILE).symlink_metadata().is_ok()
}

impl LocalCluster {
    /// Writes the cluster's state file into `folder`.
    pub(super) fn save(&self, folder: &Path) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(self).map_err(|error| {
            Failure::failed(format!(
                "cannot write the local cluster's state file {STATE_FILE}: {error}"
            ))
        })?;
        files::write_atomically(&folder.join(STATE_FILE), &text, FilePermissions::Owner)
    }

    /// Reads the cluster's state file from `folder`.
    pub(super) fn load(folder: &Path) -> Result<Self, Failure> {
        let path = folder.join(STATE_FILE);
        serde_json::from_slice(&files::read_up_to_config_limit(&path)?).map_err(|error| {
            Failure::failed(format!(
                "cannot parse the local cluster's state file {}: {error}",
                path.display()
            ))
        })
    }
}

impl LocalMachine {
    /// Formats the machine's ID as a version 4 UUID, for its DMI data.
    pub(super) fn uuid(&self) -> String {
        let id = format!("{:0<32}", self.id);
        format!(
            "{}-{}-4{}-8{}-{}",
            &id[..8],
            &id[8..12],
            &id[13..16],
            &id[17..20],
            &id[20..32]
        )
    }

    /// Returns the MAC address of the machine's NIC 0 or 1, from QEMU's address range.
    pub(super) fn mac_address(&self, nic: u8) -> String {
        let id = format!("{:0<32}", self.id);
        format!("52:54:0{nic}:{}:{}:{}", &id[..2], &id[2..4], &id[4..6])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine() -> LocalMachine {
        LocalMachine {
            name: "cp1".into(),
            api_port: 1,
            kubernetes_port: 2,
            id: "00112233445566778899aabbccddeeff".into(),
            address: None,
            first_host_id: None,
        }
    }

    #[test]
    fn machine_id_yields_a_valid_uuid_and_mac_address() {
        assert_eq!(machine().uuid(), "00112233-4455-4677-8899-aabbccddeeff");
        assert_eq!(machine().mac_address(1), "52:54:01:00:11:22");
    }

    #[test]
    fn unsafe_cluster_names_are_rejected() {
        for name in ["", "..", "a/b", "-a", "A", "a b", "ä"] {
            assert!(cluster_dir(name).is_err(), "{name}");
        }
    }

    #[test]
    fn cluster_state_survives_save_and_load() {
        let dir = tempfile::tempdir().unwrap();
        let state = LocalCluster {
            name: "local".into(),
            shared_port: Some(3),
            machines: vec![machine()],
            boots: None,
            containers: None,
        };
        state.save(dir.path()).unwrap();
        assert_eq!(LocalCluster::load(dir.path()).unwrap(), state);
    }
}
