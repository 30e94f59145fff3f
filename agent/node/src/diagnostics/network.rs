//! Reports the links, addresses, routes, DNS servers and listening ports.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use futures_util::TryStreamExt;
use futures_util::future::join_all;
use machine_config::MachineConfig;
use machined_proto::v1::{GetHostNetworkResponse, HostLink, HostListener, HostRoute};
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteVia};

use super::owners::PodNames;
use super::{MAX_LIST_ENTRIES, PROGRAM_TIMEOUT, nic, or_warn, pod_logs_dir, truncate_list};
use crate::host::programs;
use crate::network::interfaces;
use crate::network::routes::connect_netlink;

/// The kernel's routing table for the machine's own and broadcast addresses.
const LOCAL_TABLE: u8 = 255;

/// The maximum number of links whose offloads are read. Each takes a run of `ethtool`.
const MAX_LINKS_WITH_OFFLOADS: usize = 32;

/// The links by their kernel index.
pub(super) type Links = BTreeMap<u32, HostLink>;

pub async fn read_network(config: &MachineConfig) -> GetHostNetworkResponse {
    let mut warnings = Vec::new();
    let links = or_warn(read_links().await, "the links", &mut warnings);
    let mut routes = or_warn(read_routes(&links).await, "the routes", &mut warnings);
    let mut listeners = or_warn(
        read_listeners(config).await,
        "the listening ports",
        &mut warnings,
    );
    let mut links: Vec<_> = links.into_values().collect();
    truncate_list(&mut links, "links", &mut warnings);
    truncate_list(&mut routes, "routes", &mut warnings);
    truncate_list(&mut listeners, "listening ports", &mut warnings);
    let mut host_links: Vec<_> = links
        .iter_mut()
        .filter(|link| !link.pod_link && link.name != "lo")
        .collect();
    if host_links.len() > MAX_LINKS_WITH_OFFLOADS {
        host_links.sort_by_key(|link| link.state == "down");
        host_links.truncate(MAX_LINKS_WITH_OFFLOADS);
        warnings.push(format!(
            "offloads are shown for only {MAX_LINKS_WITH_OFFLOADS} links"
        ));
    }
    let settings = join_all(host_links.into_iter().map(nic::add_driver_settings)).await;
    or_warn::<()>(
        settings.into_iter().collect(),
        "the offloads of a link",
        &mut warnings,
    );
    let resolvers = interfaces::upstream_dns_servers()
        .iter()
        .map(ToString::to_string)
        .collect();
    GetHostNetworkResponse {
        links,
        routes,
        resolvers,
        listeners,
        warnings,
    }
}

pub(super) async fn read_links() -> anyhow::Result<Links> {
    let handle = connect_netlink()?;
    let (mut links, mut masters) = (Links::new(), Vec::new());
    let mut messages = handle.link().get().execute();
    while let Some(message) = messages.try_next().await? {
        let index = message.header.index;
        let (link, master) = parse_link(message);
        links.insert(index, link);
        masters.extend(master.map(|master| (index, master)));
    }
    for (index, master) in masters {
        let name = link_name(&links, master);
        links.entry(index).or_default().master = name;
    }
    let mut messages = handle.address().get().execute();
    while let Some(message) = messages.try_next().await? {
        let mut address = None;
        for attribute in message.attributes {
            match attribute {
                AddressAttribute::Local(ip) => address = Some(ip),
                // If both attributes are present, this one is the peer of a point-to-point link.
                AddressAttribute::Address(ip) => address = address.or(Some(ip)),
                _ => {}
            }
        }
        if let Some((link, ip)) = links.get_mut(&message.header.index).zip(address) {
            link.addresses
                .push(format!("{ip}/{}", message.header.prefix_len));
        }
    }
    Ok(links)
}

fn link_name(links: &Links, index: u32) -> String {
    links
        .get(&index)
        .map(|link| link.name.clone())
        .unwrap_or_default()
}

