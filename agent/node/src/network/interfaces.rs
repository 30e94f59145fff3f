//! The machine's network interfaces, addresses, default routes and DNS servers.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::MachineConfig;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

pub(crate) fn mtu(interface: &str) -> Option<u32> {
    let text = std::fs::read_to_string(format!("/sys/class/net/{interface}/mtu"));
    text.ok()?.trim().parse().ok()
}

/// Returns the DNS servers that systemd-resolved uses. Servers with an interface-scoped address are
/// omitted, because pods cannot reach them.
pub fn upstream_dns_servers() -> Vec<IpAddr> {
    let text = std::fs::read_to_string("/run/systemd/resolve/resolv.conf");
    parse_nameservers(&text.unwrap_or_default())
}

fn parse_nameservers(resolv_conf: &str) -> Vec<IpAddr> {
    let parse_line = |line: &str| {
        let mut fields = line.split_whitespace();
        let ip = (fields.next() == Some("nameserver")).then(|| fields.next());
        ip.flatten()?.parse::<IpAddr>().ok()
    };
    resolv_conf.lines().filter_map(parse_line).collect()
}

/// Returns the interface of the best default route of each address family, with `true` for IPv4.
pub(crate) fn default_route_interfaces() -> Vec<(String, bool)> {
    // The kernel formats only as many routes as fit into each read, and a route is 128 bytes.
    let v4 = File::open("/proc/net/route")
        .ok()
        .and_then(|table| default_interface_v4(BufReader::with_capacity(512, table)))
        .map(|name| (name, true));
    let v6 = std::fs::read_to_string("/proc/net/ipv6_route").unwrap_or_default();
    let v6 = default_interface_v6(&v6).map(|name| (name, false));
    v4.into_iter().chain(v6).collect()
}

// The columns are: interface, destination, gateway, flags, two counters, metric, mask. The kernel
// sorts the routes by destination, so any default routes come first, and reading stops at the first
// other destination. A large cluster adds a route for every node.
fn default_interface_v4(table: impl BufRead) -> Option<String> {
    let mut defaults: Vec<(u32, String)> = Vec::new();
    for line in table.lines().map_while(Result::ok).skip(1) {
        let fields: Vec<_> = line.split_whitespace().collect();
        match fields[..] {
            [name, "00000000", _, _, _, _, metric, "00000000", ..] => {
                defaults.push((metric.parse().unwrap_or(u32::MAX), name.to_owned()));
            }
            [_, destination, ..] if destination != "00000000" => break,
            _ => {}
        }
    }
    let best = defaults.into_iter().min_by_key(|(metric, _)| *metric);
    best.map(|(_, name)| name)
}

// The columns are: destination, its prefix length, source, its prefix length, next hop, metric, two
// counters, flags, interface. The last route is the kernel's reject route on loopback.
fn default_interface_v6(table: &str) -> Option<String> {
    let defaults = table
        .lines()
        .filter(|line| line.starts_with("00000000000000000000000000000000 00 "))
        .map(|line| line.split_whitespace().collect::<Vec<_>>())
        .filter(|fields| fields.len() > 9 && fields[9] != "lo");
    let best = defaults.min_by_key(|fields| u32::from_str_radix(fields[5], 16).unwrap_or(u32::MAX));
    best.map(|fields| fields[9].to_owned())
}

/// Whether the control planes' virtual IP is currently assigned to this machine.
pub fn holds_virtual_ip(config: &MachineConfig) -> bool {
    let virtual_ip = config.virtual_ip();
    virtual_ip.is_some_and(|virtual_ip| host_addresses().contains(&virtual_ip.address))
}

/// The name prefixes of pod network interfaces, of both the built-in and other CNIs. Their
/// addresses do not count as the machine's.
const POD_INTERFACE_PREFIXES: [&str; 11] = [
    "cali",
    "cilium",
    "cni",
    "flannel",
    "kube-",
    "lxc",
    "nodelocaldns",
    "tunl",
    "veth",
    "vxlan.calico",
    "wireguard.cali",
];

