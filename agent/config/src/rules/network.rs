//! Validates the `machine.network` section: interfaces, addresses and routes.

use std::collections::HashSet;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::{ethernet, firewall, links};
use crate::document::{
    HostSection, InterfaceSection, NetworkSection, RouteSection, RoutingRuleSection,
};
use crate::path::DocumentPath;
use crate::pattern::glob_matches;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{
    Interface, InterfaceSelector, NetworkSettings, Route, RoutingRule, SubjectAltName,
};

pub(super) fn validate(
    section: NetworkSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> NetworkSettings {
    let mut interfaces = Vec::new();
    let mut paths = Vec::new();
    let mut selectors = HashSet::new();
    let mut assigned = HashSet::new();
    for (index, section) in section.interfaces.into_iter().enumerate() {
        let at = at.key("interfaces").index(index);
        let interface = validate_interface(section, &at, report);
        let Some(interface) = interface else { continue };
        if !selectors.insert(interface.selector.clone()) {
            let error = ValueError::new("an earlier entry selects the same interface");
            report.reject_value(
                &at,
                error.with_hint("put all settings of an interface in one entry"),
            );
        }
        let earlier = interfaces.iter().map(|i: &Interface| &i.selector);
        if let Some(pattern) = earlier
            .into_iter()
            .find_map(|e| shadowing_interface_pattern(e, &interface.selector))
        {
            let error = ValueError::new(format!(
                "the entry is never used, because the earlier pattern {pattern} already matches this interface"
            ));
            report.reject_value(
                &at,
                error.with_hint(format!(
                    "move this entry above {pattern} in machine.network.interfaces"
                )),
            );
        }
        for (index, address) in interface.addresses.iter().enumerate() {
            if !assigned.insert(address.addr()) {
                let at = at.key("addresses").index(index);
                report.reject_value(
                    &at,
                    ValueError::new(
                        "the IP address is assigned twice in machine.network.interfaces",
                    )
                    .with_hint("remove the duplicate"),
                );
            }
        }
        interfaces.push(interface);
        paths.push(at);
    }
    links::validate_interface_relationships(&interfaces, &paths, report);
    for (index, server) in section.time_servers.iter().enumerate() {
        let is_valid_server = !server.starts_with("*.") && server.parse::<SubjectAltName>().is_ok();
        let is_valid_server = is_valid_server && !server.parse().is_ok_and(is_unusable_address);
        if !is_valid_server {
            let error = ValueError::new("the time server is not a valid DNS name or IP address");
            report.reject_value(
                &at.key("timeServers").index(index),
                error.with_hint("use an NTP server such as pool.example"),
            );
        }
    }
    for (index, domain) in section.search_domains.iter().enumerate() {
        validate_dns_name(domain, &at.key("searchDomains").index(index), report);
    }
    let hosts = section.hosts.iter().enumerate();
    let hosts = hosts.filter_map(|(index, host)| {
        validate_host_entry(host, &at.key("hosts").index(index), report)
    });
    let hosts = hosts.collect();
    let nameservers = validate_ips(&section.nameservers, &at.key("nameservers"), report);
    NetworkSettings {
        unmanaged_interfaces: links::validate_unmanaged_interfaces(
            &section.unmanaged_interfaces,
            &interfaces,
            &at.key("unmanagedInterfaces"),
            report,
        ),
        interfaces,
        ethernet: ethernet::validate(&section.ethernet, &at.key("ethernet"), report),
        nameservers,
        keeps_dhcp_dns: false,
        search_domains: section.search_domains,
        hosts,
        time_servers: section.time_servers,
        firewall: firewall::validate(section.firewall, &at.key("firewall"), report),
    }
}

/// Returns the earlier name pattern if it also matches the later name. The first matching entry
/// wins, so the later entry would be unused.
pub(super) fn shadowing_interface_pattern<'a>(
    earlier: &'a InterfaceSelector,
    later: &InterfaceSelector,
) -> Option<&'a str> {
    let (InterfaceSelector::Name(pattern), InterfaceSelector::Name(name)) = (earlier, later) else {
        return None;
    };
    (pattern != name && glob_matches(pattern.as_bytes(), name.as_bytes())).then_some(pattern)
}

