//! Validates the values that describe an instance, before they reach a file, a flag or the console.

use std::net::IpAddr;

use machine_config::types::is_link_local;
use machine_config::{Hostname, is_label_value};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::error::MetadataError;

const MAX_ID_SEGMENT_CHARS: usize = 128;

/// The validated description of a cloud instance. The type is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Instance {
    pub provider_id: String,
    pub hostname: Option<String>,
    pub zone: Option<String>,
    pub region: Option<String>,
    pub public_address: Option<IpAddr>,
}

impl Instance {
    pub fn summary(&self) -> String {
        let mut parts = vec![format!("instance {}", self.provider_id)];
        parts.extend(self.hostname.iter().map(|name| format!("hostname {name}")));
        parts.extend(self.zone.iter().map(|zone| format!("zone {zone}")));
        parts.extend(self.public_address.map(|ip| format!("public address {ip}")));
        parts.join(", ")
    }
}

pub(super) struct InstanceMetadata {
    pub instance: Instance,
    /// A cloud-init `network-config`, if the instance needs more than DHCP.
    pub network_config: Option<String>,
    /// The optional values that were dropped. They must not keep the machine from enrolling.
    pub ignored: Vec<MetadataError>,
}

/// The values as a platform reports them. An empty string stands for a missing value.
pub(super) struct RawInstance<'a> {
    /// Built only from constants and the results of [`id_segment`].
    pub provider_id: String,
    pub hostname: &'a str,
    pub zone: &'a str,
    pub region: &'a str,
    pub public_address: &'a str,
    pub network_config: Result<Option<String>, MetadataError>,
}

impl RawInstance<'_> {
    pub fn validate(self) -> InstanceMetadata {
        let mut ignored = Vec::new();
        let mut checked = |field: &'static str, value: &str, is_valid: fn(&str) -> bool| {
            if value.is_empty() {
                return None;
            }
            if !is_valid(value) {
                ignored.push(MetadataError::Invalid(field));
                return None;
            }
            Some(value.to_owned())
        };
        let short_name = self.hostname.split('.').next().unwrap_or_default();
        let instance = Instance {
            provider_id: self.provider_id,
            hostname: checked("hostname", &short_name.to_ascii_lowercase(), is_hostname),
            zone: checked("zone", self.zone, is_label_value),
            region: checked("region", self.region, is_label_value),
            public_address: checked("public address", self.public_address, is_unicast_address)
                .and_then(|text| text.parse().ok()),
        };
        let network_config = self.network_config.unwrap_or_else(|error| {
            ignored.push(error);
            None
        });
        InstanceMetadata {
            instance,
            network_config,
            ignored,
        }
    }
}

fn is_hostname(text: &str) -> bool {
    text.parse::<Hostname>().is_ok()
}

fn is_unicast_address(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok_and(|ip| {
        !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_link_local(ip))
    })
}

/// Checks one part of a provider ID. Azure's resource groups may contain parentheses and any letter,
/// and GCP's projects may contain a colon.
pub(super) fn id_segment<'a>(field: &'static str, text: &'a str) -> Result<&'a str, MetadataError> {
    let is_valid = (1..=MAX_ID_SEGMENT_CHARS).contains(&text.chars().count())
        && text
            .chars()
            .all(|c| c.is_alphanumeric() || "-_.:()".contains(c));
    is_valid
        .then_some(text)
        .ok_or(MetadataError::Invalid(field))
}

/// Parses JSON. The parser's message is dropped, because it may quote the document.
pub(super) fn parse_json(name: &'static str, bytes: &[u8]) -> Result<Value, MetadataError> {
    serde_json::from_slice(bytes).map_err(|_| MetadataError::Invalid(name))
}

/// Returns an empty string if the value is not a string.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns an empty slice if the value is not a list.
pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}
