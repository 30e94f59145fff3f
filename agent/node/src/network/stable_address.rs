//! Ranks an interface's addresses so that the node IP stays stable. An interface can have a SLAAC
//! address, a DHCPv6 address and temporary addresses, and the kernel lists the newest first.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

/// The kernel's flags for an unstable IPv6 address: temporary, duplicate, deprecated or tentative.
const UNSTABLE_FLAGS: u8 = 0x01 | 0x08 | 0x20 | 0x40;
/// The kernel's flag for a statically configured address, which never expires.
const PERMANENT_FLAG: u8 = 0x80;

/// Parses `/proc/net/if_inet6` into the flags of each address.
pub(crate) fn parse_ipv6_flags(table: &str) -> BTreeMap<Ipv6Addr, u8> {
    // The columns are: address, interface index, prefix length, scope, flags, interface name.
    let line = |line: &str| {
        let mut fields = line.split_whitespace();
        let address = u128::from_str_radix(fields.next()?, 16).ok()?;
        let flags = u8::from_str_radix(fields.nth(3)?, 16).ok()?;
        Some((Ipv6Addr::from(address), flags))
    };
    table.lines().filter_map(line).collect()
}

/// Returns a sort key; the address with the smallest key becomes the node IP. Addresses that the
/// config lists (`configured`) come first. SLAAC ranks before DHCPv6, because it is available
/// earlier and would otherwise be replaced in every boot. IPv4 addresses keep the kernel's order.
pub(crate) fn node_ip_rank(
    net: &IpNet,
    flags: &BTreeMap<Ipv6Addr, u8>,
    configured: &[IpAddr],
) -> (bool, bool, bool, u8, u128) {
    let IpAddr::V6(address) = net.addr() else {
        return (!configured.contains(&net.addr()), false, false, 0, 0);
    };
    let flags = flags.get(&address).copied().unwrap_or_default();
    (
        !configured.contains(&net.addr()),
        flags & UNSTABLE_FLAGS != 0,
        flags & PERMANENT_FLAG == 0,
        net.prefix_len(),
        u128::from(address),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_node_ip_prefers_configured_then_permanent_then_slaac_then_dhcp_addresses() {
        let table = "\
            fd000000000000000000000000000aaa 02 80 00 00     eth0\n\
            fd00000000000000505400fffe123456 02 40 00 00     eth0\n\
            fd000000000000001111222233334444 02 40 00 01     eth0\n\
            fd000000000000000000000000000005 02 40 00 80     eth0\n\
            fe80000000000000505400fffe123456 02 40 20 80     eth0\n";
        let flags = parse_ipv6_flags(table);
        assert_eq!(flags.len(), 5);
        let chosen = |addresses: &[&str], configured: &[&str]| {
            let configured: Vec<IpAddr> = configured.iter().map(|ip| ip.parse().unwrap()).collect();
            let nets = addresses.iter().map(|net| net.parse::<IpNet>().unwrap());
            let best = nets.min_by_key(|net| node_ip_rank(net, &flags, &configured));
            best.unwrap().addr().to_string()
        };
        let (dhcp, slaac) = ("fd00::aaa/128", "fd00::5054:ff:fe12:3456/64");
        let (temporary, permanent) = ("fd00::1111:2222:3333:4444/64", "fd00::5/64");
        for (addresses, configured, expected) in [
            (
                &[dhcp, slaac, temporary][..],
                &[][..],
                "fd00::5054:ff:fe12:3456",
            ),
            (&[temporary, slaac, dhcp], &[], "fd00::5054:ff:fe12:3456"),
            (&[temporary, dhcp], &[], "fd00::aaa"),
            (&[slaac, dhcp, permanent], &[], "fd00::5"),
            (&[slaac, permanent, dhcp], &["fd00::aaa"], "fd00::aaa"),
            // For IPv4, the kernel's first address wins, because the kernel uses it as the source
            // address.
            (&["10.0.0.9/24", "10.0.0.2/24"], &[], "10.0.0.9"),
        ] {
            assert_eq!(chosen(addresses, configured), expected, "{addresses:?}");
        }
    }
}
