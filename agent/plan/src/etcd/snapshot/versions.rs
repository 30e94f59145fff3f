//! Determines which etcd and Kubernetes versions wrote an etcd database.

use std::io;

use super::SnapshotError;
use super::database::{for_each_key_change, read_etcd_cluster_version};
use crate::formats::minor_version::parse_minor_version;

/// The suffix of the etcd key of the `kubeadm-config` ConfigMap. The key's prefix is configurable,
/// and is usually `/registry`.
const KUBEADM_CONFIG: &[u8] = b"/configmaps/kube-system/kubeadm-config";

/// The etcd and Kubernetes minor versions that wrote an etcd database, if the database records
/// them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SnapshotMinorVersions {
    /// The minor version of etcd's cluster version.
    pub etcd: Option<u16>,
    /// The minor version of `kubernetesVersion` in the `kubeadm-config` ConfigMap.
    pub kubernetes: Option<u16>,
}

/// Scans an etcd database for the etcd and Kubernetes versions that wrote it. `read` returns the
/// given number of bytes at an offset of the file.
pub fn read_snapshot_minor_versions(
    mut read: impl FnMut(u64, usize) -> io::Result<Vec<u8>>,
) -> Result<SnapshotMinorVersions, SnapshotError> {
    let etcd = read_etcd_cluster_version(&mut read)?;
    let mut location = None;
    for_each_key_change(&mut read, |change| {
        if change.key.ends_with(KUBEADM_CONFIG) {
            location = change.value_location;
        }
    })?;
    let config_map = location.map(|(offset, length)| read(offset, length));
    let config_map = config_map
        .transpose()
        .map_err(|error| SnapshotError::ReadKubeadmConfig { error })?;
    Ok(SnapshotMinorVersions {
        etcd: etcd.as_deref().and_then(parse_minor_version),
        kubernetes: config_map.as_deref().and_then(kubernetes_minor),
    })
}

/// Extracts the Kubernetes minor version from the `kubeadm-config` ConfigMap. The ConfigMap is
/// stored as protobuf, in which its YAML text appears unchanged.
fn kubernetes_minor(config_map: &[u8]) -> Option<u16> {
    let text = String::from_utf8_lossy(config_map);
    let mut lines = text.lines();
    parse_minor_version(lines.find_map(|line| line.strip_prefix("kubernetesVersion: "))?)
}
