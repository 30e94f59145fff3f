//! Finds the MAC addresses and iSCSI initiator names that several machines' configs share. The
//! cluster file and `gen config` share this check.

use std::collections::BTreeMap;

use machine_config::{MachineConfig, hardware_identities};

/// The machines that use each identity.
#[derive(Default)]
pub struct IdentityOwners(BTreeMap<String, Vec<String>>);

impl IdentityOwners {
    pub fn add(&mut self, config: &MachineConfig) {
        for identity in hardware_identities(config) {
            self.0
                .entry(identity)
                .or_default()
                .push(config.hostname().to_string());
        }
    }

    /// These are not errors, because a shared patch may list the NICs of all machines on purpose.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.0
            .iter()
            .filter_map(|(identity, owners)| match owners.as_slice() {
                [first, second, ..] => Some(format!(
                    "{identity} is in the configs of both {first} and {second}, but belongs to one \
                 machine; set it in that machine's own config, not in a shared patch"
                )),
                _ => None,
            })
    }
}
