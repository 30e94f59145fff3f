//! Tests that load the rendered firewall rules into nftables and check which connections succeed.

mod tunnel;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use machine_plan::reconcile::observed::PodRoute;

use super::*;
use crate::testing::space::DROP_TIMEOUT;

/// One port of each kind, including kube-proxy's ports and ports of host services. The listeners
/// only report the client's address.
const PORTS: [u16; 12] = [
    22, 2379, 2380, 5000, 6443, 9100, 10250, 10256, 10257, 30080, 32768, 50000,
];

/// A node, a peer on the node's subnet, an external host on another interface, and a pod.
struct FirewallLab {
    node: NetNamespace,
    peer: NetNamespace,
    outsider: NetNamespace,
    pod: NetNamespace,
}

fn lab() -> FirewallLab {
    let [node, peer, outsider, pod] = std::array::from_fn(|_| NetNamespace::new());
    node.connect_veth(
        "lan",
        ["10.9.0.1/24", "fd09::1/64"],
        &peer,
        ["10.9.0.2/24", "fd09::2/64"],
    );
    node.connect_veth(
        "wan",
        ["192.0.2.1/24", "2001:db8::1/64"],
        &outsider,
        ["192.0.2.2/24", "2001:db8::2/64"],
    );
    node.connect_veth(
        "cni0",
        ["10.244.0.1/24", "fd44::1/64"],
        &pod,
        ["10.244.0.2/24", "fd44::2/64"],
    );
    for route in [
        "route add default via 10.244.0.1",
        "-6 route add default via fd44::1",
    ] {
        pod.ip(route);
    }
    node.run(|| {
        for sysctl in ["ipv4/ip_forward", "ipv6/conf/all/forwarding"] {
            let path = format!("/proc/sys/net/{sysctl}");
            let mut file = File::options().write(true).open(path).unwrap();
            file.write_all(b"1").unwrap();
        }
    });
    node.serve(&PORTS);
    FirewallLab {
        node,
        peer,
        outsider,
        pod,
    }
}

impl FirewallLab {
    /// Returns the ports that the peer, the external host and the pod can reach. Asserts that IPv4
    /// and IPv6 agree.
    fn reachable_ports(&self) -> [Vec<u16>; 3] {
        let at = [
            (&self.peer, ["10.9.0.1", "fd09::1"]),
            (&self.outsider, ["192.0.2.1", "2001:db8::1"]),
            (&self.pod, ["10.244.0.1", "fd44::1"]),
        ];
        at.map(|(from, addresses)| {
            let [v4, v6] = addresses.map(|ip| {
                let reached = from.reaches(ip.parse().unwrap(), &PORTS);
                reached
                    .into_iter()
                    .map(|(port, _)| port)
                    .collect::<Vec<_>>()
            });
            assert_eq!(v4, v6, "IPv4 and IPv6 must reach the same ports");
            v4
        })
    }
}

#[test]
fn ports_open_to_nodes_outsiders_and_pods_follow_the_role_and_firewall_config() {
    let lab = lab();
    assert_eq!(
        lab.reachable_ports(),
        [PORTS.to_vec(), PORTS.to_vec(), PORTS.to_vec()]
    );

    lab.node.load(&rules("controlplane", "", "")).unwrap();
    let [peer, outsider, pod] = lab.reachable_ports();
    assert_eq!(peer, [2379, 2380, 6443, 10250, 10256, 30080, 50000]);
    assert_eq!(outsider, [6443, 30080, 50000]);
    let all_but_etcd: Vec<_> = PORTS
        .into_iter()
        .filter(|p| !(2379..2381).contains(p))
        .collect();
    assert_eq!(pod, all_but_etcd);

    lab.node.load(&rules("worker", "", "")).unwrap();
    let [peer, outsider, pod] = lab.reachable_ports();
    assert_eq!(peer, [10250, 10256, 30080, 50000]);
    assert_eq!(outsider, [30080, 50000]);
    assert_eq!(pod, PORTS);

    let machine = "  network:\n    firewall:\n      ingress:\n        - {name: metrics, ports: [9100]}\n        \
        - {name: far-etcd, ports: [2379-2380], subnets: [192.0.2.0/24, \"2001:db8::/32\"]}\n";
    let cluster = "  apiServer: {extraArgs: [{name: service-node-port-range, value: 5000-5100}]}\n";
    lab.node
        .load(&rules("controlplane", machine, cluster))
        .unwrap();
    let [peer, outsider, _] = lab.reachable_ports();
    assert_eq!(peer, [2379, 2380, 5000, 6443, 9100, 10250, 10256, 50000]);
    assert_eq!(outsider, [2379, 2380, 5000, 6443, 9100, 50000]);

    let off = "  network: {firewall: {enabled: false}}\n";
    lab.node.load(&rules("worker", off, "")).unwrap();
    assert_eq!(
        lab.reachable_ports(),
        [PORTS.to_vec(), PORTS.to_vec(), PORTS.to_vec()]
    );
}

