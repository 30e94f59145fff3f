//! Polls state for which there are no change notifications, and wakes the reconciler when it
//! changes: free disk space, addresses, DNS servers, pod routes and etcd's health.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;

use machine_node::etcd;
use machine_node::network::interfaces;
use machine_node::network::routes;
use machine_node::storage::disk_space;
use machine_plan::observed::{Probe, Route};
use machine_plan::render::ETCD_ARGUMENTS;

use crate::wake::Wake;
use crate::watch::short_of;

/// How often to poll. Each poll costs a few system calls and one request to etcd over loopback.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The files from which etcd is started, as a static pod or as a unit. etcd is polled only if one
/// of them exists.
const ETCD: [&str; 2] = ["/etc/kubernetes/manifests/etcd.yaml", ETCD_ARGUMENTS];

#[derive(Default, PartialEq)]
struct Polled {
    full: BTreeSet<String>,
    addresses: BTreeSet<IpAddr>,
    nameservers: Vec<IpAddr>,
    /// The routes to other nodes' pods. The kernel drops them when an interface loses its last
    /// address, even briefly.
    routes: BTreeSet<Route>,
    etcd: bool,
}

/// Polls disk space, addresses, routes and etcd's health, and wakes the reconciler on a change.
/// Never returns.
pub async fn poll(wake: Wake) {
    let mut before = Polled::default();
    loop {
        let now = read(&before).await;
        if now != before {
            wake.wake();
        }
        before = now;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn read(before: &Polled) -> Polled {
    let full = disk_space::look().into_iter().filter_map(|(place, probe)| {
        let was = before.full.contains(&place);
        let short = probe
            .seen()
            .and_then(|disk_space| short_of(disk_space, was));
        short.map(|_| place)
    });
    let full = full.collect();
    let addresses = interfaces::addresses().into_iter().collect();
    let nameservers = interfaces::nameservers();
    let routes = routes::look().await.seen().cloned().unwrap_or_default();
    let routes = routes.into_iter().collect();
    if !ETCD.iter().any(|path| Path::new(path).exists()) {
        return Polled {
            full,
            addresses,
            nameservers,
            routes,
            etcd: false,
        };
    }
    // etcd listens on one of the two loopback addresses, depending on the node IP's address family.
    let mut etcd = false;
    for ip in [
        IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(Ipv6Addr::LOCALHOST),
    ] {
        etcd = etcd || etcd::ask(etcd::loopback(ip)).await == Probe::Seen(());
    }
    Polled {
        full,
        addresses,
        nameservers,
        routes,
        etcd,
    }
}
