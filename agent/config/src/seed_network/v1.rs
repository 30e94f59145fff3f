//! Reads version 1 of `network-config`, which Proxmox and `machinectl gen seed` write.

use ipnet::IpNet;

use super::USE_CONFIG;
use super::reader::{Reader, has_subnet_of, new_nic, new_route, set_dhcp};
use super::values::{
    Parsed, boolean, default_destination, list, mac_selector, mtu, name_selector, number, optional,
    optional_address, problem, required, text,
};
use crate::types::{Interface, InterfaceSelector, Route};
use crate::yaml::YamlNode;

const NIC_KEYS: &str = "type name mac_address mtu subnets accept-ra id keep_configuration";
const SUBNET_KEYS: &str = "type address netmask prefix gateway metric mtu routes dns_nameservers \
    dns_search control broadcast network ipv4 ipv6";
const ROUTE_KEYS: &str = "type destination network netmask prefix gateway metric id";

pub(super) fn read(root: &YamlNode, reader: &mut Reader) -> Parsed<()> {
    reader.check_keys(root, "version config", "")?;
    let mut routes = Vec::new();
    for entry in list(root, "config") {
        let kind = required(entry, "type")?;
        match text(kind) {
            "physical" => add_physical_nic(entry, reader)?,
            "nameserver" => {
                reader.check_keys(entry, "type address search interface id", "")?;
                reader.add_dns(entry, "address", "search")?;
            }
            "route" => routes.push(entry),
            "loopback" => reader.warn_unsupported(kind.place, "the type loopback"),
            _ => {
                return Err(problem(
                    kind.place,
                    "only network-config entries of type physical, nameserver and route are supported",
                    USE_CONFIG,
                ));
            }
        }
    }
    routes
        .into_iter()
        .try_for_each(|entry| add_top_level_route(entry, reader))
}

fn add_physical_nic(entry: &YamlNode, reader: &mut Reader) -> Parsed<()> {
    reader.check_keys(entry, NIC_KEYS, "wakeonlan")?;
    let mut nic = new_nic(selector(entry)?);
    nic.mtu = optional(entry, "mtu").map(mtu).transpose()?;
    let mut ipv4 = false;
    let accept_ra = if reader.is_legacy {
        None
    } else {
        reader.lenient(entry, "accept-ra", boolean)
    };
    let mut ipv6 = accept_ra == Some(true);
    for subnet in list(entry, "subnets") {
        reader.check_keys(subnet, SUBNET_KEYS, "")?;
        let kind = required(subnet, "type")?;
        let is_static = matches!(text(kind), "static" | "static6");
        match text(kind) {
            _ if is_static => nic.addresses.push(range(subnet, "address", reader)?),
            "dhcp" | "dhcp4" => ipv4 = true,
            "dhcp6" | "ipv6_slaac" | "ipv6_dhcpv6-stateful" | "ipv6_dhcpv6-stateless" => {
                ipv6 = true
            }
            "manual" => {}
            _ => {
                return Err(problem(
                    kind.place,
                    "unknown subnet type in network-config",
                    "use one of the subnet types static, static6, dhcp4, dhcp6 or ipv6_slaac",
                ));
            }
        }
        if !is_static && let Some(node) = optional(subnet, "address") {
            let message = "this address is ignored, because the subnet is not static";
            reader.warn(node.place, message, "set type: static");
        }
        add_subnet_options(subnet, is_static, &mut nic, reader)?;
    }
    set_dhcp(&mut nic, ipv4, ipv6);
    if accept_ra == Some(false) {
        if ipv6 {
            reader.warn_unsupported(entry.place, "accept-ra: false beside DHCPv6 or SLAAC");
        } else {
            nic.dhcp_ipv6 = false;
        }
    }
    reader.add_nic(nic, entry.place);
    Ok(())
}

/// Selects the NIC by MAC address if the entry has one. cloud-init renames a NIC to `name`, but the
/// agent does not.
fn selector(entry: &YamlNode) -> Parsed<InterfaceSelector> {
    if let Some(node) = optional(entry, "mac_address") {
        return mac_selector(node);
    }
    let node = required(entry, "name")?;
    name_selector(text(node), node.place)
}

/// Adds a subnet's metric, MTU, routes and DNS settings.
fn add_subnet_options(
    subnet: &YamlNode,
    is_static: bool,
    nic: &mut Interface,
    reader: &mut Reader,
) -> Parsed<()> {
    let metric = reader.lenient(subnet, "metric", number);
    let mut inherited_metric = None;
    if !reader.is_legacy {
        nic.mtu = reader.lenient(subnet, "mtu", mtu).or(nic.mtu);
        if is_static {
            inherited_metric = metric;
        } else {
            nic.dhcp_metric = nic.dhcp_metric.or(metric);
        }
    }
    let via = optional_address(subnet, "gateway")?;
    if via.is_some() {
        let route = new_route(default_destination(via), via, metric);
        reader.add_route(nic, route, subnet.place);
    }
    for entry in list(subnet, "routes") {
        let mut route = parse_route(entry, reader)?;
        route.metric = route.metric.or(inherited_metric);
        reader.add_route(nic, route, entry.place);
    }
    reader.add_dns(subnet, "dns_nameservers", "dns_search")
}

/// Adds a route that names no NIC to the NIC in the gateway's subnet, or else to the only NIC that
/// may reach the gateway.
fn add_top_level_route(entry: &YamlNode, reader: &mut Reader) -> Parsed<()> {
    let route = parse_route(entry, reader)?;
    let mut nics = std::mem::take(&mut reader.seed.settings.interfaces);
    let in_subnet = nics
        .iter()
        .position(|nic| route.via.is_some_and(|via| has_subnet_of(nic, via)));
    let candidates: Vec<usize> = (0..nics.len())
        .filter(|index| nics.len() == 1 || nics[*index].dhcp)
        .collect();
    match (in_subnet, candidates.as_slice()) {
        (Some(index), _) | (None, &[index]) => {
            reader.add_route(&mut nics[index], route, entry.place)
        }
        _ => reader.mistake(
            entry.place,
            "cannot determine the NIC for this route",
            "move the route to the routes of a subnet",
        ),
    }
    reader.seed.settings.interfaces = nics;
    Ok(())
}

fn parse_route(entry: &YamlNode, reader: &mut Reader) -> Parsed<Route> {
    reader.check_keys(entry, ROUTE_KEYS, "")?;
    let via = optional_address(entry, "gateway")?;
    let key = if optional(entry, "destination").is_some() {
        "destination"
    } else {
        "network"
    };
    let to = match text(required(entry, key)?) {
        "default" => default_destination(via),
        _ => range(entry, key, reader)?,
    };
    Ok(new_route(to, via, reader.lenient(entry, "metric", number)))
}

/// Parses `key` in CIDR notation, or as an address with a separate `netmask` or `prefix` field.
fn range(entry: &YamlNode, key: &str, reader: &mut Reader) -> Parsed<IpNet> {
    let node = required(entry, key)?;
    let mask = optional(entry, "prefix").or_else(|| optional(entry, "netmask"));
    reader.address_with_prefix(text(node), node.place, mask)
}
