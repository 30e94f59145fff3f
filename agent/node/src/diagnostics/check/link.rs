//! Compares the links and routes with the config, and tests whether the gateways respond.

use std::collections::BTreeSet;
use std::net::IpAddr;

use machine_config::{Interface, InterfaceSelector};
use machined_proto::v1::{HostCheck, HostLink, HostRoute};

use super::Subject;
use crate::diagnostics::network::{Links, read_links, read_routes};
use crate::network::{interfaces, reachability};

const CABLE_STEP: &str =
    "check the cable and the switch port; machinectl dmesg shows the driver's messages";

const NETWORKD_STEP: &str = "check machine.network.interfaces and the DHCP server, and see machinectl logs systemd-networkd";

/// Checks the links and gateways. `configured` is empty if the machine uses DHCP on every NIC.
pub async fn check_links_and_gateways(configured: &[Interface]) -> Vec<HostCheck> {
    let checks = async {
        let links = read_links().await?;
        let routes = read_routes(&links).await?;
        let mut checks = check_links(configured, &links);
        checks.extend(check_routes(configured, &routes));
        checks.extend(check_gateways(configured, &routes, &links).await?);
        anyhow::Ok(checks)
    };
    checks.await.unwrap_or_else(|error| {
        vec![Subject::new("link", "").failed(
            format!("cannot read the links and routes: {error:#}"),
            "see machinectl dmesg",
        )]
    })
}

fn check_links(configured: &[Interface], links: &Links) -> Vec<HostCheck> {
    let mut checks = Vec::new();
    let with_address: BTreeSet<_> = interfaces::host_interface_addresses()
        .map(|(name, _)| name)
        .collect();
    for interface in configured {
        if let Some(selector) = exact_selector(interface)
            && !links.values().any(|link| is_selected(interface, link))
        {
            checks.push(Subject::new("link", selector).warning(
                "the config selects this interface, but no link has this name or MAC address",
                "compare machine.network.interfaces with machinectl host network",
            ));
        }
    }
    for link in links.values() {
        let config = configured
            .iter()
            .find(|interface| is_selected(interface, link));
        let is_bond_member = links
            .values()
            .any(|bond| bond.kind == "bond" && bond.name == link.master);
        let has_address = with_address.contains(&link.name);
        let needs_address =
            config.is_some_and(|config| config.dhcp || !config.addresses.is_empty());
        // If the machine has no address at all, every NIC is of interest.
        let is_candidate = with_address.is_empty() && link.kind.is_empty() && link.name != "lo";
        // An add-on may leave a bridge with an address but without a carrier.
        let is_in_use = has_address && (link.kind.is_empty() || link.state == "up");
        if !(is_in_use || needs_address || is_bond_member || is_candidate) {
            continue;
        }
        let subject = Subject::new("link", &link.name);
        let is_spare = !has_address
            && !with_address.is_empty()
            && config.is_some_and(|config| config.addresses.is_empty())
            && !is_bond_member;
        let other_mtu = config
            .and_then(|config| config.mtu)
            .filter(|mtu| *mtu != link.mtu);
        checks.push(match other_mtu {
            _ if link.state == "down" => subject.failed("the link is down", NETWORKD_STEP),
            _ if link.state != "up" && is_spare => {
                subject.warning("this unused link has no carrier", CABLE_STEP)
            }
            _ if link.state != "up" => subject.failed("the link has no carrier", CABLE_STEP),
            _ if !has_address && link.master.is_empty() => {
                subject.failed("the link is up, but has no address", NETWORKD_STEP)
            }
            Some(mtu) => subject.failed(
                format!(
                    "the config sets the MTU to {mtu}, but the link has {}",
                    link.mtu
                ),
                NETWORKD_STEP,
            ),
            None => subject.ok(format!("up, with MTU {}", link.mtu)),
        });
    }
    checks
}

