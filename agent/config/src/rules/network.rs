//! Validates the `machine.network` section: interfaces, addresses and routes.

use std::collections::HashSet;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::{firewall, links};
use crate::document::{
    HostSection, InterfaceSection, NetworkSection, RouteSection, RoutingRuleSection,
};
use crate::path::Path;
use crate::pattern::matches;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{Interface, InterfaceSelector, Network, Route, RoutingRule, San};

pub(super) fn judge(section: NetworkSection, at: &Path, report: &mut Report<'_>) -> Network {
    let mut interfaces = Vec::new();
    let mut places = Vec::new();
    let mut selectors = HashSet::new();
    let mut taken = HashSet::new();
    for (index, section) in section.interfaces.into_iter().enumerate() {
        let at = at.key("interfaces").index(index);
        let interface = interface(section, &at, report);
        let Some(interface) = interface else { continue };
        if !selectors.insert(interface.selector.clone()) {
            let fault = Fault::new("an earlier entry selects the same interface");
            report.value(&at, fault.hint("put all settings of an interface in one entry"));
        }
        let earlier = interfaces.iter().map(|i: &Interface| &i.selector);
        if let Some(pattern) = earlier
            .into_iter()
            .find_map(|e| covers(e, &interface.selector))
        {
            let fault = Fault::new(format!("is never used, because the earlier pattern {pattern} already matches this interface"));
            report.value(&at, fault.hint(format!("move this entry above {pattern}")));
        }
        for (index, address) in interface.addresses.iter().enumerate() {
            if !taken.insert(address.addr()) {
                let at = at.key("addresses").index(index);
                report.value(&at, Fault::new("the address is assigned twice").hint("remove the duplicate"));
            }
        }
        interfaces.push(interface);
        places.push(at);
    }
    links::together(&interfaces, &places, report);
    for (index, server) in section.time_servers.iter().enumerate() {
        let named = !server.starts_with("*.") && server.parse::<San>().is_ok();
        let named = named && !server.parse().is_ok_and(nobodys);
        if !named {
            let fault = Fault::new("is not a valid DNS name or IP address");
            report.value(
                &at.key("timeServers").index(index),
                fault.hint("use an NTP server such as pool.example"),
            );
        }
    }
    for (index, domain) in section.search_domains.iter().enumerate() {
        name(domain, &at.key("searchDomains").index(index), report);
    }
    let hosts = section.hosts.iter().enumerate();
    let hosts = hosts.filter_map(|(index, host)| line(host, &at.key("hosts").index(index), report));
    let hosts = hosts.collect();
    let nameservers = addresses(&section.nameservers, &at.key("nameservers"), report);
    Network {
        interfaces,
        nameservers,
        search_domains: section.search_domains,
        hosts,
        time_servers: section.time_servers,
        firewall: firewall::judge(section.firewall, &at.key("firewall"), report),
    }
}

/// Returns the earlier name pattern if it also matches the later name. The first matching entry
/// wins, so the later entry would be unused.
pub(super) fn covers<'a>(
    earlier: &'a InterfaceSelector,
    later: &InterfaceSelector,
) -> Option<&'a str> {
    let (InterfaceSelector::Name(pattern), InterfaceSelector::Name(name)) = (earlier, later) else {
        return None;
    };
    (pattern != name && matches(pattern.as_bytes(), name.as_bytes())).then_some(pattern)
}

