//! The network of a routed cluster: two subnets, with the test itself as the router between them.

use std::fmt::Write;
use std::path::Path;

use anyhow::{Context, ensure};
use nix::sched::{CloneFlags, unshare};

use super::RoutedNode;
use crate::{put, run};

/// An address of the test that is in no machine's subnet.
pub const OUTSIDE_ADDRESS: &str = "203.0.113.1";

/// The first three octets of each subnet. The router has the address 1 in both.
const SUBNETS: [&str; 2] = ["192.0.2", "198.51.100"];

/// Returns the first three octets of an IPv4 address.
pub(super) fn subnet_of(address: &str) -> &str {
    address.rsplit_once('.').map_or(address, |parts| parts.0)
}

/// Moves the calling thread, and all threads and processes that it starts later, into a new network
/// namespace without a route to other hosts. The namespace has a tap device named after each node.
pub fn enter(nodes: &[RoutedNode]) -> anyhow::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET).context("create a network namespace, which needs root")?;
    let mut script = format!("ip link set lo up; ip address add {OUTSIDE_ADDRESS} dev lo\n");
    for (index, subnet) in SUBNETS.iter().enumerate() {
        // The MAC address is fixed, because restored machines remember it.
        writeln!(
            script,
            "ip link add br{subnet} address 02:00:00:00:00:0{index} up type bridge; ip address add {subnet}.1/24 dev br{subnet}"
        )?;
    }
    for RoutedNode { name, address, .. } in nodes {
        let subnet = subnet_of(address);
        writeln!(
            script,
            "ip tuntap add {name} mode tap; ip link set {name} master br{subnet} up"
        )?;
    }
    let output = run(Path::new("sh"), &["-ec", &script], &[], 60)?;
    ensure!(
        output.code == 0,
        "cannot create the network: {}",
        output.stderr
    );
    put(Path::new("/proc/sys/net/ipv4/ip_forward"), "1")
}
