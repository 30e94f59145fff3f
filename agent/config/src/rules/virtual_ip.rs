//! Validates the virtual IP that fails over between control planes.

use std::net::IpAddr;

use crate::document::VirtualIpSection;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{Endpoint, VirtualIp};

/// The valid VRRP router IDs: one byte, and not 0 (RFC 9568, section 5.2.3).
const ROUTER_IDS: std::ops::RangeInclusive<u32> = 1..=255;
/// The valid VRRP advertisement intervals in milliseconds. The protocol field has 12 bits of
/// centiseconds (RFC 9568, section 5.2.7).
const ADVERT_INTERVALS_MS: std::ops::RangeInclusive<u32> = 10..=40_950;

pub(super) fn validate(
    section: &VirtualIpSection,
    endpoint: Option<&Endpoint>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<VirtualIp> {
    let address = match parse_virtual_ip(&section.address, endpoint) {
        Ok(address) => Some(address),
        Err(error) => {
            report.reject_value(&at.key("address"), error);
            None
        }
    };
    let second = section.second_address.as_deref();
    let second = second.and_then(|text| {
        let parsed = self::parse_virtual_ip(text, None).and_then(|second| match address {
            Some(first) if first.is_ipv4() == second.is_ipv4() => {
                let hint = "use one IPv4 address and one IPv6 address as the virtual IPs";
                Err(ValueError::new(
                    "must have a different address family than the first virtual IP",
                )
                .with_hint(hint))
            }
            _ => Ok(second),
        });
        parsed
            .map_err(|error| report.reject_value(&at.key("secondAddress"), error))
            .ok()
    });
    let id = u8::try_from(section.router_id).ok();
    let id = id.filter(|id| ROUTER_IDS.contains(&u32::from(*id)));
    if id.is_none() {
        let error = ValueError::new("is not a valid VRRP router ID");
        report.reject_value(
            &at.key("routerID"),
            error.with_hint("use a VRRP router ID from 1 to 255"),
        );
    }
    let interval = section.advert_interval_milliseconds;
    if !ADVERT_INTERVALS_MS.contains(&interval) || !interval.is_multiple_of(10) {
        let error = ValueError::new("is not a valid VRRP advertisement interval");
        let hint = "use a VRRP advertisement interval from 10 to 40950 milliseconds that is a multiple of 10";
        report.reject_value(&at.key("advertIntervalMilliseconds"), error.with_hint(hint));
    }
    Some(VirtualIp {
        address: address?,
        second,
        router_id: id?,
        advert_interval_milliseconds: interval,
    })
}

fn parse_virtual_ip(text: &str, endpoint: Option<&Endpoint>) -> Result<IpAddr, ValueError> {
    let example = "use a virtual IP such as 10.0.2.100 or fd00::100";
    let address: IpAddr = text
        .parse()
        .map_err(|_| ValueError::new("is not an IP address").with_hint(example))?;
    let link_local = match address {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    if address.is_unspecified() || address.is_loopback() || address.is_multicast() || link_local {
        return Err(ValueError::new(
            "a virtual IP must not be an unspecified, loopback, multicast or link-local address",
        )
        .with_hint(example));
    }
    match endpoint.and_then(Endpoint::ip) {
        Some(other) if other != address => Err(ValueError::new(format!(
            "the virtual IP must match the address in controlPlaneEndpoint, which is {other}"
        ))
        .with_hint(
            "use the same address for the virtual IP and controlPlaneEndpoint, or a DNS name in \
             controlPlaneEndpoint",
        )),
        _ => Ok(address),
    }
}