#[test]
fn registered_node_in_another_subnet_reaches_all_ports_except_etcd_until_it_is_deleted() {
    let lab = lab();
    let many: Vec<String> = (0..5000)
        .flat_map(|n| {
            [
                format!("10.8.{}.{}", n / 256, n % 256),
                format!("fd08::{n:x}"),
            ]
        })
        .collect();
    let mut peers: Vec<&str> = many.iter().map(String::as_str).collect();
    let cluster = "  networkAddon: {type: none}\n  proxy: {enabled: false}\n";
    let deleted = rules_with_machines(&[], &peers, "controlplane", "", cluster);
    peers.extend(["192.0.2.2", "2001:db8::2"]);
    let registered = rules_with_machines(&[], &peers, "controlplane", "", cluster);

    lab.node.load(&registered).unwrap();
    let [same_subnet, other_subnet, _] = lab.reachable_ports();
    let mut all_but_etcd = PORTS.to_vec();
    all_but_etcd.retain(|port| !(2379..=2380).contains(port));
    assert_eq!(other_subnet, all_but_etcd);
    assert_eq!(same_subnet, [2379, 2380, 6443, 10250, 10256, 30080, 50000]);

    lab.node.load(&deleted).unwrap();
    let [_, other_subnet, _] = lab.reachable_ports();
    assert_eq!(other_subnet, [6443, 30080, 50000]);
}

#[test]
fn rule_that_excludes_the_cluster_closes_its_ports_to_nodes_and_pods_but_keeps_required_ports() {
    let lab = lab();
    let reachable = |allow_cluster: bool| {
        let machine = format!(
            "  network: {{firewall: {{ingress: [{{name: admin, ports: [2000-11000],\n    \
             subnets: [192.0.2.0/24, '2001:db8::/32'], allowCluster: {allow_cluster}}}]}}}}\n"
        );
        let peers = ["10.9.0.2", "fd09::2"];
        let rules = rules_with_machines(&[], &peers, "controlplane", &machine, "");
        lab.node.load(&rules).unwrap();
        lab.reachable_ports()
    };
    assert!(reachable(true).iter().all(|ports| ports.contains(&9100)));
    let [peer, listed, pod] = reachable(false);
    assert!(listed.contains(&9100));
    assert!(!peer.contains(&9100) && !pod.contains(&9100));
    assert!(
        [2379, 6443, 10250, 30080]
            .iter()
            .all(|port| peer.contains(port))
    );
    assert!([6443, 10250, 30080].iter().all(|port| pod.contains(port)));
}

#[test]
fn service_reaches_a_host_network_backend_on_another_node() {
    let lab = lab();
    let proxy = "table ip proxy {\n chain output {\n type nat hook output priority -100;\n \
        ip daddr 10.96.0.7 tcp dport 443 dnat to 10.9.0.1:9100\n }\n}\n";
    lab.peer.load(proxy).unwrap();
    lab.peer.ip("route add 10.96.0.0/16 via 10.9.0.1");
    // An ingress rule adds sources, and does not close its port to Nodes.
    let machine =
        "  network: {firewall: {ingress: [{name: a, ports: [9100], subnets: [192.0.2.0/24]}]}}\n";
    for (registered, connections) in [("10.9.0.3", 0), ("10.9.0.2", 1)] {
        let rules = rules_with_machines(&[], &[registered], "worker", machine, "");
        lab.node.load(&rules).unwrap();
        let reached = lab.peer.reaches("10.96.0.7".parse().unwrap(), &[443]);
        assert_eq!(reached.len(), connections, "{registered}");
    }
}

