//! Decisions about a machine's network: the node IPs, the NIC settings and the pod network.

pub mod address;
pub mod ethernet;
pub mod tunnel;
