//! Applies the `network-config` of a NoCloud seed while the machine has no config, and stores it on the state partition.
//!
//! Once there is a config, the seed is not read again. The reconciler then renders the stored network, unless the config names an interface.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, anyhow};
use machine_config::{NetworkSettings, parse_cloud_init_network_config};
use machine_plan::render;

use crate::host::systemd::Systemd;
use crate::paths;
use crate::{boot, durable, files};

/// Glob patterns for the network files that an earlier seed may have left.
const RENDERED_FILE_PATTERNS: [&str; 2] = [
    "/etc/systemd/network/10-machined-*.network",
    "/etc/systemd/resolved.conf.d/90-machined.conf",
];

/// Returns the network config stored from a seed. It is empty if the machine never had a seed with
/// a network config.
pub fn stored_seed_network() -> NetworkSettings {
    let bytes = std::fs::read(paths::SEED_NETWORK_CONFIG_FILE).ok();
    bytes
        .and_then(|bytes| parse_cloud_init_network_config(&bytes).ok())
        .unwrap_or_default()
}

/// Stores the seed's file if there is one, and applies the stored network.
///
/// A failure does not stop the search for a config. It is printed on the console once.
pub(super) async fn store_and_apply_seed_network(from_seed: Option<anyhow::Result<String>>) {
    static LAST_MESSAGE: Mutex<String> = Mutex::new(String::new());
    let saved = from_seed.map_or(Ok(()), |text| store(&text?));
    let message = match (saved, apply(&stored_seed_network()).await) {
        (Err(error), _) | (_, Err(error)) => {
            format!("machined: cannot apply the seed's network-config: {error:#}")
        }
        (Ok(()), Ok(true)) => "machined: applied the seed's network-config".to_owned(),
        (Ok(()), Ok(false)) => return,
    };
    let mut last = LAST_MESSAGE.lock().unwrap_or_else(PoisonError::into_inner);
    if *last != message {
        boot::write_to_consoles(&message);
        *last = message;
    }
}

fn store(text: &str) -> anyhow::Result<()> {
    parse_cloud_init_network_config(text.as_bytes()).map_err(|problems| anyhow!("{problems}"))?;
    if std::fs::read_to_string(paths::SEED_NETWORK_CONFIG_FILE).is_ok_and(|stored| stored == text) {
        return Ok(());
    }
    durable::write_atomically(
        Path::new(paths::SEED_NETWORK_CONFIG_FILE),
        text.as_bytes(),
        0o600,
    )
    .with_context(|| format!("cannot write {}", paths::SEED_NETWORK_CONFIG_FILE))
}

/// Writes the network files, and reloads networkd and resolved if needed. Returns whether any file
/// changed.
async fn apply(network: &NetworkSettings) -> anyhow::Result<bool> {
    let wanted = render::network_files(network);
    let existing = RENDERED_FILE_PATTERNS
        .iter()
        .flat_map(|pattern| files::expand_path_glob(pattern));
    let mut stale: BTreeSet<String> = existing.filter(|path| Path::new(path).exists()).collect();
    let mut changed = false;
    for file in &wanted {
        stale.remove(&file.path);
        if files::probe_digest_and_mode(&file.path)
            .seen()
            .is_none_or(|seen| seen.digest != file.digest())
        {
            files::write_atomically(file)?;
            changed = true;
        }
    }
    for path in &stale {
        files::remove_if_present(path)?;
        changed = true;
    }
    if changed && let Err(error) = reload().await {
        // Remove the files so that the next attempt writes them and reloads again.
        wanted
            .iter()
            .try_for_each(|file| files::remove_if_present(&file.path))?;
        return Err(error);
    }
    Ok(changed)
}

async fn reload() -> anyhow::Result<()> {
    let systemd = Systemd::default();
    systemd
        .reload_or_start_unit("systemd-networkd.service")
        .await?;
    Ok(systemd.restart("systemd-resolved.service").await?)
}
