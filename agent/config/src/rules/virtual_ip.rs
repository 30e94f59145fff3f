//! Validates the virtual IP that fails over between control planes.

use std::net::IpAddr;

use crate::document::VirtualIpSection;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{Endpoint, VirtualIp};

/// The valid VRRP router IDs: one byte, and not 0 (RFC 9568, section 5.2.3).
const ROUTER_IDS: std::ops::RangeInclusive<u32> = 1..=255;
/// The valid VRRP advertisement intervals in milliseconds. The protocol field has 12 bits of
/// centiseconds (RFC 9568, section 5.2.7).
const INTERVALS: std::ops::RangeInclusive<u32> = 10..=40_950;

pub(super) fn judge(
    section: &VirtualIpSection,
    endpoint: Option<&Endpoint>,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<VirtualIp> {
    let address = match address(&section.address, endpoint) {
        Ok(address) => Some(address),
        Err(fault) => {
            report.value(&at.key("address"), fault);
            None
        }
    };
    let second = section.second_address.as_deref();
    let second = second.and_then(|text| {
        let judged = self::address(text, None).and_then(|second| match address {
            Some(first) if first.is_ipv4() == second.is_ipv4() => {
                let hint = "use one IPv4 address and one IPv6 address";
                Err(Fault::new("must have a different address family than the first virtual IP").hint(hint))
            }
            _ => Ok(second),
        });
        judged
            .map_err(|fault| report.value(&at.key("secondAddress"), fault))
            .ok()
    });
    let id = u8::try_from(section.router_id).ok();
    let id = id.filter(|id| ROUTER_IDS.contains(&u32::from(*id)));
    if id.is_none() {
        let fault = Fault::new("is not a valid VRRP router ID");
        report.value(&at.key("routerID"), fault.hint("use an ID from 1 to 255"));
    }
    let interval = section.advert_interval_milliseconds;
    if !INTERVALS.contains(&interval) || !interval.is_multiple_of(10) {
        let fault = Fault::new("is not a valid VRRP advertisement interval");
        let hint = "use a multiple of 10 from 10 to 40950";
        report.value(&at.key("advertIntervalMilliseconds"), fault.hint(hint));
    }
    Some(VirtualIp {
        address: address?,
        second,
        router_id: id?,
        advert_interval_milliseconds: interval,
    })
}

fn address(text: &str, endpoint: Option<&Endpoint>) -> Result<IpAddr, Fault> {
    let example = "use an address such as 10.0.2.100 or fd00::100";
    let address: IpAddr = text
        .parse()
        .map_err(|_| Fault::new("is not an IP address").hint(example))?;
    let link_local = match address {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    if address.is_unspecified() || address.is_loopback() || address.is_multicast() || link_local {
        return Err(Fault::new("a virtual IP must not be an unspecified, loopback, multicast or link-local address").hint(example));
    }
    match endpoint.and_then(Endpoint::ip) {
        Some(other) if other != address => Err(Fault::new(format!(
            "must match the address in controlPlaneEndpoint, which is {other}"
        ))
        .hint("use the same address in both fields, or a DNS name in controlPlaneEndpoint")),
        _ => Ok(address),
    }
}
