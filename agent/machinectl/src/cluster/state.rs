//! The state file of a local cluster, `cluster.json`, and the directories in which clusters are
//! stored.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::args::Size;
use super::probe::Speed;
use crate::context::user_folder;
use crate::failure::Failure;
use crate::files::{self, Access};

/// The stored description of a local cluster: the content of its `cluster.json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct State {
    /// The name of the cluster and of its context.
    pub(super) name: String,
    /// The loopback port that carries the network between the machines. `None` for a single
    /// machine.
    pub(super) shared_port: Option<u16>,
    /// The cluster's machines. The first one bootstraps the cluster.
    pub(super) machines: Vec<Machine>,
    /// The settings for booting the machines. `None` if an older machinectl created the cluster.
    #[serde(default)]
    pub(super) boots: Option<Boots>,
}

/// The image, hardware and acceleration with which a local cluster's machines are booted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Boots {
    /// The directory of the node image.
    pub(super) image: PathBuf,
    /// The virtual hardware of each machine.
    pub(super) size: Size,
    /// The host's measured speed, and whether KVM is used.
    pub(super) speed: Speed,
}

/// The stored description of one virtual machine in a local cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Machine {
    /// The machine's hostname, which is also its node name.
    pub(super) name: String,
    /// The port on this host that is forwarded to the machine API.
    pub(super) api_port: u16,
    /// The port on this host that is forwarded to the machine's Kubernetes API server.
    pub(super) kubernetes_port: u16,
    /// A random ID of 16 bytes in hex, from which the machine's UUID and MAC addresses are derived.
    pub(super) id: String,
    /// The machine's IP address on the network between the machines. `None` in a single-machine
    /// cluster.
    pub(super) address: Option<String>,
}

/// Returns the directory that contains all local clusters.
pub(super) fn root() -> Result<PathBuf, Failure> {
    Ok(user_folder("XDG_STATE_HOME", ".local/state")?.join("machinectl/clusters"))
}

/// Validates a cluster name and returns that cluster's directory, which may not exist.
pub(super) fn folder(name: &str) -> Result<PathBuf, Failure> {
    // The name becomes part of paths, so allow only the characters of a hostname.
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if name.is_empty() || name.len() > 40 || !name.chars().all(plain) || name.starts_with('-') {
        return Err(Failure::usage(format!(
            "invalid cluster name `{name}`: use lowercase letters, digits and `-`"
        )));
    }
    Ok(root()?.join(name))
}

const FILE: &str = "cluster.json";

/// A cluster's directory, and the result of loading its state file.
type Found = (PathBuf, Result<State, Failure>);

/// Returns every local cluster's directory, with the result of loading its state file.
pub(super) fn all() -> Result<Vec<Found>, Failure> {
    let entries = std::fs::read_dir(root()?);
    let folders = entries
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    Ok(folders
        .map(|folder| {
            let state = State::load(&folder);
            (folder, state)
        })
        .collect())
}

/// Whether `folder` contains a cluster state file, valid or not.
pub(super) fn described(folder: &Path) -> bool {
    folder.join(FILE).symlink_metadata().is_ok()
}

impl State {
    /// Writes the cluster's state file into `folder`.
    pub(super) fn save(&self, folder: &Path) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(self)
            .map_err(|error| Failure::failed(format!("cannot write {FILE}: {error}")))?;
        files::write(&folder.join(FILE), &text, Access::Owner)
    }

    /// Reads the cluster's state file from `folder`.
    pub(super) fn load(folder: &Path) -> Result<Self, Failure> {
        let path = folder.join(FILE);
        serde_json::from_slice(&files::read(&path)?)
            .map_err(|error| Failure::failed(format!("cannot parse {}: {error}", path.display())))
    }
}

impl Machine {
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
    pub(super) fn mac(&self, card: u8) -> String {
        let id = format!("{:0<32}", self.id);
        format!("52:54:0{card}:{}:{}:{}", &id[..2], &id[2..4], &id[4..6])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine() -> Machine {
        Machine {
            name: "cp1".into(),
            api_port: 1,
            kubernetes_port: 2,
            id: "00112233445566778899aabbccddeeff".into(),
            address: None,
        }
    }

    #[test]
    fn identities_have_the_shape_that_firmware_wants() {
        assert_eq!(machine().uuid(), "00112233-4455-4677-8899-aabbccddeeff");
        assert_eq!(machine().mac(1), "52:54:01:00:11:22");
    }

    #[test]
    fn a_name_cannot_leave_the_folder() {
        for name in ["", "..", "a/b", "-a", "A", "a b", "ä"] {
            assert!(folder(name).is_err(), "{name}");
        }
    }

    #[test]
    fn what_is_saved_is_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let state = State {
            name: "local".into(),
            shared_port: Some(3),
            machines: vec![machine()],
            boots: None,
        };
        state.save(dir.path()).unwrap();
        assert_eq!(State::load(dir.path()).unwrap(), state);
    }
}
