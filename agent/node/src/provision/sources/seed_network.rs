//! Applies the `network-config` of a NoCloud seed while the machine has no config, and stores it on the state partition.
//!
//! Once there is a config, the seed is not read again. The reconciler then renders the stored network, unless the config names an interface.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, bail};
use machine_config::{NetworkSettings, SeedFinding, SeedNetwork};
use machine_plan::render;

use crate::host::systemd::Systemd;
use crate::network::seed::{read_stored_seed, seed_findings};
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
    read_stored_seed().settings
}

/// Stores the seed's file if there is one, and applies the stored network.
///
/// A failure does not stop the search for a config. It is printed on the console once.
pub(super) async fn store_and_apply_seed_network(from_seed: Option<anyhow::Result<String>>) {
    static LAST_MESSAGE: Mutex<String> = Mutex::new(String::new());
    let saved = from_seed.map_or(Ok(()), |text| {
        store(Path::new(paths::SEED_NETWORK_CONFIG_FILE), &text?)
    });
    let message = match (saved, apply(&stored_seed_network()).await) {
        (Err(error), _) | (_, Err(error)) => {
            format!("machined: cannot apply the seed's network-config: {error:#}")
        }
        (Ok(()), Ok(())) => {
            let seed = read_stored_seed();
            let findings = Box::pin(seed_findings(&seed)).await;
            if findings.is_empty() && seed.settings == NetworkSettings::default() {
                return;
            }
            console_message(&findings)
        }
    };
    let mut last = LAST_MESSAGE.lock().unwrap_or_else(PoisonError::into_inner);
    if *last != message {
        boot::write_to_consoles(&message);
        *last = message;
    }
}

fn console_message(findings: &[SeedFinding]) -> String {
    let mut lines = vec![if findings.iter().any(|finding| finding.is_serious) {
        "machined: the seed's network-config has errors; a NIC without a usable entry uses DHCP"
    } else {
        "machined: applied the seed's network-config"
    }];
    lines.extend(findings.iter().map(|finding| finding.message.as_str()));
    lines.join("\nmachined:   ")
}

/// Stores even an invalid file, so that the configured machine reports it, unless the file would
/// replace usable settings.
pub(in crate::provision) fn store(path: &Path, text: &str) -> anyhow::Result<()> {
    let stored = std::fs::read(path).unwrap_or_default();
    if let Err(problems) = SeedNetwork::parse(text.as_bytes())
        && !SeedNetwork::from_stored(&stored)
            .settings
            .interfaces
            .is_empty()
    {
        bail!("{problems}; the settings of the previous seed stay in effect");
    }
    let wanted = SeedNetwork::stored_form(text);
    if stored == wanted.as_bytes() {
        return Ok(());
    }
    durable::write_atomically(path, wanted.as_bytes(), 0o600)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Writes the network files, and reloads networkd and resolved if needed.
async fn apply(network: &NetworkSettings) -> anyhow::Result<()> {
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
    Ok(())
}

async fn reload() -> anyhow::Result<()> {
    let systemd = Systemd::default();
    systemd
        .reload_or_start_unit("systemd-networkd.service")
        .await?;
    Ok(systemd.restart("systemd-resolved.service").await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_file_is_reported_and_never_replaces_usable_settings() {
        const VALID: &str = "version: 2\nethernets: {ens3: {addresses: [192.0.2.11/24]}}\n";
        let invalid = VALID.replace("/24", "/99");
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("stored");
        let message = || {
            let seed = SeedNetwork::from_stored(&std::fs::read(&path).unwrap());
            console_message(&seed.findings(&[]))
        };
        store(&path, &invalid).unwrap();
        assert!(message().contains("invalid netmask; the whole file is ignored"));
        assert!(!message().contains("applied"));
        store(&path, VALID).unwrap();
        assert!(store(&path, &invalid).is_err());
        assert_eq!(message(), "machined: applied the seed's network-config");
    }
}
