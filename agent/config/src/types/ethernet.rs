//! NIC offloads and ring sizes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::InterfaceSelector;

/// The offloads and ring sizes for the interfaces that one selector matches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EthernetSettings {
    pub selector: InterfaceSelector,
    /// Whether each offload is enabled, by the name that `ethtool --show-features` prints.
    pub offloads: BTreeMap<String, bool>,
    /// The number of descriptors in the rings `rx` and `tx`.
    pub rings: BTreeMap<String, u32>,
}
