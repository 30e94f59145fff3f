//! Compares the entries of a `network-config` with a machine's NICs.

use super::SeedNetwork;
use super::reader::new_nic;
use super::values::problem;
use crate::pattern::glob_matches;
use crate::problem::ConfigValidationError;
use crate::types::{Interface, InterfaceSelector};

/// Limits the findings of one file, so that the enrolment code stays on the console.
const MAX_FINDINGS: usize = 8;

const SELECT_BY_MAC: &str = "select the NIC by its MAC address";

/// The properties by which systemd-networkd matches a NIC.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PhysicalNic {
    pub name: String,
    /// Further names from udev, such as `enp0s18` for `ens18`.
    pub alternative_names: Vec<String>,
    pub mac: String,
    pub driver: String,
}

/// A part of a `network-config` that a machine does not apply as written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedFinding {
    /// The problem, with its line and column.
    pub message: String,
    /// Whether the machine may lack an address, route or MTU that the file was meant to set.
    pub is_serious: bool,
}

impl SeedNetwork {
    /// Returns the file's problems on a machine with these NICs, the serious problems first.
    #[must_use]
    pub fn findings(&self, nics: &[PhysicalNic]) -> Vec<SeedFinding> {
        let mut all: Vec<_> = self.mistakes.iter().map(|one| finding(one, true)).collect();
        // Early in the boot, no NIC has a driver yet.
        if !nics.is_empty() {
            all.extend(self.match_findings(nics));
        }
        all.extend(self.warnings.iter().map(|one| finding(one, false)));
        all.sort_by_key(|one| !one.is_serious);
        if all.len() > MAX_FINDINGS {
            let omitted = all.len() - MAX_FINDINGS;
            all.truncate(MAX_FINDINGS);
            all.push(SeedFinding {
                message: format!("and {omitted} more; check the file with machinectl validate"),
                is_serious: false,
            });
        }
        all
    }

    fn match_findings(&self, nics: &[PhysicalNic]) -> Vec<SeedFinding> {
        let listed: Vec<_> = nics
            .iter()
            .map(|nic| format!("{} {}", nic.name, nic.mac))
            .collect();
        let hint = format!("this machine has {}", listed.join(", "));
        let mut unclaimed: Vec<&PhysicalNic> = nics.iter().collect();
        let mut found = Vec::new();
        for (entry, at) in self.settings.interfaces.iter().zip(&self.positions) {
            let (before, selector) = (unclaimed.len(), describe(&entry.selector));
            unclaimed.retain(|nic| !is_selected(nic, &entry.selector));
            let message = match before - unclaimed.len() {
                0 if nics.iter().any(|nic| is_selected(nic, &entry.selector)) => {
                    format!(
                        "the entry for {selector} is unused, because another entry selects the same NIC"
                    )
                }
                0 => format!("no NIC matches {selector}"),
                count if count > 1 && !entry.addresses.is_empty() => {
                    format!("{count} NICs match {selector}, and all get the same static address")
                }
                _ => continue,
            };
            found.push(finding(
                &problem(*at, &message, &hint),
                !sets_only_dhcp(entry),
            ));
        }
        found
    }

    /// Warns about names that udev does not give to a NIC, for use when the NICs are unknown.
    pub(super) fn unlikely_name_warnings(&self) -> Vec<ConfigValidationError> {
        let mut warnings = Vec::new();
        for (entry, at) in self.settings.interfaces.iter().zip(&self.positions) {
            if let InterfaceSelector::Name(name) = &entry.selector
                && !matches!(name.as_bytes(), [b'e', b'n' | b'*' | b'?', ..])
            {
                let message = format!(
                    "the name {name} probably matches no NIC, because NICs have names such as \
                     ens18 or enp1s0; a NIC without an entry uses DHCP"
                );
                warnings.push(problem(*at, &message, SELECT_BY_MAC));
            }
        }
        warnings
    }
}

fn finding(error: &ConfigValidationError, is_serious: bool) -> SeedFinding {
    SeedFinding {
        message: error.to_string(),
        is_serious,
    }
}

/// Whether the entry sets nothing but DHCP, which a NIC without an entry uses too.
fn sets_only_dhcp(entry: &Interface) -> bool {
    let plain = Interface {
        dhcp: entry.dhcp,
        dhcp_ipv4: entry.dhcp_ipv4,
        dhcp_ipv6: entry.dhcp_ipv6,
        ..new_nic(entry.selector.clone())
    };
    *entry == plain
}

fn is_selected(nic: &PhysicalNic, selector: &InterfaceSelector) -> bool {
    match selector {
        InterfaceSelector::HardwareAddress(mac) => *mac == nic.mac,
        InterfaceSelector::Driver(pattern) => {
            glob_matches(pattern.as_bytes(), nic.driver.as_bytes())
        }
        InterfaceSelector::Name(pattern) => std::iter::once(&nic.name)
            .chain(&nic.alternative_names)
            .any(|name| glob_matches(pattern.as_bytes(), name.as_bytes())),
    }
}

fn describe(selector: &InterfaceSelector) -> String {
    match selector {
        InterfaceSelector::Name(name) => format!("the name {name}"),
        InterfaceSelector::HardwareAddress(mac) => format!("the MAC address {mac}"),
        InterfaceSelector::Driver(driver) => format!("the driver {driver}"),
    }
}
