//! Converts a platform's network to a cloud-init `network-config`, which is stored like a seed's.

use machine_config::parse_cloud_init_network_config;
use serde_json::{Value, json};

use super::error::MetadataError;

pub(super) const INVALID_NETWORK: MetadataError = MetadataError::Invalid("network configuration");

/// Returns the entry of a NIC, which is selected by its MAC address.
pub(super) fn nic_entry(mac_address: &Value, mtu: &Value, subnets: &[Value]) -> Value {
    let mut entry = json!({ "type": "physical", "mac_address": mac_address, "subnets": subnets });
    if !mtu.is_null() {
        entry["mtu"] = mtu.clone();
    }
    entry
}

/// Returns an object with only the listed keys, so that nothing unvalidated is stored.
pub(super) fn select_keys(object: &Value, keys: &[&str]) -> Value {
    let present = keys.iter().filter(|key| !object[**key].is_null());
    Value::Object(
        present
            .map(|key| ((*key).to_owned(), object[*key].clone()))
            .collect(),
    )
}

/// Validates the entries. Returns `None` if they have no static address, because the image uses DHCP
/// on every NIC anyway.
pub(super) fn network_config(entries: &[Value]) -> Result<Option<String>, MetadataError> {
    if entries.is_empty() {
        return Ok(None);
    }
    let text = format!("{:#}\n", json!({ "version": 1, "config": entries }));
    let network = parse_cloud_init_network_config(text.as_bytes()).map_err(|_| INVALID_NETWORK)?;
    let has_static_address = network
        .interfaces
        .iter()
        .any(|nic| !nic.addresses.is_empty());
    Ok(has_static_address.then_some(text))
}