fn interface(section: InterfaceSection, at: &Path, report: &mut Report<'_>) -> Option<Interface> {
    let addresses = host_addresses(&section.addresses, &at.key("addresses"), report);
    let chosen = [&section.name, &section.hardware_address, &section.driver];
    let selector = links::selector(chosen, at, report);
    let made = links::made(&section, at, report);
    let options = &section.dhcp_options;
    if !section.dhcp && (!options.ipv6 || options.route_metric.is_some()) {
        let fault = Fault::new("has no effect unless dhcp is on");
        report.value(
            &at.key("dhcpOptions"),
            fault.hint("add dhcp: true, or remove dhcpOptions"),
        );
    }
    if let Some(mtu) = section.mtu {
        // DHCP also configures IPv6, unless `dhcpOptions.ipv6` is off.
        let asks = section.dhcp && section.dhcp_options.ipv6;
        let ipv6 = asks || addresses.iter().any(|address| address.addr().is_ipv6());
        let least = if ipv6 { 1280 } else { 576 };
        if !(least..=65535).contains(&mtu) {
            let why = if ipv6 { " for IPv6" } else { "" };
            let fault = Fault::new(format!("{mtu} is not a valid MTU{why}"));
            report.value(
                &at.key("mtu"),
                fault.hint(format!("use an MTU from {least} to 65535, usually 1500")),
            );
        }
    }
    // Rented servers often have a single address and a gateway outside its subnet, which an on-link
    // route makes reachable.
    let on_link = section.routes.iter().filter(|route| route.via.is_none());
    let on_link = on_link.filter_map(|route| parse_range(&route.to).ok());
    let on_link = on_link.filter(|range| range.prefix_len() > 0);
    let near: Vec<IpNet> = addresses.iter().copied().chain(on_link).collect();
    let routes = section
        .routes
        .iter()
        .enumerate()
        .filter_map(|(index, route)| {
            let at = at.key("routes").index(index);
            judge_route(route, section.dhcp, &addresses, &near, &at, report)
        });
    let routes = routes.collect();
    let rules = section.routing_rules.iter().enumerate();
    let rules = rules.filter_map(|(index, rule)| {
        routing_rule(rule, &at.key("routingRules").index(index), report)
    });
    let rules = rules.collect();
    Some(Interface {
        selector: selector?,
        made,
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

fn routing_rule(
    section: &RoutingRuleSection,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<RoutingRule> {
    links::table(section.table, at, report);
    // An invalid range is reported when it is parsed.
    let mut side = |key: &str, text: &Option<String>| match text {
        Some(text) => range(text, &at.key(key), report).map(Some),
        None => Some(None),
    };
    let (from, to) = (side("from", &section.from)?, side("to", &section.to)?);
    let fault = match (&from, &to) {
        (None, None) => Fault::new("the routing rule would match every packet").hint("set from, to or both"),
        (Some(from), Some(to)) if from.addr().is_ipv4() != to.addr().is_ipv4() => {
            Fault::new("from and to have different address families").hint("use IPv4 for both, or IPv6 for both")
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
    report.value(at, fault);
    None
}

/// Checks that `text` is a DNS name, and not an IP address or a wildcard.
fn name(text: &str, at: &Path, report: &mut Report<'_>) {
    let address = text.parse::<IpAddr>().is_ok();
    if address || text.starts_with("*.") || text.parse::<San>().is_err() {
        let fault = Fault::new("is not a valid DNS name");
        report.value(at, fault.hint("use a name such as example.com"));
    }
}

fn line(host: &HostSection, at: &Path, report: &mut Report<'_>) -> Option<(IpAddr, Vec<String>)> {
    if host.names.is_empty() {
        let fault = Fault::new("the hosts entry has no names").hint("list at least one host name");
        report.value(&at.key("names"), fault);
    }
    for (index, text) in host.names.iter().enumerate() {
        name(text, &at.key("names").index(index), report);
    }
    let ip = address(&host.ip, &at.key("ip"), report)?;
    Some((ip, host.names.clone()))
}

fn judge_route(
    section: &RouteSection,
    dhcp: bool,
    addresses: &[IpNet],
    near: &[IpNet],
    at: &Path,
    report: &mut Report<'_>,
) -> Option<Route> {
    let to = match (section.to.as_str(), &section.via) {
        ("default", Some(via)) if via.contains(':') => Some(Ipv6Net::default().into()),
        ("default", _) => Some(Ipv4Net::default().into()),
        (to, _) => range(to, &at.key("to"), report),
    };
    let via = match &section.via {
        Some(via) => Some(address(via, &at.key("via"), report)?),
        None => None,
    };
    let to = to?;
    if let Some(table) = section.table {
        links::table(table, at, report);
    }
    let route = Route {
        to,
        via,
        metric: section.metric,
        on_link: section.on_link,
        table: section.table,
    };
    let Some(gateway) = via else {
        if to.prefix_len() == 0 && report.whole(at) {
            let fault = Fault::new("a default route needs a gateway");
            report.value(at, fault.hint("add via: with the gateway's address"));
        }
        return Some(route);
    };
    let link_local = matches!(gateway, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let reachable = near.iter().any(|network| network.contains(&gateway));
    let own = addresses.iter().any(|address| address.addr() == gateway);
    let fault = if gateway.is_ipv4() != to.addr().is_ipv4() {
        Fault::new("the gateway has a different address family than the destination").hint("use IPv4 for both, or IPv6 for both")
    } else if own {
        Fault::new("the gateway is the machine's own address").hint("use the router's address")
    } else if !dhcp && !reachable && !link_local && !section.on_link && report.whole(at) {
        Fault::new(format!(
            "the gateway {gateway} is not in any subnet of this interface"
        ))
        .hint("use a gateway in one of the interface's subnets, or set onLink: true if it is directly on the link")
    } else {
        return Some(route);
    };
    report.value(&at.key("via"), fault);
    None
}

/// Parses interface addresses with a prefix length, such as `10.0.2.15/24`.
fn host_addresses(texts: &[String], at: &Path, report: &mut Report<'_>) -> Vec<IpNet> {
    const SHAPE: &str = "write the address with its prefix length, for example 10.0.2.15/24";
    let judge = |text: &str| -> Result<IpNet, Fault> {
        let net: IpNet = match text.parse() {
            Ok(net) => net,
            Err(_) if text.parse::<IpAddr>().is_ok() => {
                return Err(Fault::new("the address has no prefix length").hint(SHAPE));
            }
            Err(_) => return Err(Fault::new("is not a valid IP address with a prefix length").hint(SHAPE)),
        };
        let ip = net.addr();
        if nobodys(ip) || ip.is_loopback() || net.prefix_len() == 0 {
            return Err(Fault::new("cannot be assigned to an interface").hint(SHAPE));
        }
        // Point-to-point links of /31 and /32 (IPv6 /127, /128) have no network address.
        let host_bits = net.max_prefix_len() - net.prefix_len();
        let broadcast = net.broadcast() == ip && ip.is_ipv4();
        if host_bits > 1 && ip.is_ipv4() && (net.network() == ip || broadcast) {
            return Err(Fault::new("is the subnet's network or broadcast address, not a host address").hint(SHAPE));
        }
        Ok(net)
    };
    let mut nets = Vec::with_capacity(texts.len());
    for (index, text) in texts.iter().enumerate() {
        match judge(text) {
            Ok(net) => nets.push(net),
            // Mark the path invalid, so that cross-field rules do not run on an incomplete list.
            Err(fault) => report.wrong(&at.index(index), fault),
        }
    }
    nets
}

/// Parses a list of CIDR ranges such as `10.0.2.0/24`. Invalid entries are reported and omitted.
pub(super) fn ranges(texts: &[String], at: &Path, report: &mut Report<'_>) -> Vec<IpNet> {
    let each = texts.iter().enumerate();
    each.filter_map(|(index, text)| range(text, &at.index(index), report))
        .collect()
}

/// Parses one CIDR range, and reports an error if it is invalid.
pub(super) fn range(text: &str, at: &Path, report: &mut Report<'_>) -> Option<IpNet> {
    match parse_range(text) {
        Ok(range) => Some(range),
        Err(fault) => {
            report.wrong(at, fault);
            None
        }
    }
}

/// Parses a CIDR range. All host bits must be zero, because anything else is probably a typo.
pub(super) fn parse_range(text: &str) -> Result<IpNet, Fault> {
    const SHAPE: &str = "use a CIDR range such as 10.0.2.0/24 or fd00::/64";
    // The CIDR parser accepts leading zeros, which are ambiguous: 010 is 10 here, but 8 in other
    // tools.
    let strict = text
        .split_once('/')
        .is_none_or(|(ip, _)| ip.parse::<IpAddr>().is_ok());
    let net: IpNet = match text.parse() {
        Ok(net) if strict => net,
        Ok(_) => return Err(Fault::new("is not a valid CIDR range").hint(SHAPE)),
        Err(_) if text.parse::<IpAddr>().is_ok() => {
            return Err(Fault::new("the range has no prefix length").hint(SHAPE));
        }
        Err(_) => return Err(Fault::new("is not a valid CIDR range").hint(SHAPE)),
    };
    if net.trunc() != net {
        let fault = Fault::new(format!("the range {net} has host bits set"));
        return Err(fault.hint(format!("write the range as {}", net.trunc())));
    }
    Ok(net)
}

fn addresses(texts: &[String], at: &Path, report: &mut Report<'_>) -> Vec<IpAddr> {
    let each = texts.iter().enumerate();
    each.filter_map(|(index, text)| address(text, &at.index(index), report))
        .collect()
}

/// Whether no host can have this address: it is broadcast, unspecified, multicast or IPv4-mapped.
fn nobodys(ip: IpAddr) -> bool {
    let other = match ip {
        IpAddr::V4(ip) => ip.is_broadcast(),
        IpAddr::V6(ip) => ip.to_ipv4_mapped().is_some(),
    };
    other || ip.is_unspecified() || ip.is_multicast()
}

fn address(text: &str, at: &Path, report: &mut Report<'_>) -> Option<IpAddr> {
    match text.parse::<IpAddr>() {
        Ok(ip) if !nobodys(ip) => Some(ip),
        Ok(_) => {
            report.wrong(
                at,
                Fault::new("must not be a broadcast, unspecified, multicast or IPv4-mapped address").hint("use a host's unicast address"),
            );
            None
        }
        Err(_) => {
            let hint = "write the address without a port or prefix length, for example 10.0.2.3";
            report.wrong(at, Fault::new("is not an IP address").hint(hint));
            None
        }
    }
}
