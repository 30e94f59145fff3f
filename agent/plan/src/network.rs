//! Decisions about a machine's network: the node IPs and the NIC settings.

pub mod address;
pub mod ethernet;
