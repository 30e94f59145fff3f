//! Reads the `network-config` of a NoCloud seed: version 1 of cloud-init's format, as Proxmox writes it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::problem::{ConfigValidationError, ConfigValidationErrors};
use crate::types::{Interface, InterfaceSelector, NetworkSettings, Route, check_dns_subdomain};
use crate::yaml::{self, YamlNode, YamlValue};

const USE_CONFIG: &str = "set the network in machine.network of the MachineConfig instead";

/// Whether the input looks like a cloud-init `network-config` of version 1.
#[must_use]
pub fn is_cloud_init_network_config(bytes: &[u8]) -> bool {
    parse(bytes).is_ok_and(|root| version(&root) == Some("1") && root.get("config").is_some())
}

/// Parses a cloud-init `network-config`: physical NICs with static or DHCP addresses, their routes,
/// and DNS servers.
///
/// # Errors
///
/// Returns the first value that is invalid or unsupported. A network is never applied partially.
pub fn parse_cloud_init_network_config(
    bytes: &[u8],
) -> Result<NetworkSettings, ConfigValidationErrors> {
    parse_network(&parse(bytes)?).map_err(|problem| ConfigValidationErrors::new(vec![problem], 0))
}

fn parse(bytes: &[u8]) -> Result<YamlNode, ConfigValidationErrors> {
    let mut problems = Vec::new();
    let documents =
        yaml::parse_expanding_aliases(crate::read::checked_utf8_text(bytes)?, &mut problems);
    if !problems.is_empty() {
        return Err(ConfigValidationErrors::new(problems, 0));
    }
    let root = documents.first().ok_or_else(|| {
        ConfigValidationErrors::for_whole_input(
            "the cloud-init network-config file is empty",
            USE_CONFIG,
        )
    })?;
    Ok(root.get("network").unwrap_or(root).clone())
}

fn version(root: &YamlNode) -> Option<&str> {
    root.get("version")?.text()
}

fn parse_network(root: &YamlNode) -> Result<NetworkSettings, ConfigValidationError> {
    if version(root) != Some("1") {
        let at = root.get("version").unwrap_or(root);
        return Err(problem(
            at,
            "only version 1 of cloud-init's network-config is supported",
            USE_CONFIG,
        ));
    }
    let mut network = NetworkSettings::default();
    for entry in list(Some(required(root, "config")?)) {
        let kind = required(entry, "type")?;
        match kind.text() {
            Some("physical") => add_physical_nic(entry, &mut network)?,
            Some("nameserver") => {
                add_dns_settings(entry.get("address"), entry.get("search"), &mut network)?
            }
            _ => {
                return Err(problem(
                    kind,
                    "only network-config entries of type physical and nameserver are supported",
                    USE_CONFIG,
                ));
            }
        }
    }
    Ok(network)
}

fn add_physical_nic(
    entry: &YamlNode,
    network: &mut NetworkSettings,
) -> Result<(), ConfigValidationError> {
    let mut interface = Interface {
        selector: selector(entry)?,
        virtual_link: None,
        dhcp: false,
        dhcp_ipv4: true,
        dhcp_ipv6: true,
        dhcp_metric: None,
        addresses: Vec::new(),
        routes: Vec::new(),
        rules: Vec::new(),
        mtu: optional(entry, "mtu").map(mtu).transpose()?,
    };
    let (mut ipv4, mut ipv6) = (false, false);
    for subnet in list(entry.get("subnets")) {
        let kind = required(subnet, "type")?;
        match kind.text().unwrap_or_default() {
            "static" | "static6" => interface.addresses.push(parse_cidr(subnet, "address")?),
            "dhcp" | "dhcp4" => ipv4 = true,
            "dhcp6" | "ipv6_slaac" | "ipv6_dhcpv6-stateful" | "ipv6_dhcpv6-stateless" => {
                ipv6 = true
            }
            "manual" => {}
            _ => {
                return Err(problem(
                    kind,
                    "unknown subnet type in network-config",
                    "use one of the subnet types static, static6, dhcp4, dhcp6 or ipv6_slaac",
                ));
            }
        }
        add_routes(subnet, &mut interface)?;
        add_dns_settings(
            subnet.get("dns_nameservers"),
            subnet.get("dns_search"),
            network,
        )?;
    }
    // Without DHCP, `dhcp_ipv4` and `dhcp_ipv6` keep the same defaults as in a machine config.
    if ipv4 || ipv6 {
        (interface.dhcp, interface.dhcp_ipv4, interface.dhcp_ipv6) = (true, ipv4, ipv6);
    }
    network.interfaces.push(interface);
    Ok(())
}

/// Selects the NIC by MAC address if the entry has one. cloud-init renames a NIC to `name`, but the
/// agent does not.
fn selector(entry: &YamlNode) -> Result<InterfaceSelector, ConfigValidationError> {
    if let Some(node) = optional(entry, "mac_address") {
        let mac = node.text().unwrap_or_default().to_ascii_lowercase();
        let is_byte =
            |part: &str| part.len() == 2 && part.bytes().all(|digit| digit.is_ascii_hexdigit());
        if mac.len() != 17 || !mac.split(':').all(is_byte) {
            return Err(problem(
                node,
                "invalid MAC address",
                "write a MAC address such as 52:54:00:12:34:56",
            ));
        }
        return Ok(InterfaceSelector::HardwareAddress(mac));
    }
    let node = required(entry, "name")?;
    let name = node.text().unwrap_or_default();
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !(1..=15).contains(&name.len()) || !name.bytes().all(allowed) {
        return Err(problem(
            node,
            "invalid interface name in network-config",
            "select the NIC with mac_address",
        ));
    }
    Ok(InterfaceSelector::Name(name.to_owned()))
}

