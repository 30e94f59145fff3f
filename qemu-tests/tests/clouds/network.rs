//! A cloud's network: the test is the VM's router, DHCP server and metadata service.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Context;
use qemu_tests::netns::Net;
use qemu_tests::{Spec, put};
use serde_json::Value;

use crate::platform::Platform;
use crate::process::{Background, sh};

/// The mocks' address, which is the test's own address on a [`Net`].
pub const SERVICE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// The name of the machine under test, and of its tap device.
pub const GUEST_NAME: &str = "cloud1";
pub const GUEST: &str = "198.51.100.7";
pub const GUEST_IPV6: &str = "2001:db8:7::7";
pub const GATEWAY: &str = "198.51.100.1";

/// An address of the test that is counted like a vendor's address, to show that the counter works.
pub const CANARY: &str = "203.0.113.99";

pub fn guest_mac() -> String {
    let spec = Spec {
        name: GUEST_NAME.to_owned(),
        ..Spec::default()
    };
    spec.mac()
}

/// Runs `test` in the operator's namespace of the current [`Net`]. It gets a separate thread, because
/// the network's cleanup kills every process whose main thread is in the namespace.
pub fn isolated(test: impl FnOnce() -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| Net::enter_operator_namespace().and_then(|()| test()));
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Creates the VM's tap device, which counts and drops packets for link-local and vendor addresses.
/// ICMPv6 to link-local addresses passes, because neighbour discovery needs it.
pub fn create_tap() -> anyhow::Result<()> {
    let addresses = format!("{{ 169.254.0.0/16, 168.63.129.16, {CANARY} }}");
    let script = format!(
        "ip tuntap add {GUEST_NAME} mode tap
        ip address add {GATEWAY}/24 dev {GUEST_NAME}
        ip address add {CANARY} dev lo
        ip link set {GUEST_NAME} up
        echo 1 >/proc/sys/net/ipv4/ip_forward
        nft 'table netdev cloud {{
            counter forbidden {{ }}
            chain guest {{
                type filter hook ingress device {GUEST_NAME} priority 0
                ip daddr {addresses} counter name forbidden drop
                arp daddr ip {addresses} counter name forbidden drop
                ip6 daddr {{ fd00:ec2::/32, fd20:ce::/32 }} counter name forbidden drop
                ip6 daddr fe80::/10 meta l4proto != ipv6-icmp counter name forbidden drop
            }}
        }}'"
    );
    sh(&script, &[]).map(drop)
}

/// Returns the number of packets that [`create_tap`]'s rules have dropped.
pub fn forbidden_packets() -> anyhow::Result<u64> {
    let listing: Value =
        serde_json::from_str(&sh("nft -j list counter netdev cloud forbidden", &[])?)?;
    listing["nftables"][1]["counter"]["packets"]
        .as_u64()
        .context("nft listed no counter")
}

/// Offers the VM a /32 lease, also for platforms that really lease a subnet. Unlike real leases, it
/// names no vendor address as its DNS, time or DHCP server.
pub fn start_dhcp(platform: Platform, home: &Path) -> anyhow::Result<Background> {
    let options = match platform {
        Platform::Gcp => format!(
            "option staticroutes {GATEWAY}/32 0.0.0.0, 0.0.0.0/0 {GATEWAY}\noption mtu 1460"
        ),
        Platform::Azure | Platform::OpenStack => {
            format!("option staticroutes 0.0.0.0/0 {GATEWAY}, {SERVICE}/32 {GATEWAY}")
        }
        // Without static routes, the client has to add the route to the gateway.
        Platform::Hetzner | Platform::Aws => String::new(),
    };
    let config = home.join("udhcpd.conf");
    let (path, mac) = (config.display().to_string(), guest_mac());
    let text = format!(
        "interface {GUEST_NAME}\nstart {GUEST}\nend {GUEST}\nmax_leases 1\nstatic_lease {mac} {GUEST}\n\
         lease_file /dev/null\npidfile {path}.pid\n\
         option subnet 255.255.255.255\noption router {GATEWAY}\noption dns {GATEWAY}\n{options}\n"
    );
    put(&config, &text)?;
    Background::start(
        &["busybox", "udhcpd", "-f", &path],
        &config.with_extension("log"),
    )
}