#[test]
fn rules_are_replaced_atomically_and_other_tables_are_untouched() {
    let lab = lab();
    // The rule that kube-proxy creates for a Service whose pod uses the host network.
    let proxy = "table ip proxy {\n\tchain prerouting {\n\t\ttype nat hook prerouting priority dstnat; policy accept;\n\t\t\
        tcp dport 32700 dnat to 192.0.2.1:9100\n\t}\n}\n";
    lab.node.load(proxy).unwrap();
    let before = lab.node.rules();
    lab.node.load(&rules("controlplane", "", "")).unwrap();
    let loaded = lab.node.rules();
    let reached = lab
        .outsider
        .reaches("192.0.2.1".parse().unwrap(), &[9100, 32700]);
    assert_eq!(reached, [(32700, "192.0.2.2".to_owned())]);
    lab.node.load(&rules("controlplane", "", "")).unwrap();
    assert_eq!(lab.node.rules(), loaded);

    // A partly invalid ruleset is rejected as a whole, and the loaded rules stay active.
    let broken = rules("worker", "", "").replace("dport 50000", "dport 500000");
    let refused = lab.node.load(&broken).unwrap_err();
    assert!(refused.contains("500000"), "{refused}");
    assert_eq!(lab.node.rules(), loaded);

    let (off, none) = (
        "  network: {firewall: {enabled: false}}\n",
        "  networkAddon: {type: none}\n",
    );
    lab.node.load(&rules("controlplane", off, none)).unwrap();
    assert_eq!(lab.node.rules(), before);
}

#[test]
fn traffic_that_cilium_marks_for_its_proxy_is_accepted() {
    let lab = lab();
    let marks = "table inet cilium {\n chain prerouting {\n type filter hook prerouting priority raw;\n \
        tcp dport 9100 meta mark set 0x12340200 notrack\n tcp dport 5000 meta mark set 0xa00\n }\n}\n";
    lab.node.load(marks).unwrap();
    for cluster in ["", "  proxy: {mode: ipvs}\n"] {
        lab.node.load(&rules("worker", "", cluster)).unwrap();
        let [_, outsider, _] = lab.reachable_ports();
        assert_eq!(outsider, [9100, 30080, 50000], "{cluster}");
    }
}

#[test]
fn established_connection_survives_a_rule_change() {
    let lab = lab();
    let at = "192.0.2.1:50000".parse().unwrap();
    lab.node.load(&rules("worker", "", "")).unwrap();
    let listener = lab
        .node
        .run(|| TcpListener::bind("192.0.2.1:30081").unwrap());
    let client = lab
        .outsider
        .run(|| TcpStream::connect("192.0.2.1:30081").unwrap());
    let (mut server, _) = listener.accept().unwrap();
    let moved = "  apiServer: {extraArgs: [{name: service-node-port-range, value: 5000-5100}]}\n";
    lab.node.load(&rules("worker", "", moved)).unwrap();
    client.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
    (&client).write_all(b"still").unwrap();
    let mut received = [0; 5];
    server.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"still");
    let again = lab
        .outsider
        .run(move || TcpStream::connect_timeout(&at, DROP_TIMEOUT).is_ok());
    assert!(again, "the machine API must still accept new connections");
}

#[test]
fn pod_traffic_is_masqueraded_except_between_pods() {
    let lab = lab();
    // The peer is also a node, with a pod address of its own.
    for address in ["10.244.1.2/32", "fd44:0:0:1::2/128 nodad"] {
        lab.peer.ip(&format!("address add {address} dev lo"));
    }
    for way in [
        "route add 10.244.0.0/24 via 10.9.0.1",
        "-6 route add fd44::/64 via fd09::1",
    ] {
        lab.peer.ip(way);
    }
    lab.peer.serve(&[80]);
    lab.outsider.serve(&[80]);
    lab.node.load(&rules("worker", "", "")).unwrap();
    lab.node.run(|| {
        let route = |to: &str, via: &str| PodRoute {
            to: to.parse().unwrap(),
            via: via.parse().unwrap(),
        };
        let routes = [
            route("10.244.1.0/24", "10.9.0.2"),
            route("fd44:0:0:1::/64", "fd09::2"),
        ];
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime
            .block_on(crate::network::routes::update_pod_routes(&routes, &[]))
            .unwrap();
    });
    // To do neighbor discovery for a pod's packet, the interface needs its link-local address. Wait
    // for the kernel to finish duplicate address detection.
    std::thread::sleep(Duration::from_secs(3));
    let sources: BTreeSet<_> = [
        "10.244.1.2",
        "fd44:0:0:1::2",
        "10.9.0.2",
        "fd09::2",
        "192.0.2.2",
        "2001:db8::2",
    ]
    .into_iter()
    .map(|ip| {
        (
            ip,
            lab.pod
                .reaches(ip.parse().unwrap(), &[80])
                .pop()
                .map(|(_, source)| source),
        )
    })
    .collect();
    let source_ip = |ip: &str| Some(ip.to_owned());
    let expected = [
        ("10.244.1.2", source_ip("10.244.0.2")),
        ("fd44:0:0:1::2", source_ip("fd44::2")),
        ("10.9.0.2", source_ip("10.9.0.1")),
        ("fd09::2", source_ip("fd09::1")),
        ("192.0.2.2", source_ip("192.0.2.1")),
        ("2001:db8::2", source_ip("2001:db8::1")),
    ];
    assert_eq!(sources, BTreeSet::from(expected));
}

