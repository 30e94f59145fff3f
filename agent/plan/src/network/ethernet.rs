//! Decides which NIC offloads and ring sizes to change, and which to restore.
//!
//! A driver has no operation that returns to its defaults. The value of each setting is therefore
//! recorded before the first change, and restored when the config no longer has the setting.

use std::collections::BTreeMap;
use std::fmt;

use machine_config::{EthernetSettings, InterfaceSelector, glob_matches};
use serde::{Deserialize, Serialize};

/// The systemd unit that applies `machine.network.ethernet`.
pub const ETHERNET_UNIT: &str = "machined-ethernet.service";

/// The properties by which the config selects an interface.
#[derive(Debug, Clone, Default)]
pub struct EthernetInterface {
    /// The kernel's interface index, which survives a rename.
    pub index: u32,
    pub name: String,
    /// The NIC's own MAC address. A bond changes the current address of its members.
    pub permanent_address: String,
    pub driver: String,
    /// Whether the interface is a bond, VLAN, tunnel or other software device.
    pub is_virtual: bool,
}

impl EthernetInterface {
    /// Whether the selector matches. Only an exact name matches a virtual interface, so that a
    /// wildcard cannot change the interfaces of pods.
    pub fn is_selected_by(&self, selector: &InterfaceSelector) -> bool {
        match selector {
            InterfaceSelector::Name(name) if *name == self.name => true,
            _ if self.is_virtual => false,
            InterfaceSelector::Name(pattern) => {
                glob_matches(pattern.as_bytes(), self.name.as_bytes())
            }
            InterfaceSelector::HardwareAddress(address) => *address == self.permanent_address,
            InterfaceSelector::Driver(driver) => *driver == self.driver,
        }
    }
}

/// One setting of an interface, by ethtool's name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NicSetting {
    Offload(String),
    Ring(String),
}

impl fmt::Display for NicSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Offload(name) => write!(f, "offload {name}"),
            Self::Ring(name) => write!(f, "{name} ring size"),
        }
    }
}

/// The state of one setting. Values are in ethtool's syntax: `on`, `off` or a number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedNicSetting {
    pub active: String,
    /// The last requested value, or `None` if the setting cannot be changed. A requested offload
    /// stays inactive while an offload that it depends on is off.
    pub requested: Option<String>,
    /// The name that covers this offload and related offloads, such as `tx-checksumming`.
    pub group: Option<String>,
    /// The largest size of a ring.
    pub maximum: Option<u32>,
}

pub type ObservedNicSettings = BTreeMap<NicSetting, ObservedNicSetting>;
pub type NicValues = BTreeMap<NicSetting, String>;

/// The original values of the settings that have been changed on one interface.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct OriginalNicValues(Vec<(NicSetting, String)>);

impl OriginalNicValues {
    /// Returns the changes that apply `configured` and restore all other settings, and records the
    /// values that the changes overwrite.
    pub fn plan_changes(
        &mut self,
        configured: &NicValues,
        observed: &ObservedNicSettings,
    ) -> NicValues {
        let mut changes = NicValues::new();
        for (setting, value) in self.overridden_by(configured) {
            let current = requested_value(observed, &setting);
            let Some(current) = current.filter(|current| **current != value) else {
                continue;
            };
            if self.0.iter().all(|(recorded, _)| *recorded != setting) {
                self.0.push((setting.clone(), current.clone()));
            }
            changes.insert(setting, value);
        }
        changes
    }

    /// Drops the records of the settings that have their original value again.
    pub fn forget_restored(&mut self, observed: &ObservedNicSettings) {
        self.0
            .retain(|(setting, value)| requested_value(observed, setting) != Some(value));
    }

    /// Returns the value that each configured or previously changed setting must have.
    pub fn overridden_by(&self, configured: &NicValues) -> NicValues {
        let mut values: NicValues = self.0.iter().cloned().collect();
        values.extend(configured.clone());
        values
    }
}

fn requested_value<'a>(
    observed: &'a ObservedNicSettings,
    setting: &NicSetting,
) -> Option<&'a String> {
    observed.get(setting)?.requested.as_ref()
}

/// Merges the config entries of one interface, and expands each group of offloads to its members.
/// A later entry overrides an earlier entry. Within an entry, a member overrides its group.
pub fn configured_values(
    entries: &[&EthernetSettings],
    observed: &ObservedNicSettings,
) -> NicValues {
    let mut values = NicValues::new();
    for entry in entries {
        let mut individual = NicValues::new();
        for (name, &enabled) in &entry.offloads {
            let value = if enabled { "on" } else { "off" };
            // No NIC supports every member of a group, so only the supported members are enabled.
            let members: NicValues = observed
                .iter()
                .filter(|(_, state)| state.group.as_ref() == Some(name))
                .filter(|(_, state)| state.requested.is_some() || state.active == "on")
                .map(|(member, _)| (member.clone(), value.to_owned()))
                .collect();
            if members.is_empty() {
                individual.insert(NicSetting::Offload(name.clone()), value.to_owned());
            }
            values.extend(members);
        }
        values.extend(individual);
        for (name, size) in &entry.rings {
            values.insert(NicSetting::Ring(name.clone()), size.to_string());
        }
    }
    values
}

/// Explains why a setting does not have `value`, or returns `None` if the value is in effect.
/// `error` is the error from the attempt to change the setting.
pub fn reason_not_in_effect(
    value: &str,
    observed: Option<&ObservedNicSetting>,
    error: Option<&str>,
) -> Option<String> {
    let Some(ObservedNicSetting {
        active,
        requested,
        maximum,
        ..
    }) = observed
    else {
        return Some("the driver does not report this setting".to_owned());
    };
    let exceeded = maximum.filter(|maximum| value.parse().is_ok_and(|size: u32| size > *maximum));
    Some(match (requested, exceeded, error) {
        _ if active == value => return None,
        (None, ..) => format!("the driver has the fixed value {active}"),
        (_, Some(maximum), _) => format!("the NIC's maximum is {maximum}"),
        (Some(requested), ..) if requested == value => {
            format!("the kernel keeps the offload {active}, possibly because of another offload")
        }
        (.., Some(error)) => error.to_owned(),
        _ => format!("the driver uses {active} instead"),
    })
}

#[cfg(test)]
mod tests;
