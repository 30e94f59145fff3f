//! Reads the `network-config` of a NoCloud seed, in version 1 or 2 of cloud-init's format.
//!
//! A problem has one of three effects:
//!
//! - An invalid value, such as an address, rejects the whole file.
//! - A mistake, such as a misspelt key, fails validation. A machine reports the mistake and applies
//!   the rest of the file, because the machine may have no other way to get an address.
//! - A warning is only reported.

mod nics;
mod reader;
mod stored;
mod v1;
mod v2;
mod values;
mod write;

pub use nics::{PhysicalNic, SeedFinding};
use reader::Reader;
use values::{entries, optional, problem};
pub use write::network_config_v1;

use crate::problem::{ConfigValidationError, ConfigValidationErrors};
use crate::suggest::closest_match;
use crate::types::NetworkSettings;
use crate::yaml::{self, SourcePosition, YamlNode};

const USE_CONFIG: &str = "set the network in machine.network of the MachineConfig instead";

/// The settings of a `network-config` file, and the problems that do not prevent their use.
#[derive(Debug, Clone, Default)]
pub struct SeedNetwork {
    pub settings: NetworkSettings,
    /// The position in the file of each interface in `settings`.
    positions: Vec<SourcePosition>,
    mistakes: Vec<ConfigValidationError>,
    warnings: Vec<ConfigValidationError>,
}

impl SeedNetwork {
    /// Parses a file as a machine does.
    ///
    /// # Errors
    ///
    /// Returns the first invalid or unsupported value, with the mistakes that were found before it.
    pub fn parse(bytes: &[u8]) -> Result<Self, ConfigValidationErrors> {
        read(bytes, Reader::default())
    }

    /// Checks a file before it is put on a seed, and returns its warnings.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::parse`], and also for mistakes such as unknown keys.
    pub fn validate(bytes: &[u8]) -> Result<Vec<String>, ConfigValidationErrors> {
        let seed = Self::parse(bytes)?;
        if !seed.mistakes.is_empty() {
            return Err(ConfigValidationErrors::new(seed.mistakes, 0));
        }
        let mut warnings = seed.unlikely_name_warnings();
        warnings.extend(seed.warnings);
        warnings.sort();
        Ok(warnings.iter().map(ToString::to_string).collect())
    }
}

/// Whether the input looks like a cloud-init `network-config`, even if it has a misspelt key.
#[must_use]
pub fn is_cloud_init_network_config(bytes: &[u8]) -> bool {
    const SECTIONS: [&str; 5] = ["config", "ethernets", "bonds", "bridges", "vlans"];
    let documents = parse_documents(bytes).unwrap_or_default();
    let Some(document) = documents.first() else {
        return false;
    };
    let root = document.get("network").unwrap_or(document);
    let has_section =
        entries(root).any(|(name, _, _)| closest_match(name, SECTIONS.iter().copied()).is_some());
    document.get("apiVersion").is_none()
        && (is_disabled(root)
            || root.get("ethernets").is_some()
            || (has_section && root.get("version").is_some()))
}

/// Returns the settings of a cloud-init `network-config`: physical NICs with static or DHCP
/// addresses, their routes, and DNS servers.
///
/// # Errors
///
/// Fails like [`SeedNetwork::parse`].
pub fn parse_cloud_init_network_config(
    bytes: &[u8],
) -> Result<NetworkSettings, ConfigValidationErrors> {
    SeedNetwork::parse(bytes).map(|seed| seed.settings)
}

/// Returns the YAML documents that are not empty.
fn parse_documents(bytes: &[u8]) -> Result<Vec<YamlNode>, ConfigValidationErrors> {
    let mut problems = Vec::new();
    let mut documents =
        yaml::parse_expanding_aliases(crate::read::checked_utf8_text(bytes)?, &mut problems);
    if !problems.is_empty() {
        return Err(ConfigValidationErrors::new(problems, 0));
    }
    documents.retain(|document| !document.is_null());
    Ok(documents)
}

fn read(bytes: &[u8], mut reader: Reader) -> Result<SeedNetwork, ConfigValidationErrors> {
    let outcome = read_documents(&parse_documents(bytes)?, &mut reader);
    let mut seed = reader.finish();
    if let Err(error) = outcome {
        seed.mistakes.push(error);
        return Err(ConfigValidationErrors::new(seed.mistakes, 0));
    }
    Ok(seed)
}

fn read_documents(
    documents: &[YamlNode],
    reader: &mut Reader,
) -> Result<(), ConfigValidationError> {
    let Some(mut root) = documents.first() else {
        return Ok(());
    };
    if let Some(second) = documents.get(1) {
        reader.mistake(
            second.place,
            "only the first YAML document of network-config is used",
            "merge the documents",
        );
    }
    if let Some(inner) = root.get("network") {
        reader.check_keys(root, "network", "")?;
        root = inner;
    }
    if root.is_null() || is_disabled(root) {
        return Ok(());
    }
    let version = optional(root, "version");
    match version.and_then(YamlNode::text) {
        Some("1") => v1::read(root, reader),
        Some("2") => v2::read(root, reader),
        _ => Err(problem(
            version.unwrap_or(root).place,
            "the version of network-config must be 1 or 2",
            "write version: 1 beside config, or version: 2 beside ethernets",
        )),
    }
}

/// `config: disabled` leaves the network to the OS image's defaults.
fn is_disabled(root: &YamlNode) -> bool {
    root.get("config").and_then(YamlNode::text) == Some("disabled")
}

#[cfg(test)]
mod tests;