/// Returns the link, and the index of its bond or bridge.
fn parse_link(message: LinkMessage) -> (HostLink, Option<u32>) {
    let state = match message.header.flags {
        flags if !flags.contains(LinkFlags::Up) => "down",
        flags if !flags.contains(LinkFlags::LowerUp) => "no-carrier",
        _ => "up",
    };
    let mut link = HostLink {
        state: state.to_owned(),
        ..HostLink::default()
    };
    let (mut master, mut leads_to_other_namespace) = (None, false);
    for attribute in message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name = name,
            LinkAttribute::Mtu(mtu) => link.mtu = mtu,
            LinkAttribute::Controller(index) => master = Some(index),
            LinkAttribute::CarrierChanges(count) => link.carrier_changes = count,
            LinkAttribute::LinkNetNsId(_) => leads_to_other_namespace = true,
            LinkAttribute::Address(bytes) => {
                link.mac = bytes
                    .iter()
                    .map(|byte| format!("{byte:02x}"))
                    .collect::<Vec<_>>()
                    .join(":");
            }
            LinkAttribute::LinkInfo(infos) => {
                for info in infos {
                    if let LinkInfo::Kind(kind) = info {
                        link.kind = kind.to_string();
                    }
                }
            }
            LinkAttribute::Stats64(stats) => {
                (link.rx_bytes, link.tx_bytes) = (stats.rx_bytes, stats.tx_bytes);
                (link.rx_errors, link.tx_errors) = (stats.rx_errors, stats.tx_errors);
                link.rx_dropped = stats.rx_dropped.saturating_add(stats.rx_missed_errors);
                link.tx_dropped = stats.tx_dropped;
            }
            _ => {}
        }
    }
    link.pod_link = leads_to_other_namespace && interfaces::is_pod_interface(&link.name);
    (link, master)
}

/// Returns the routes of all tables but the local one, with the default routes first. Returns at
/// most one more of the other routes than a response can list.
pub(super) async fn read_routes(links: &Links) -> anyhow::Result<Vec<HostRoute>> {
    let handle = connect_netlink()?;
    let (mut defaults, mut others) = (Vec::new(), Vec::new());
    for (request, any_address) in [
        (RouteMessageBuilder::<Ipv4Addr>::new().build(), "0.0.0.0"),
        (RouteMessageBuilder::<Ipv6Addr>::new().build(), "::"),
    ] {
        let mut messages = handle.route().get(request).execute();
        while let Some(message) = messages.try_next().await? {
            if message.header.destination_prefix_length == 0 {
                defaults.extend(parse_route(&message, any_address, links));
            } else if message.header.table != LOCAL_TABLE && others.len() <= MAX_LIST_ENTRIES {
                others.extend(parse_route(&message, any_address, links));
            }
        }
    }
    defaults.append(&mut others);
    Ok(defaults)
}

/// Returns one entry for each next hop of a route.
fn parse_route(message: &RouteMessage, any_address: &str, links: &Links) -> Vec<HostRoute> {
    let length = message.header.destination_prefix_length;
    let mut route = HostRoute {
        destination: format!("{any_address}/{length}"),
        gateway: gateway_of(&message.attributes),
        kind: format!("{:?}", message.header.kind).to_lowercase(),
        ..HostRoute::default()
    };
    let mut next_hops = None;
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(ip)) => {
                route.destination = format!("{ip}/{length}")
            }
            RouteAttribute::Destination(RouteAddress::Inet6(ip)) => {
                route.destination = format!("{ip}/{length}")
            }
            RouteAttribute::Oif(index) => route.link = link_name(links, *index),
            RouteAttribute::Priority(metric) => route.metric = *metric,
            RouteAttribute::Table(table) => route.table = *table,
            RouteAttribute::MultiPath(hops) => next_hops = Some(hops),
            _ => {}
        }
    }
    let Some(next_hops) = next_hops else {
        return vec![route];
    };
    let routes = next_hops.iter().map(|hop| HostRoute {
        gateway: gateway_of(&hop.attributes),
        link: link_name(links, hop.interface_index),
        ..route.clone()
    });
    routes.collect()
}

