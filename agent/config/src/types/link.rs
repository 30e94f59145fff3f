//! Virtual network interfaces: bonds, VLANs, bridges and VRFs.

use std::fmt;

use schemars::JsonSchema;
use serde::Deserialize;

use super::InterfaceSelector;

/// The type and settings of a virtual network interface that the machine creates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VirtualLink {
    /// A bond of several NICs.
    Bond(Bond),
    /// An 802.1Q VLAN interface.
    Vlan {
        /// The VLAN ID, from 1 to 4094.
        id: u16,
        /// The parent interface, which must be another interface in the config.
        link: InterfaceSelector,
    },
    /// A bridge with these interfaces as its ports.
    Bridge(Vec<InterfaceSelector>),
    /// A VRF (virtual routing and forwarding) device.
    Vrf {
        /// The ID of the VRF's routing table.
        table: u32,
        /// The configured interfaces that belong to the VRF. They keep their own addresses.
        interfaces: Vec<InterfaceSelector>,
    },
}

impl VirtualLink {
    /// Returns the member interfaces of a bond, bridge or VRF. Only members of a VRF can have their
    /// own addresses.
    #[must_use]
    pub fn member_interfaces(&self) -> &[InterfaceSelector] {
        match self {
            Self::Bond(bond) => &bond.interfaces,
            Self::Bridge(interfaces) | Self::Vrf { interfaces, .. } => interfaces,
            Self::Vlan { .. } => &[],
        }
    }
}

/// The settings of a bond interface, which combines several NICs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bond {
    /// How the bond distributes traffic across its NICs.
    pub mode: BondMode,
    /// The NICs that are members of the bond.
    pub interfaces: Vec<InterfaceSelector>,
    /// The transmit hash policy, which selects the NIC for each packet. `None` uses the kernel
    /// default.
    pub hash_policy: Option<HashPolicy>,
    /// How often the LACP partner is asked to send LACPDUs. `None` uses the kernel default.
    pub lacp_rate: Option<LacpRate>,
}

macro_rules! words {
    ($(#[$about:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $word:literal,)+ }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
        pub enum $name {
            $($(#[$doc])* #[serde(rename = $word)] $variant,)+
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self { $(Self::$variant => $word,)+ })
            }
        }
    };
}

words! {
    /// How a bond distributes traffic across its NICs. The values are the Linux bonding modes.
    BondMode {
        /// IEEE 802.3ad link aggregation (LACP).
        Lacp = "802.3ad",
        /// One NIC is active, and the others are on standby for failover.
        ActiveBackup = "active-backup",
        /// Sends packets on the NICs in round-robin order.
        BalanceRr = "balance-rr",
        /// Selects the NIC by a hash of each packet.
        BalanceXor = "balance-xor",
        /// Sends every packet on all NICs.
        Broadcast = "broadcast",
        /// Balances outgoing traffic by the load of each NIC.
        BalanceTlb = "balance-tlb",
        /// Balances outgoing and incoming traffic by the load of each NIC.
        BalanceAlb = "balance-alb",
    }
}

words! {
    /// The packet fields that a bond hashes to select a NIC. The values are those of the kernel's
    /// `xmit_hash_policy`.
    HashPolicy {
        /// Hashes the MAC addresses.
        Layer2 = "layer2",
        /// Hashes the MAC and IP addresses.
        Layer2And3 = "layer2+3",
        /// Hashes the IP addresses and ports.
        Layer3And4 = "layer3+4",
        /// Like `layer2+3`, but uses the inner headers of tunneled packets.
        Encap2And3 = "encap2+3",
        /// Like `layer3+4`, but uses the inner headers of tunneled packets.
        Encap3And4 = "encap3+4",
    }
}

words! {
    /// How often the LACP partner is asked to send LACPDUs.
    LacpRate {
        /// Requests an LACPDU every 30 seconds.
        Slow = "slow",
        /// Requests an LACPDU every second.
        Fast = "fast",
    }
}
