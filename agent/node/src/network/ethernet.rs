//! Applies `machine.network.ethernet`. `machined-ethernet.service` runs this code when the settings
//! change, and when udev reports a new interface.
//!
//! systemd's `.link` files are not used: udev neither reverts their settings nor reports a driver's
//! refusal, and a `.link` file replaces the default policy for interface names.

mod ethtool;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use machine_config::{EthernetSettings, InterfaceSelector};
use machine_plan::network::ethernet::{
    EthernetInterface, OriginalNicValues, configured_values, reason_not_in_effect,
};
use machine_plan::render::ETHERNET_SETTINGS_FILE;
use serde::de::DeserializeOwned;

use crate::durable;

/// The values to restore, by interface index. A reboot resets both this file and the NICs.
const ORIGINALS_FILE: &str = "/run/machined-ethernet/originals.json";

/// The limit for a whole run. A run that reached the unit's own timeout would fail the `host` stage.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);

/// Applies every setting that the drivers accept. The error lists the other settings on one line.
pub async fn apply_configured_settings() -> anyhow::Result<()> {
    let entries: Vec<EthernetSettings> = read_or_default(Path::new(ETHERNET_SETTINGS_FILE))?;
    tokio::time::timeout(RUN_TIMEOUT, apply(&entries, Path::new(ORIGINALS_FILE)))
        .await
        .context("timed out while setting NIC offloads and ring sizes")?
}

async fn apply(entries: &[EthernetSettings], originals_file: &Path) -> anyhow::Result<()> {
    let interfaces = ethtool::list_interfaces().await?;
    let mut problems = Vec::new();
    for interface in &interfaces {
        match apply_to_interface(interface, entries, originals_file).await {
            Ok(refusals) => problems.extend(refusals),
            Err(error) => problems.push(format!("cannot configure {}: {error:#}", interface.name)),
        }
    }
    for EthernetSettings { selector, .. } in entries {
        if !interfaces.iter().any(|nic| nic.is_selected_by(selector)) {
            problems.push(match selector {
                // A network plugin creates its tunnel only after the node has joined.
                InterfaceSelector::Name(name) if super::interfaces::is_pod_interface(name) => {
                    continue;
                }
                InterfaceSelector::Name(name) => format!("no interface matches the name {name}"),
                InterfaceSelector::HardwareAddress(mac) => {
                    format!("no NIC has the MAC address {mac}")
                }
                // Machines with different NICs may share a workaround for one driver.
                InterfaceSelector::Driver(_) => continue,
            });
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    Ok(())
}

/// Returns a message for each setting that is not in effect afterwards.
async fn apply_to_interface(
    interface: &EthernetInterface,
    entries: &[EthernetSettings],
    originals_file: &Path,
) -> anyhow::Result<Vec<String>> {
    let EthernetInterface { index, name, .. } = interface;
    let mut originals: BTreeMap<u32, OriginalNicValues> = read_or_default(originals_file)?;
    let entries: Vec<_> = entries
        .iter()
        .filter(|entry| interface.is_selected_by(&entry.selector))
        .collect();
    if entries.is_empty() && !originals.contains_key(index) {
        return Ok(Vec::new());
    }
    let before = ethtool::read_settings(name).await?;
    let configured = configured_values(&entries, &before);
    let changes = originals
        .entry(*index)
        .or_default()
        .plan_changes(&configured, &before);
    // Store the original values first, because a restart of the unit can interrupt this run.
    store_originals(originals_file, &originals)?;
    let mut errors = BTreeMap::new();
    for (setting, value) in changes {
        tracing::info!("setting {setting} of {name} to {value}");
        if let Err(error) = ethtool::change_setting(name, &setting, &value).await {
            errors.insert(setting, format!("{error:#}"));
        }
    }
    // ethtool can succeed although the driver has ignored or rounded a value.
    let after = ethtool::read_settings(name).await?;
    let remaining = originals.entry(*index).or_default();
    remaining.forget_restored(&after);
    let expected = remaining.overridden_by(&configured);
    store_originals(originals_file, &originals)?;
    let refusals = expected.iter().filter_map(|(setting, value)| {
        let error = errors.get(setting).map(String::as_str);
        let reason = reason_not_in_effect(value, after.get(setting), error)?;
        Some(format!(
            "cannot set {setting} of {name} to {value}: {reason}"
        ))
    });
    Ok(refusals.collect())
}

fn read_or_default<T: DeserializeOwned + Default>(path: &Path) -> anyhow::Result<T> {
    match std::fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .with_context(|| format!("cannot parse {}", path.display())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

fn store_originals(
    path: &Path,
    originals: &BTreeMap<u32, OriginalNicValues>,
) -> anyhow::Result<()> {
    durable::write_atomically(path, &serde_json::to_vec(originals)?, 0o600)
        .with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod real;