fn gateway_of(attributes: &[RouteAttribute]) -> String {
    let gateway = attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(RouteAddress::Inet(ip)) => Some(ip.to_string()),
        RouteAttribute::Gateway(RouteAddress::Inet6(ip))
        | RouteAttribute::Via(RouteVia::Inet6(ip)) => Some(ip.to_string()),
        _ => None,
    });
    gateway.unwrap_or_default()
}

/// Lists the listening sockets. The kernel reports each socket's cgroup, so finding the owner needs
/// no access to other processes.
pub(super) async fn read_listeners(config: &MachineConfig) -> anyhow::Result<Vec<HostListener>> {
    let arguments = [
        "--no-header",
        "--listening",
        "--tcp",
        "--udp",
        "--numeric",
        "--cgroup",
    ];
    let output = programs::run("ss", &arguments, "", PROGRAM_TIMEOUT).await?;
    Ok(parse_listeners(
        &output,
        &PodNames::read(&pod_logs_dir(config)),
    ))
}

fn parse_listeners(output: &str, pods: &PodNames) -> Vec<HostListener> {
    let listeners = output.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        let protocol = fields.next()?.to_owned();
        let (address, port) = fields.nth(3)?.rsplit_once(':')?;
        let cgroup = fields.find_map(|field| field.strip_prefix("cgroup:"));
        Some(HostListener {
            protocol,
            address: address.replace(['[', ']'], ""),
            port: port.parse().ok()?,
            owner: pods.owner_of_cgroup(cgroup.unwrap_or_default()),
        })
    });
    let mut listeners: Vec<_> = listeners.collect();
    listeners.sort_by_cached_key(|listener| {
        (
            listener.protocol.clone(),
            listener.port,
            listener.address.clone(),
        )
    });
    listeners.dedup();
    listeners
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::space::NetNamespace;

    #[test]
    fn listeners_are_sorted_and_name_their_unit() {
        let output = "udp UNCONN 0 0 [fe80::1]%en0:546 [::]:* cgroup:unreachable:1a\n\
                      tcp LISTEN 0 4096 *:10250 *:* cgroup:/system.slice/kubelet.service\n";
        let listeners = parse_listeners(output, &PodNames::default());
        let rows: Vec<_> = listeners
            .iter()
            .map(|l| (l.address.as_str(), l.port, l.owner.as_str()))
            .collect();
        assert_eq!(
            rows,
            [("*", 10250, "kubelet.service"), ("fe80::1%en0", 546, "")]
        );
    }

    #[test]
    fn links_and_routes_match_the_kernels() {
        let (host, pod) = (NetNamespace::new(), NetNamespace::new());
        host.connect_veth(
            "veth1",
            ["192.0.2.1/24", "fd00::1/64"],
            &pod,
            ["192.0.2.2/24", "fd00::2/64"],
        );
        host.ip("link add br0 type bridge");
        host.ip("link add en1 mtu 1400 master br0 up type veth peer name en2");
        host.ip("route add blackhole 198.51.100.0/24");
        host.ip("route add default via 192.0.2.2 metric 7");
        let (links, routes) = host.block_on(async || {
            let links = read_links().await.unwrap();
            let routes = read_routes(&links).await.unwrap();
            (links, routes)
        });
        let link = |name: &str| links.values().find(|link| link.name == name).unwrap();
        let en1 = link("en1");
        assert_eq!(
            (
                en1.state.as_str(),
                en1.mtu,
                en1.master.as_str(),
                en1.pod_link
            ),
            ("no-carrier", 1400, "br0", false)
        );
        assert!(
            link("veth1").pod_link && link("veth1").addresses.contains(&"fd00::1/64".to_owned())
        );
        let first = &routes[0];
        assert_eq!(
            [&first.destination, &first.gateway, &first.link],
            ["0.0.0.0/0", "192.0.2.2", "veth1"]
        );
        assert_eq!((first.metric, first.table), (7, 254));
        assert!(
            routes
                .iter()
                .any(|route| route.kind == "blackhole" && route.destination == "198.51.100.0/24")
        );
    }
}