pub(crate) fn is_pod_interface(name: &str) -> bool {
    POD_INTERFACE_PREFIXES
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

/// Returns the addresses of the interfaces that are up, in the kernel's order. Loopback, link-local
/// and pod network addresses are omitted.
pub fn host_addresses() -> Vec<IpAddr> {
    host_interface_addresses()
        .map(|(_, net)| net.addr())
        .collect()
}

pub(crate) fn host_interface_addresses() -> impl Iterator<Item = (String, IpNet)> {
    let all = getifaddrs().into_iter().flatten();
    all.filter(|a| {
        a.flags.contains(InterfaceFlags::IFF_UP) && !a.flags.contains(InterfaceFlags::IFF_LOOPBACK)
    })
    .filter(|a| !is_pod_interface(&a.interface_name))
    .filter_map(|a| {
        let ip = |address: SockaddrStorage| {
            let v4 = address.as_sockaddr_in().map(|s| IpAddr::V4(s.ip()));
            v4.or_else(|| address.as_sockaddr_in6().map(|s| IpAddr::V6(s.ip())))
        };
        let address = ip(a.address?)?;
        let mask = a.netmask.and_then(ip);
        // An address without a netmask is treated as a single host.
        let net = mask.and_then(|mask| IpNet::with_netmask(address, mask).ok());
        Some((a.interface_name, net.unwrap_or_else(|| address.into())))
    })
    .filter(|(_, net)| match net.addr() {
        IpAddr::V4(v4) => !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_unicast_link_local(),
    })
}

/// Returns the IPv4 addresses of networkd's current DHCP leases.
pub(crate) fn dhcp_leased_addresses() -> Vec<String> {
    let leases = std::fs::read_dir("/run/systemd/netif/leases")
        .into_iter()
        .flatten();
    let texts = leases.filter_map(|lease| std::fs::read_to_string(lease.ok()?.path()).ok());
    let address = |text: String| {
        Some(
            text.lines()
                .find_map(|line| line.strip_prefix("ADDRESS="))?
                .to_owned(),
        )
    };
    texts.filter_map(address).collect()
}

#[cfg(test)]
mod tests {
    use std::fs::read_to_string;

    use super::{default_interface_v4, default_interface_v6, parse_nameservers};
    use crate::testing::space::NetNamespace;

    #[test]
    fn nameservers_are_parsed_without_link_local_addresses() {
        let text = "# a comment\nnameserver 10.0.2.3\nnameserver fe80::1%eth0\nnameserver fd00::53\nsearch .\n";
        let found: Vec<_> = parse_nameservers(text)
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(found, ["10.0.2.3", "fd00::53"]);
        assert!(parse_nameservers("# No DNS servers known.\nsearch .\n").is_empty());
    }

    const HEADER: &str =
        "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n";

    fn route(name: &str, to: &str, metric: u32, mask: &str) -> String {
        format!("{name}\t{to}\t0101A8C0\t0003\t0\t0\t{metric}\t{mask}\t0\t0\t0\n")
    }

    #[test]
    fn ipv4_pod_routes_are_not_read_with_or_without_a_default_route() {
        let pod_route = route("eth0", "0001F40A", 0, "00FFFFFF");
        // A VPN's route to 0.0.0.0/1 has the same destination, but is not a default route.
        let defaults = route("eth0", "00000000", 200, "00000000")
            + &route("tun0", "00000000", 0, "00000080")
            + &route("eth1", "00000000", 100, "00000000");
        for (defaults, expected) in [(defaults.as_str(), Some("eth1")), ("", None)] {
            let table = [HEADER, defaults, &pod_route.repeat(300)].concat();
            let mut unread = table.as_bytes();
            assert_eq!(default_interface_v4(&mut unread).as_deref(), expected);
            assert_eq!(unread.len(), 299 * pod_route.len());
        }
    }

    #[test]
    fn default_routes_are_found_in_the_kernels_table_if_they_were_added_last() {
        let [node, router] = std::array::from_fn(|_| NetNamespace::new());
        node.connect_veth(
            "lan",
            ["192.0.2.2/24", "fd09::2/64"],
            &router,
            ["192.0.2.1/24", "fd09::1/64"],
        );
        let read_tables = || {
            node.run(|| {
                let read = |name| read_to_string(format!("/proc/thread-self/net/{name}")).unwrap();
                [
                    default_interface_v4(read("route").as_bytes()),
                    default_interface_v6(&read("ipv6_route")),
                ]
            })
        };
        for subnet in ["0.0.0.0/1", "0.0.1.0/24", "10.244.1.0/24", "128.0.0.0/1"] {
            node.ip(&format!("route add {subnet} via 192.0.2.1"));
        }
        node.ip("-6 route add ::/1 via fd09::1");
        assert_eq!(read_tables(), [None, None]);
        node.ip("route add default via 192.0.2.1");
        node.ip("-6 route add default via fd09::1");
        assert_eq!(read_tables(), [Some("lan".into()), Some("lan".into())]);
    }

    #[test]
    fn default_interface_is_that_of_the_lowest_metric_default_route() {
        let table = HEADER.to_owned()
            + &route("eth2", "00000000", 2048, "00000000")
            + &route("eth1", "00000000", 1024, "00000000")
            + &route("eth0", "0000000A", 0, "00FFFFFF");
        assert_eq!(
            default_interface_v4(table.as_bytes()).as_deref(),
            Some("eth1")
        );
        assert_eq!(default_interface_v4("Iface\n".as_bytes()), None);
        let zero = "0".repeat(32);
        let row = |length: &str, metric: &str, name: &str| {
            format!("{zero} {length} {zero} 00 {zero} {metric} 00000001 00000000 00000003 {name}\n")
        };
        let table = row("40", "00000100", "eth0")
            + &row("00", "00000400", "eth1")
            + &row("00", "ffffffff", "lo");
        assert_eq!(default_interface_v6(&table).as_deref(), Some("eth1"));
        assert_eq!(default_interface_v6(&row("00", "ffffffff", "lo")), None);
    }
}