/// Returns the name or MAC address by which the config selects exactly one link.
fn exact_selector(interface: &Interface) -> Option<&str> {
    match &interface.selector {
        InterfaceSelector::Name(name) if !name.contains(['*', '?']) => Some(name),
        InterfaceSelector::HardwareAddress(mac) => Some(mac),
        _ => None,
    }
}

/// A VLAN or bond shares the MAC address of a NIC, so only a NIC matches by MAC address.
fn is_selected(interface: &Interface, link: &HostLink) -> bool {
    exact_selector(interface).is_some_and(|selector| {
        selector == link.name || selector == link.mac && link.kind.is_empty()
    })
}

fn is_default_route(route: &HostRoute) -> bool {
    route.destination.ends_with("/0")
        && route.kind == "unicast"
        && !interfaces::is_pod_interface(&route.link)
}

/// Reports the configured routes that the kernel lacks, and a machine without a default route.
fn check_routes(configured: &[Interface], routes: &[HostRoute]) -> Vec<HostCheck> {
    let is_list_complete = routes.len() <= crate::diagnostics::MAX_LIST_ENTRIES;
    let wanted = configured.iter().flat_map(|interface| &interface.routes);
    let missing = wanted
        .filter(|wanted| is_list_complete || wanted.to.prefix_len() == 0)
        .filter_map(|wanted| {
            let (destination, gateway) = (wanted.to.trunc().to_string(), wanted.via?.to_string());
            if routes
                .iter()
                .any(|route| route.destination == destination && route.gateway == gateway)
            {
                return None;
            }
            let route = match wanted.to.prefix_len() {
                0 => "default route".to_owned(),
                _ => format!("route to {destination}"),
            };
            Some(Subject::new("gateway", gateway).failed(
                format!("the config has a {route} through this gateway, but the kernel does not"),
                NETWORKD_STEP,
            ))
        });
    let mut checks: Vec<_> = missing.collect();
    if checks.is_empty() && !routes.iter().any(is_default_route) {
        checks.push(Subject::new("gateway", "").warning(
            "the machine has no default route",
            "if the machine must reach other networks, add a route in machine.network.interfaces \
             or through DHCP",
        ));
    }
    checks
}

async fn check_gateways(
    configured: &[Interface],
    routes: &[HostRoute],
    links: &Links,
) -> anyhow::Result<Vec<HostCheck>> {
    let configured: Vec<_> = configured
        .iter()
        .flat_map(|interface| &interface.routes)
        .filter_map(|route| route.via)
        .collect();
    let gateways: BTreeSet<(IpAddr, u32)> = routes
        .iter()
        .filter_map(|route| {
            let ip = route
                .gateway
                .parse()
                .ok()
                .filter(|ip| is_default_route(route) || configured.contains(ip))?;
            let (index, link) = links.iter().find(|(_, link)| link.name == route.link)?;
            // A tunnel without an Ethernet address has no neighbors to resolve.
            (link.mac.split(':').count() == 6).then_some((ip, *index))
        })
        .collect();
    let addresses = gateways
        .iter()
        .map(|(ip, link)| reachability::probe_address(*ip, *link))
        .collect();
    let responding =
        reachability::responding_gateways(addresses, |gateway, responding| gateway == responding)
            .await?;
    let checks = gateways.iter().map(|(ip, link)| {
        let (subject, link) = (Subject::new("gateway", ip), &links[link].name);
        let protocol = if ip.is_ipv4() {
            "ARP"
        } else {
            "neighbor discovery"
        };
        if responding.contains(ip) {
            subject.ok(format!("responds to {protocol} on {link}"))
        } else {
            subject.failed(
                format!("the gateway does not respond to {protocol} on {link}"),
                "check the gateway's address in machine.network.interfaces or from DHCP, the VLAN \
                 of the switch port, and the router; if the NIC hangs under load, turn off its \
                 offloads in machine.network.ethernet",
            )
        }
    });
    Ok(checks.collect())
}
