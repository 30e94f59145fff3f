//! Decides how the key slots change on a volume that needs both the TPM and a Tang server.
//!
//! A binding is the data from which the TPM and one server compute a slot's passphrase. It is stored
//! before its slot is added and forgotten after its slot is removed, so a power cut leaks no slot.

use std::collections::BTreeMap;
use std::ops::Range;

use machine_config::types::TangServer;
use serde::{Deserialize, Serialize};

/// The LUKS2 key slots for Tang servers.
pub const TANG_SLOTS: Range<u8> = 20..30;

/// The directory of the [`NetworkFiles`].
pub const NETWORKD_DIR: &str = "/etc/systemd/network/";

/// The contents of systemd-networkd's files, by file name. Without files, every NIC uses DHCP.
pub type NetworkFiles = BTreeMap<String, String>;

/// The parts of the config that a locked machine needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TangSettings {
    pub servers: Vec<TangServer>,
    pub network: NetworkFiles,
}

/// The result of testing one of the [`TANG_SLOTS`] that has a binding or a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TangSlotState {
    Works,
    /// The server is in the config, and does not respond or no longer has the key.
    ServerFailed,
    /// The server responds, and the slot is empty.
    Empty,
    /// The slot has no binding, or the binding's passphrase does not open it.
    Unusable,
    /// The config no longer lists the server with this thumbprint, or the server has retired the exchange key.
    Retired,
    RetiredAndEmpty,
}

/// A volume's header, compared with the config.
#[derive(Debug, Clone, Default)]
pub struct ObservedTangHeader {
    pub slots: BTreeMap<u8, TangSlotState>,
    /// Whether a server of the config responds and has no binding.
    pub has_unbound_server: bool,
    /// Whether a slot opens with the TPM alone, for example one from a rescue system.
    pub has_tpm_slot: bool,
    pub network_differs: bool,
}

/// One change to a volume's header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TangStep {
    /// Stores a binding to the unbound server, for this slot.
    Bind(u8),
    /// Stores the binding's passphrase in its slot. The recovery key authorizes the change.
    AddKey(u8),
    RemoveKey(u8),
    ForgetBinding(u8),
    RemoveTpmKey,
    StoreNetwork,
}

/// Returns the next step towards one working slot per server. Earlier servers and the earlier network
/// stay until a server of the config has opened the volume, so a wrong config locks no machine.
pub fn next_tang_step(header: &ObservedTangHeader) -> Option<TangStep> {
    let find = |wanted: TangSlotState| {
        header
            .slots
            .iter()
            .find_map(|(slot, state)| (*state == wanted).then_some(*slot))
    };
    let mut slots = TANG_SLOTS;
    let free = slots.find(|slot| !header.slots.contains_key(slot));
    let is_tested = find(TangSlotState::Works).is_some();
    let steps = [
        header.has_tpm_slot.then_some(TangStep::RemoveTpmKey),
        find(TangSlotState::Empty).map(TangStep::AddKey),
        find(TangSlotState::Unusable).map(TangStep::RemoveKey),
        find(TangSlotState::RetiredAndEmpty).map(TangStep::ForgetBinding),
        free.filter(|_| header.has_unbound_server)
            .map(TangStep::Bind),
        (is_tested && header.network_differs).then_some(TangStep::StoreNetwork),
        find(TangSlotState::Retired)
            .filter(|_| is_tested)
            .map(TangStep::RemoveKey),
    ];
    steps.into_iter().flatten().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_server_and_network_stay_until_a_new_server_works() {
        for (state, network_differs, expected) in [
            (TangSlotState::ServerFailed, true, None),
            (TangSlotState::Empty, true, Some(TangStep::AddKey(21))),
            (TangSlotState::Works, true, Some(TangStep::StoreNetwork)),
            (TangSlotState::Works, false, Some(TangStep::RemoveKey(20))),
        ] {
            let header = ObservedTangHeader {
                slots: [(20, TangSlotState::Retired), (21, state)].into(),
                network_differs,
                ..ObservedTangHeader::default()
            };
            assert_eq!(next_tang_step(&header), expected);
        }
    }
}