#[test]
fn nftables_accepts_the_rules_of_every_golden_config() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../plan/tests/golden");
    let node = NetNamespace::new();
    let mut loaded_count = 0;
    for golden in std::fs::read_dir(folder).unwrap() {
        let path = golden
            .unwrap()
            .path()
            .join("root/etc/nftables.d/machined.nft");
        let text = std::fs::read_to_string(&path).unwrap();
        for _ in 0..2 {
            node.load(&text)
                .unwrap_or_else(|why| panic!("{}: {why}", path.display()));
        }
        loaded_count += 1;
    }
    assert!(loaded_count >= 8, "expected at least 8 golden directories");
}

#[test]
fn virtual_ip_being_released_drops_new_api_connections_until_the_block_expires() {
    let lab = lab();
    let shared = "  virtualIP: {address: 10.9.0.1}\n";
    lab.node.load(&rules("controlplane", "", shared)).unwrap();
    let reaches = |address: &str, ports: &[u16]| {
        let reached = lab.peer.reaches(address.parse().unwrap(), ports);
        reached.into_iter().map(|(port, _)| port).collect()
    };
    let all: Vec<u16> = reaches("10.9.0.1", &[6443, 50000]);
    assert_eq!(all, [6443, 50000]);
    let mark_leaving = "add element inet machined leaving { 10.9.0.1 timeout 1h }";
    lab.node.load(mark_leaving).unwrap();
    let while_leaving: Vec<u16> = reaches("10.9.0.1", &[6443, 50000]);
    assert_eq!(while_leaving, [50000]);
    let own: Vec<u16> = reaches("fd09::1", &[6443]);
    assert_eq!(own, [6443], "the machine's own address must keep serving");
    // The block expires automatically.
    let expire_now = "delete element inet machined leaving { 10.9.0.1 }\n\
                 add element inet machined leaving { 10.9.0.1 timeout 1ms }";
    lab.node.load(expire_now).unwrap();
    while lab.node.rules().contains("10.9.0.1 timeout") {
        std::thread::yield_now();
    }
    let again: Vec<u16> = reaches("10.9.0.1", &[6443]);
    assert_eq!(again, [6443]);
}

/// A pod's packets leave with the node's address, which may be a control plane's. They have passed
/// one router by then, so their TTL is below 255.
#[test]
fn vrrp_is_accepted_only_from_control_planes_on_the_same_link() {
    const SEND_VRRP_SCRIPT: &str = "
import socket, sys
out = socket.socket(socket.AF_INET, socket.SOCK_RAW, 112)
out.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, int(sys.argv[2]))
out.bind((sys.argv[1], 0))
for _ in range(3):
    out.sendto(b'advertisement', ('10.9.0.1', 0))
";
    let [one, two] = std::array::from_fn(|_| NetNamespace::new());
    one.connect_veth(
        "lan",
        ["10.9.0.1/24", "fd09::1/64"],
        &two,
        ["10.9.0.2/24", "fd09::2/64"],
    );
    two.ip("address add 10.9.0.3/24 dev en0");
    let virtual_ip = "  virtualIP: {address: 10.9.0.100}\n";
    let rules = rules_with_machines(
        &["10.9.0.1", "10.9.0.2"],
        &[],
        "controlplane",
        "",
        virtual_ip,
    );
    one.load(&rules).unwrap();
    let behind = "table inet behind {\nchain in {\ntype filter hook input priority 100\n\
                  meta l4proto 112 counter\n}\n}\n";
    one.load(behind).unwrap();
    for (from, ttl, packets) in [
        ("10.9.0.2", "254", 0),
        ("10.9.0.3", "255", 0),
        ("10.9.0.2", "255", 3),
    ] {
        let sent = two.run(move || {
            let mut command = std::process::Command::new("python3");
            command
                .args(["-c", SEND_VRRP_SCRIPT, from, ttl])
                .status()
                .unwrap()
        });
        assert!(sent.success());
        std::thread::sleep(std::time::Duration::from_millis(200));
        let counters = one.nft(&["list", "table", "inet", "behind"], "").unwrap();
        let expected = format!("counter packets {packets} ");
        assert!(counters.contains(&expected), "{from}, {ttl}: {counters}");
    }
}