fn mtu(node: &YamlNode) -> Result<u32, ConfigValidationError> {
    let mtu = node.text().and_then(|text| text.parse().ok());
    mtu.filter(|mtu| (576..=65535).contains(mtu))
        .ok_or_else(|| problem(node, "invalid MTU", "use an MTU between 576 and 65535"))
}

fn add_routes(subnet: &YamlNode, interface: &mut Interface) -> Result<(), ConfigValidationError> {
    let mut add = |to: Option<IpNet>, entry: &YamlNode| -> Result<(), ConfigValidationError> {
        let via = optional(entry, "gateway").map(address).transpose()?;
        let default = via.map(|via| match via {
            IpAddr::V4(_) => IpNet::new_assert(Ipv4Addr::UNSPECIFIED.into(), 0),
            IpAddr::V6(_) => IpNet::new_assert(Ipv6Addr::UNSPECIFIED.into(), 0),
        });
        let Some(to) = to.or(default) else {
            return Ok(());
        };
        let in_own_subnet = |via: IpAddr| interface.addresses.iter().any(|own| own.contains(&via));
        interface.routes.push(Route {
            to: to.trunc(),
            via,
            metric: entry
                .get("metric")
                .and_then(YamlNode::text)
                .and_then(|text| text.parse().ok()),
            on_link: via.is_some_and(|via| !in_own_subnet(via)),
            table: None,
        });
        Ok(())
    };
    add(None, subnet)?;
    for route in list(subnet.get("routes")) {
        let key = if route.get("destination").is_some() {
            "destination"
        } else {
            "network"
        };
        add(Some(parse_cidr(route, key)?), route)?;
    }
    Ok(())
}

fn add_dns_settings(
    servers: Option<&YamlNode>,
    domains: Option<&YamlNode>,
    network: &mut NetworkSettings,
) -> Result<(), ConfigValidationError> {
    for server in list(servers) {
        let server = address(server)?;
        if !network.nameservers.contains(&server) {
            network.nameservers.push(server);
        }
    }
    for node in list(domains) {
        let domain = node
            .text()
            .unwrap_or_default()
            .trim_end_matches('.')
            .to_ascii_lowercase();
        // A host without a search domain has "." in its resolv.conf, and Proxmox copies that.
        if domain.is_empty() || network.search_domains.contains(&domain) {
            continue;
        }
        check_dns_subdomain(&domain).map_err(|_| {
            problem(
                node,
                "invalid search domain",
                "write a DNS search domain such as example.com",
            )
        })?;
        network.search_domains.push(domain);
    }
    Ok(())
}

/// Parses `key` in CIDR notation, or as an address with a separate `netmask` or `prefix` field.
fn parse_cidr(entry: &YamlNode, key: &str) -> Result<IpNet, ConfigValidationError> {
    let node = required(entry, key)?;
    if let Some(range) = node.text().and_then(|text| text.parse().ok()) {
        return Ok(range);
    }
    let ip = address(node)?;
    let mask = optional(entry, "prefix").map_or_else(|| required(entry, "netmask"), Ok)?;
    let text = mask.text().unwrap_or_default();
    let length = text.parse::<u8>().ok();
    let length = length.or_else(|| ipnet::ip_mask_to_prefix(text.parse().ok()?).ok());
    length
        .and_then(|length| IpNet::new(ip, length).ok())
        .ok_or_else(|| {
            problem(
                mask,
                "invalid netmask",
                "write a netmask such as 255.255.255.0, or a prefix length such as 24",
            )
        })
}

fn address(node: &YamlNode) -> Result<IpAddr, ConfigValidationError> {
    let address = node.text().and_then(|text| text.parse().ok());
    address.ok_or_else(|| {
        problem(
            node,
            "invalid IP address",
            "write an IP address such as 192.0.2.11",
        )
    })
}

/// Returns the node's list entries. Like cloud-init, accepts a single value in place of a list.
fn list(node: Option<&YamlNode>) -> &[YamlNode] {
    match node {
        Some(YamlNode {
            body: YamlValue::List(entries),
            ..
        }) => entries,
        Some(node) if !node.is_null() => std::slice::from_ref(node),
        _ => &[],
    }
}

fn optional<'a>(entry: &'a YamlNode, key: &str) -> Option<&'a YamlNode> {
    entry.get(key).filter(|node| !node.is_null())
}

fn required<'a>(entry: &'a YamlNode, key: &str) -> Result<&'a YamlNode, ConfigValidationError> {
    optional(entry, key).ok_or_else(|| {
        problem(
            entry,
            &format!("the required key {key} is missing from network-config"),
            "add the missing key to this network-config entry",
        )
    })
}

fn problem(at: &YamlNode, message: &str, hint: &str) -> ConfigValidationError {
    ConfigValidationError {
        line: at.place.line,
        column: at.place.column,
        path: String::new(),
        message: message.to_owned(),
        hint: Some(hint.to_owned()),
        conflicts_with_pod_subnet: false,
    }
}

#[cfg(test)]
mod tests;
