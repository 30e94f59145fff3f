//! Tests the tunnel's nftables chains. The rules match only the device's name, so a veth pair stands
//! in for WireGuard.

use std::net::UdpSocket;
use std::time::Duration;

use super::lab;
use crate::testing::space::{DROP_TIMEOUT, NetNamespace};
use crate::tests::firewall::rules_with_machines;

/// Sends a datagram, and returns the source that the receiver saw. UDP tests a single direction.
fn received_source(
    sender: &NetNamespace,
    source: &'static str,
    receiver: &NetNamespace,
    destination: &'static str,
) -> Option<String> {
    let socket = receiver.run(move || UdpSocket::bind((destination, 51_820)).unwrap());
    socket.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
    sender.run(move || {
        UdpSocket::bind((source, 0))
            .unwrap()
            .send_to(b"x", (destination, 51_820))
            .unwrap()
    });
    let (_, seen) = socket.recv_from(&mut [0; 1]).ok()?;
    Some(seen.ip().to_string())
}

#[test]
fn machine_api_is_reachable_from_a_subnet_inside_the_pod_range() {
    let lab = lab();
    lab.node.ip("address add 10.244.200.1/24 dev wan");
    lab.outsider.ip("address add 10.244.200.2/24 dev en0");
    let addon = "  networkAddon: {tunnel: wireguard}\n";
    let rules = rules_with_machines(&[], &[], "worker", "", addon);
    lab.node.load(&rules).unwrap();
    let node = "10.244.200.1".parse().unwrap();
    assert_eq!(
        lab.outsider.reaches(node, &[5000, 50_000]),
        [(50_000, "10.244.200.2".to_owned())]
    );
}

#[test]
fn pod_addresses_use_only_the_tunnel_and_direct_routes() {
    let (lab, remote) = (lab(), NetNamespace::new());
    lab.node.connect_veth(
        "cni-wg",
        ["10.244.2.1/24", "fd44:0:0:2::1/64"],
        &remote,
        ["10.244.2.2/24", "fd44:0:0:2::2/64"],
    );
    for (namespace, command) in [
        (&remote, "route add default via 10.244.2.1"),
        (&remote, "route add default via fd44:0:0:2::1"),
        (&lab.peer, "address add 10.244.1.2/32 dev lo"),
        (&lab.peer, "address add fd44:0:0:1::2/128 dev lo"),
        (&lab.peer, "route add default via 10.9.0.1"),
        (&lab.peer, "route add default via fd09::1"),
        (&lab.outsider, "address add 10.244.3.2/32 dev lo"),
        (&lab.outsider, "address add fd44:0:0:3::2/128 dev lo"),
        (&lab.outsider, "route add default via 192.0.2.1"),
        (&lab.outsider, "route add default via 2001:db8::1"),
        (&lab.node, "route add default via 192.0.2.2"),
        (&lab.node, "route add default via 2001:db8::2"),
        (&lab.node, "route add 10.244.1.0/24 via 10.9.0.2"),
        (&lab.node, "route add fd44:0:0:1::/64 via fd09::2"),
        (&lab.node, "route add 10.244.0.0/16 dev cni-wg"),
        (&lab.node, "route add fd44::/56 dev cni-wg"),
    ] {
        namespace.ip(command);
    }
    let rules = rules_with_machines(
        &[],
        &["10.9.0.2", "fd09::2"],
        "worker",
        "",
        "  networkAddon: {tunnel: wireguard}\n",
    );
    lab.node.load(&rules).unwrap();
    // Neighbor discovery for forwarded packets waits for duplicate address detection.
    std::thread::sleep(Duration::from_secs(3));

    let pod = (&lab.pod, ["10.244.0.2", "fd44::2"]);
    let direct_pod = (&lab.peer, ["10.244.1.2", "fd44:0:0:1::2"]);
    let tunnel_pod = (&remote, ["10.244.2.2", "fd44:0:0:2::2"]);
    let forged_pod = (&lab.outsider, ["10.244.3.2", "fd44:0:0:3::2"]);
    let outsider = (&lab.outsider, ["192.0.2.2", "2001:db8::2"]);
    let node = (&lab.node, ["192.0.2.1", "2001:db8::1"]);
    for (from, to, expected) in [
        (pod, tunnel_pod, Some(pod.1)),
        (tunnel_pod, pod, Some(tunnel_pod.1)),
        (pod, direct_pod, Some(pod.1)),
        (direct_pod, pod, Some(direct_pod.1)),
        (node, tunnel_pod, Some(["10.244.2.1", "fd44:0:0:2::1"])),
        (outsider, node, Some(outsider.1)),
        (outsider, tunnel_pod, None),
        (forged_pod, pod, None),
        (forged_pod, node, None),
    ] {
        for family in [0, 1] {
            let (source, destination) = (from.1[family], to.1[family]);
            let seen = received_source(from.0, source, to.0, destination);
            assert_eq!(
                seen.as_deref(),
                expected.map(|both| both[family]),
                "{source} to {destination}"
            );
        }
    }

    lab.node.ip("link delete cni-wg");
    let leaks = || {
        [0, 1].map(|family| {
            received_source(pod.0, pod.1[family], forged_pod.0, forged_pod.1[family]).is_some()
        })
    };
    assert_eq!(leaks(), [false; 2]);
    lab.node.load("delete table inet machined\n").unwrap();
    assert_eq!(leaks(), [true; 2], "only the rules prevent the leak");
}

#[test]
fn flow_that_starts_before_the_device_has_an_address_gets_a_pod_source_later() {
    let (lab, remote) = (lab(), NetNamespace::new());
    lab.node.connect_veth(
        "cni-wg",
        ["10.244.2.1/24", "fd44:0:0:2::1/64"],
        &remote,
        ["10.244.2.2/24", "fd44:0:0:2::2/64"],
    );
    remote.ip("route add default dev en0");
    lab.node.ip("address delete 10.244.2.1/24 dev cni-wg");
    lab.node.ip("route add 10.244.0.0/16 dev cni-wg");
    // Masquerading falls back to the address of the first interface, which must not be a pod address.
    lab.node.ip("address delete 10.244.0.1/24 dev cni0");
    let addon = "  networkAddon: {tunnel: wireguard}\n";
    let rules = rules_with_machines(&[], &[], "worker", "", addon);
    lab.node.load(&rules).unwrap();
    let server = remote.run(|| UdpSocket::bind("10.244.2.2:9000").unwrap());
    server.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
    let client = lab.node.run(|| UdpSocket::bind("192.0.2.1:0").unwrap());

    assert!(client.send_to(b"x", "10.244.2.2:9000").is_err());
    lab.node.ip("address add 10.244.2.1/32 dev cni-wg");
    client.send_to(b"x", "10.244.2.2:9000").unwrap();
    let (_, source) = server.recv_from(&mut [0; 1]).unwrap();
    assert_eq!(source.ip().to_string(), "10.244.2.1");
}
