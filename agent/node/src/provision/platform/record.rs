//! Stores the instance's metadata for later boots, and publishes the facts that apply to this boot.

use std::path::{Path, PathBuf};

use anyhow::Context;
use machine_plan::facts::PlatformFacts;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::instance::Instance;
use crate::provision::sources::seed_network;
use crate::{durable, paths};

/// The stored state of the platform service. It never contains user data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PlatformRecord {
    /// The SMBIOS UUID, which differs if the disk has been cloned or moved.
    pub machine_uuid: Option<String>,
    /// Whether the platform was detected before the machine's first config. Otherwise only the provider
    /// ID is used, so that an OS upgrade changes nothing about an existing machine.
    pub enrolled_on_platform: bool,
    pub reported_ready: bool,
    pub instance: Option<Instance>,
    /// The content that this service last stored in the network file. Any other content is a seed's.
    pub stored_network: Option<String>,
}

/// The files that the platform service writes.
pub struct PlatformStorage {
    pub(super) record_file: PathBuf,
    pub(super) facts_file: PathBuf,
    pub(super) network_file: PathBuf,
}

impl PlatformStorage {
    pub fn of_this_machine() -> Self {
        Self {
            record_file: paths::PLATFORM_RECORD_FILE.into(),
            facts_file: paths::PLATFORM_FACTS_FILE.into(),
            network_file: paths::SEED_NETWORK_CONFIG_FILE.into(),
        }
    }

    /// Stores the platform's network, or removes that of a previous instance, unless a seed has provided
    /// the network. Sharing the seed's file makes the network available to earlier releases and to Tang.
    pub(super) fn store_network(
        &self,
        record: &mut PlatformRecord,
        network_config: Option<&str>,
    ) -> anyhow::Result<()> {
        let path = &self.network_file;
        let current = std::fs::read_to_string(path).ok();
        if current.is_some() && current != record.stored_network {
            return Ok(());
        }
        match network_config {
            Some(text) => seed_network::store(path, text)?,
            None if current.is_some() => durable::remove_without_sync(path)?,
            None => {}
        }
        record.stored_network = std::fs::read_to_string(path).ok();
        Ok(())
    }
}

/// Returns the facts that the daemon's platform service has published in this boot.
pub fn published_facts() -> PlatformFacts {
    read_or_default(Path::new(paths::PLATFORM_FACTS_FILE))
}

pub(super) fn read_or_default<T: DeserializeOwned + Default>(path: &Path) -> T {
    let bytes = std::fs::read(path).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

pub(super) fn write_if_changed(path: &Path, value: &impl Serialize) -> anyhow::Result<()> {
    let bytes = serde_json::to_vec(value)?;
    if std::fs::read(path).is_ok_and(|stored| stored == bytes) {
        return Ok(());
    }
    durable::write_atomically(path, &bytes, 0o600)
        .with_context(|| format!("cannot write {}", path.display()))
}