fn validate_interface(
    section: InterfaceSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<Interface> {
    let addresses = parse_interface_addresses(&section.addresses, &at.key("addresses"), report);
    let selector_fields = [&section.name, &section.hardware_address, &section.driver];
    let selector = links::validate_interface_selector(selector_fields, at, report);
    let virtual_link = links::validate_virtual_interface(&section, at, report);
    let mac_address = links::validate_virtual_mac_address(&section, at, report);
    let options = &section.dhcp_options;
    if !section.dhcp && (!options.ipv6 || options.route_metric.is_some()) {
        let error =
            ValueError::new("has no effect unless dhcp is on, and is not allowed without it");
        report.reject_value(
            &at.key("dhcpOptions"),
            error.with_hint("add dhcp: true, or remove dhcpOptions"),
        );
    }
    if let Some(mtu) = section.mtu {
        // DHCP also configures IPv6, unless `dhcpOptions.ipv6` is off.
        let dhcp_v6 = section.dhcp && section.dhcp_options.ipv6;
        let ipv6 = dhcp_v6 || addresses.iter().any(|address| address.addr().is_ipv6());
        let min_mtu = if ipv6 { 1280 } else { 576 };
        if !(min_mtu..=65535).contains(&mtu) {
            let suffix = if ipv6 { " for IPv6" } else { "" };
            let error = ValueError::new(format!("{mtu} is not a valid MTU{suffix}"));
            report.reject_value(
                &at.key("mtu"),
                error.with_hint(format!("use an MTU from {min_mtu} to 65535, usually 1500")),
            );
        }
    }
    // Rented servers often have a single address and a gateway outside its subnet, which an on-link
    // route makes reachable.
    let on_link = section.routes.iter().filter(|route| route.via.is_none());
    let on_link = on_link.filter_map(|route| parse_cidr(&route.to).ok());
    let on_link = on_link.filter(|range| range.prefix_len() > 0);
    let on_link_subnets: Vec<IpNet> = addresses.iter().copied().chain(on_link).collect();
    let routes = section
        .routes
        .iter()
        .enumerate()
        .filter_map(|(index, route)| {
            let at = at.key("routes").index(index);
            validate_route(
                route,
                section.dhcp,
                &addresses,
                &on_link_subnets,
                &at,
                report,
            )
        });
    let routes = routes.collect();
    let rules = section.routing_rules.iter().enumerate();
    let rules = rules.filter_map(|(index, rule)| {
        validate_routing_rule(rule, &at.key("routingRules").index(index), report)
    });
    let rules = rules.collect();
    Some(Interface {
        selector: selector?,
        virtual_link,
        mac_address,
        dhcp: section.dhcp,
        dhcp_ipv4: true,
        dhcp_ipv6: section.dhcp_options.ipv6,
        dhcp_metric: section.dhcp_options.route_metric,
        addresses,
        routes,
        rules,
        mtu: section.mtu,
    })
}

fn validate_routing_rule(
    section: &RoutingRuleSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<RoutingRule> {
    links::reject_reserved_routing_table(section.table, at, report);
    // An invalid range is reported when it is parsed.
    let mut side = |key: &str, text: &Option<String>| match text {
        Some(text) => validate_cidr(text, &at.key(key), report).map(Some),
        None => Some(None),
    };
    let (from, to) = (side("from", &section.from)?, side("to", &section.to)?);
    let error = match (&from, &to) {
        (None, None) => {
            ValueError::new("the routing rule would match every packet, which is not allowed")
                .with_hint("set from, to or both in the routing rule")
        }
        (Some(from), Some(to)) if from.addr().is_ipv4() != to.addr().is_ipv4() => {
            ValueError::new("the routing rule's from and to have different address families")
                .with_hint("use IPv4 for both from and to in the routing rule, or IPv6 for both")
        }
        _ => {
            return Some(RoutingRule {
                from,
                to,
                table: section.table,
                priority: section.priority,
            });
        }
    };
    report.reject_value(at, error);
    None
}

/// Checks that `text` is a DNS name, and not an IP address or a wildcard.
fn validate_dns_name(text: &str, at: &DocumentPath, report: &mut ProblemReport<'_>) {
    let address = text.parse::<IpAddr>().is_ok();
    if address || text.starts_with("*.") || text.parse::<SubjectAltName>().is_err() {
        let error = ValueError::new("is not a valid DNS name");
        report.reject_value(at, error.with_hint("use a DNS name such as example.com"));
    }
}

fn validate_host_entry(
    host: &HostSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<(IpAddr, Vec<String>)> {
    if host.names.is_empty() {
        let error = ValueError::new("the hosts entry has no names")
            .with_hint("list at least one host name");
        report.reject_value(&at.key("names"), error);
    }
    for (index, text) in host.names.iter().enumerate() {
        validate_dns_name(text, &at.key("names").index(index), report);
    }
    let ip = validate_ip(&host.ip, &at.key("ip"), report)?;
    Some((ip, host.names.clone()))
}

fn validate_route(
    section: &RouteSection,
    dhcp: bool,
    addresses: &[IpNet],
    on_link_subnets: &[IpNet],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<Route> {
    let to = match (section.to.as_str(), &section.via) {
        ("default", Some(via)) if via.contains(':') => Some(Ipv6Net::default().into()),
        ("default", _) => Some(Ipv4Net::default().into()),
        (to, _) => validate_cidr(to, &at.key("to"), report),
    };
    let via = match &section.via {
        Some(via) => Some(validate_ip(via, &at.key("via"), report)?),
        None => None,
    };
    let to = to?;
    if let Some(table) = section.table {
        links::reject_reserved_routing_table(table, at, report);
    }
    let route = Route {
        to,
        via,
        metric: section.metric,
        on_link: section.on_link,
        table: section.table,
    };
    let Some(gateway) = via else {
        if to.prefix_len() == 0 && report.is_subtree_valid(at) {
            let error = ValueError::new("a default route needs a gateway");
            report.reject_value(
                at,
                error.with_hint("add via: with the gateway's address to the default route"),
            );
        }
        return Some(route);
    };
    let link_local = matches!(gateway, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let reachable = on_link_subnets
        .iter()
        .any(|network| network.contains(&gateway));
    let is_own_address = addresses.iter().any(|address| address.addr() == gateway);
    let error = if gateway.is_ipv4() != to.addr().is_ipv4() {
        ValueError::new("the route's gateway has a different address family than its destination")
            .with_hint(
                "use IPv4 for both the route's gateway and its destination, or IPv6 for both",
            )
    } else if is_own_address {
        ValueError::new("the gateway is the machine's own address")
            .with_hint("use the router's address")
    } else if !dhcp && !reachable && !link_local && !section.on_link && report.is_subtree_valid(at)
    {
        ValueError::new(format!(
            "the gateway {gateway} is not in any subnet of this interface"
        ))
        .with_hint(
            "use a gateway in one of the interface's subnets, or set onLink: true if it is \
             directly on the link",
        )
    } else {
        return Some(route);
    };
    report.reject_value(&at.key("via"), error);
    None
}

/// Parses interface addresses with a prefix length, such as `10.0.2.15/24`.
fn parse_interface_addresses(
    texts: &[String],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<IpNet> {
    const HINT: &str = "write the address with its prefix length, for example 10.0.2.15/24";
    let parse_one = |text: &str| -> Result<IpNet, ValueError> {
        let net: IpNet = match text.parse() {
            Ok(net) => net,
            Err(_) if text.parse::<IpAddr>().is_ok() => {
                return Err(
                    ValueError::new("the interface address has no prefix length").with_hint(HINT),
                );
            }
            Err(_) => {
                return Err(
                    ValueError::new("is not a valid IP address with a prefix length")
                        .with_hint(HINT),
                );
            }
        };
        let ip = net.addr();
        if is_unusable_address(ip) || ip.is_loopback() || net.prefix_len() == 0 {
            return Err(ValueError::new(
                "the address cannot be assigned to an interface: it is a loopback, multicast or \
                 other special address, or its prefix length is 0",
            )
            .with_hint(HINT));
        }
        // Point-to-point links of /31 and /32 (IPv6 /127, /128) have no network address.
        let host_bits = net.max_prefix_len() - net.prefix_len();
        let broadcast = net.broadcast() == ip && ip.is_ipv4();
        if host_bits > 1 && ip.is_ipv4() && (net.network() == ip || broadcast) {
            return Err(ValueError::new(
                "is the subnet's network or broadcast address, not a host address",
            )
            .with_hint(HINT));
        }
        Ok(net)
    };
    let mut nets = Vec::with_capacity(texts.len());
    for (index, text) in texts.iter().enumerate() {
        match parse_one(text) {
            Ok(net) => nets.push(net),
            // Mark the path invalid, so that cross-field rules do not run on an incomplete list.
            Err(error) => report.reject_subtree(&at.index(index), error),
        }
    }
    nets
}

/// Parses a list of CIDR ranges such as `10.0.2.0/24`. Invalid entries are reported and omitted.
pub(super) fn validate_cidrs(
    texts: &[String],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<IpNet> {
    let each = texts.iter().enumerate();
    each.filter_map(|(index, text)| validate_cidr(text, &at.index(index), report))
        .collect()
}

/// Parses one CIDR range, and reports an error if it is invalid.
pub(super) fn validate_cidr(
    text: &str,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<IpNet> {
    match parse_cidr(text) {
        Ok(range) => Some(range),
        Err(error) => {
            report.reject_subtree(at, error);
            None
        }
    }
}

/// Parses a CIDR range. All host bits must be zero, because anything else is probably a typo.
pub(super) fn parse_cidr(text: &str) -> Result<IpNet, ValueError> {
    const HINT: &str = "use a CIDR range such as 10.0.2.0/24 or fd00::/64";
    // The CIDR parser accepts leading zeros, which are ambiguous: 010 is 10 here, but 8 in other
    // tools.
    let strict = text
        .split_once('/')
        .is_none_or(|(ip, _)| ip.parse::<IpAddr>().is_ok());
    let net: IpNet = match text.parse() {
        Ok(net) if strict => net,
        Ok(_) => return Err(ValueError::new("is not a valid CIDR range").with_hint(HINT)),
        Err(_) if text.parse::<IpAddr>().is_ok() => {
            return Err(ValueError::new("the CIDR range has no prefix length").with_hint(HINT));
        }
        Err(_) => return Err(ValueError::new("is not a valid CIDR range").with_hint(HINT)),
    };
    if net.trunc() != net {
        let error = ValueError::new(format!("the CIDR range {net} has host bits set"));
        return Err(error.with_hint(format!("write the CIDR range as {}", net.trunc())));
    }
    Ok(net)
}

fn validate_ips(
    texts: &[String],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<IpAddr> {
    let each = texts.iter().enumerate();
    each.filter_map(|(index, text)| validate_ip(text, &at.index(index), report))
        .collect()
}

/// Whether no host can have this address: it is broadcast, unspecified, multicast or IPv4-mapped.
fn is_unusable_address(ip: IpAddr) -> bool {
    let other = match ip {
        IpAddr::V4(ip) => ip.is_broadcast(),
        IpAddr::V6(ip) => ip.to_ipv4_mapped().is_some(),
    };
    other || ip.is_unspecified() || ip.is_multicast()
}

fn validate_ip(text: &str, at: &DocumentPath, report: &mut ProblemReport<'_>) -> Option<IpAddr> {
    match text.parse::<IpAddr>() {
        Ok(ip) if !is_unusable_address(ip) => Some(ip),
        Ok(_) => {
            report.reject_subtree(
                at,
                ValueError::new(
                    "must not be a broadcast, unspecified, multicast or IPv4-mapped address",
                )
                .with_hint("use a host's unicast address"),
            );
            None
        }
        Err(_) => {
            let hint = "write the address without a port or prefix length, for example 10.0.2.3";
            report.reject_subtree(at, ValueError::new("is not an IP address").with_hint(hint));
            None
        }
    }
}
