//! Decides which ZFS pools a machine expects and may import, and which of their paths are missing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use machine_config::MachineConfig;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The columns of `zfs list` that [`parse_datasets`] reads.
pub const DATASET_COLUMNS: &str = "name,canmount,zoned,keystatus,keylocation,mountpoint";

/// The config's part of the decisions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ZfsPlan {
    pub host_id: u32,
    /// The mount paths of each pool in the config.
    pub pools: BTreeMap<String, Vec<String>>,
    /// The host ID from which the machine may take each pool.
    pub forced: BTreeMap<String, u32>,
    pub ignored: Vec<String>,
}

/// The facts that the machine keeps on its state partition. A reset erases them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ZfsRecord {
    /// The mount points of each pool that the machine has imported.
    pub pools: BTreeMap<String, BTreeSet<String>>,
    /// The host IDs that this machine has had, such as the random ID of an earlier release.
    pub own_host_ids: BTreeSet<u32>,
}

impl ZfsPlan {
    pub(super) fn new(config: &MachineConfig) -> Self {
        let zfs = &config.hardware().storage.zfs;
        let forced = zfs.pools.iter().filter_map(|pool| {
            let id = u32::from_str_radix(pool.force_import_from.as_deref()?, 16).ok()?;
            Some((pool.name.clone(), id))
        });
        // This formula must never change: pools carry the ID through resets. ZFS treats 0 as no ID.
        let hash = Sha256::digest(format!(
            "zfs-host-id {} {}",
            config.cluster_id(),
            config.hostname()
        ));
        Self {
            host_id: u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]).max(1),
            pools: zfs
                .pools
                .iter()
                .map(|pool| (pool.name.clone(), pool.mount_paths.clone()))
                .collect(),
            forced: forced.collect(),
            ignored: zfs.ignored_pools.clone(),
        }
    }

    pub fn expected_pools(&self, record: &ZfsRecord) -> BTreeSet<String> {
        let names = self.pools.keys().chain(record.pools.keys());
        names
            .filter(|name| !self.ignored.contains(name))
            .cloned()
            .collect()
    }

    /// Whether the machine may import a pool that the host with the ID `owner` has not exported.
    pub fn may_force(&self, record: &ZfsRecord, pool: &str, owner: u32) -> bool {
        record.own_host_ids.contains(&owner) || self.forced.get(pool) == Some(&owner)
    }

    /// Returns the paths at which the pool should be mounted but is not.
    pub fn missing_paths(
        &self,
        record: &ZfsRecord,
        pool: &str,
        mounts: &[Mount],
    ) -> BTreeSet<String> {
        let zfs = || mounts.iter().filter(|mount| mount.file_system == "zfs");
        let is_mounted = |path: &str| zfs().any(|mount| mount.path == path);
        // A path in the config may also be a directory inside a dataset.
        let is_inside = |path: &str| {
            zfs().any(|mount| {
                mount.source.split('/').next() == Some(pool)
                    && Path::new(path).starts_with(&mount.path)
            })
        };
        let listed = self.pools.get(pool).into_iter().flatten();
        let recorded = record.pools.get(pool).into_iter().flatten();
        listed
            .filter(|path| !is_inside(path))
            .chain(recorded)
            .filter(|path| !is_mounted(path))
            .cloned()
            .collect()
    }
}

/// An entry of the kernel's mount table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    pub source: String,
    pub path: String,
    pub file_system: String,
}

/// Parses `/proc/self/mounts`.
pub fn parse_mounts(table: &str) -> Vec<Mount> {
    let parse = |line: &str| {
        let mut fields = line
            .split(' ')
            .map(|field| field.replace("\\040", " ").replace("\\043", "#"));
        Some(Mount {
            source: fields.next()?,
            path: fields.next()?,
            file_system: fields.next()?,
        })
    };
    table.lines().filter_map(parse).collect()
}

/// A ZFS file system or volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dataset {
    pub name: String,
    /// The path at which `zfs mount -a` should mount the dataset.
    pub mount_point: Option<String>,
    /// Whether the encryption key is not loaded. `zfs mount -a` skips such a dataset, and succeeds.
    pub is_locked: bool,
    /// Whether the dataset is an encryption root whose key is in a file or at a URL.
    pub has_key_location: bool,
}

/// Parses the output of `zfs list -H` with [`DATASET_COLUMNS`].
pub fn parse_datasets(listing: &str) -> Vec<Dataset> {
    let parse = |line: &str| {
        let fields: Vec<_> = line.split('\t').collect();
        let [name, can_mount, zoned, key, location, path] = fields[..] else {
            return None;
        };
        Some(Dataset {
            name: name.to_owned(),
            mount_point: (can_mount == "on" && zoned != "on" && path.starts_with('/'))
                .then(|| path.to_owned()),
            is_locked: key == "unavailable",
            has_key_location: location.contains("://"),
        })
    };
    listing.lines().filter_map(parse).collect()
}

/// Returns the pool names in the output of `zpool import`.
pub fn parse_importable_pools(listing: &str) -> BTreeSet<String> {
    let names = listing
        .lines()
        .filter_map(|line| line.trim().strip_prefix("pool: "));
    names
        .filter(|name| name.starts_with(char::is_alphabetic))
        .map(str::to_owned)
        .collect()
}

/// Returns the host ID from the error for a pool that another host has not exported. Returns `None`
/// for other errors, including the error for a `multihost` pool that is in use.
pub fn parse_last_owner(error: &str) -> Option<u32> {
    let (id, _) = error.rsplit_once("(hostid=")?.1.split_once(')')?;
    u32::from_str_radix(id, 16).ok()
}
