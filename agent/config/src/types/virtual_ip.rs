//! Settings for the control planes' virtual IP.

use std::net::IpAddr;

/// A virtual IP that one ready control plane holds at a time. Failover uses VRRP (RFC 9568).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VirtualIp {
    /// The primary virtual IP address.
    pub address: IpAddr,
    /// A second virtual IP of the other IP family, for dual-stack clusters. The same machine holds
    /// both addresses.
    pub second: Option<IpAddr>,
    /// The VRRP virtual router ID, which identifies the group on the link.
    pub router_id: u8,
    /// The interval between VRRP advertisements. Always a multiple of 10.
    pub advert_interval_milliseconds: u32,
}
