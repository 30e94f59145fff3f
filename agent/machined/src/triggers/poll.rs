//! Polls state for which there are no change notifications, and wakes the reconciler when it
//! changes: free disk space, lost volumes, the mirror's disks, disk keys, addresses, DNS servers, pod routes,
//! WireGuard peers and etcd's health.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use machine_node::Node;
use machine_node::conditions::Condition;
use machine_node::etcd;
use machine_node::network::interfaces;
use machine_node::network::routes;
use machine_node::storage::disks::health::disk_health_conditions;
use machine_node::storage::{disk_space, encryption, mirror, volumes};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::PodRoute;
use machine_plan::render::ETCD_ENV_FILE;

use crate::wake::WakeSignal;
use crate::watch::low_space_message;

/// How often to poll. Each poll costs a few system calls and one request to etcd over loopback.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The files from which etcd is started, as a static pod or as a unit. etcd is polled only if one
/// of them exists.
const ETCD_START_FILES: [&str; 2] = ["/etc/kubernetes/manifests/etcd.yaml", ETCD_ENV_FILE];

#[derive(Default, PartialEq)]
struct PolledState {
    full_file_systems: BTreeSet<String>,
    /// The conditions of the disks, the mirror and encrypted volumes, which other units find.
    disk_conditions: Vec<Condition>,
    has_lost_volume: bool,
    addresses: BTreeSet<IpAddr>,
    nameservers: Vec<IpAddr>,
    /// The routes to other nodes' pods. The kernel drops them when an interface loses its last
    /// address, even briefly.
    routes: BTreeSet<PodRoute>,
    etcd_healthy: bool,
}

/// Polls disk space, addresses, routes, the tunnel and etcd's health, and wakes the reconciler on a
/// change. Never returns.
pub async fn poll_host_state(node: Arc<Node>, wake: WakeSignal) {
    let mut before = PolledState::default();
    loop {
        let now = read(&before).await;
        let tunnel_changed = Box::pin(node.poll_tunnel_for_change()).await;
        if tunnel_changed || now != before {
            wake.wake();
        }
        before = now;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn read(before: &PolledState) -> PolledState {
    let full = disk_space::observe_disk_space()
        .into_iter()
        .filter_map(|(mount_point, probe)| {
            let was_full = before.full_file_systems.contains(&mount_point);
            let low_space = probe
                .seen()
                .and_then(|disk_space| low_space_message(disk_space, was_full));
            low_space.map(|_| mount_point)
        });
    let full = full.collect();
    let mut disk_conditions = encryption::encryption_conditions();
    disk_conditions.extend(disk_health_conditions());
    disk_conditions.extend(mirror::mirror_conditions());
    disk_conditions.extend(machine_node::extensions::storage_conditions());
    let addresses = interfaces::host_addresses().into_iter().collect();
    let nameservers = interfaces::upstream_dns_servers();
    let routes = routes::observe_pod_routes()
        .await
        .seen()
        .cloned()
        .unwrap_or_default();
    let routes = routes.into_iter().collect();
    let runs_etcd = ETCD_START_FILES.iter().any(|path| Path::new(path).exists());
    // etcd listens on one of the two loopback addresses, depending on the node IP's address family.
    let mut etcd = false;
    for ip in [
        IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(Ipv6Addr::LOCALHOST),
    ] {
        etcd = etcd
            || (runs_etcd && etcd::check_health(etcd::health_address(ip)).await == Probe::Seen(()));
    }
    PolledState {
        full_file_systems: full,
        disk_conditions,
        has_lost_volume: volumes::has_lost_volume(),
        addresses,
        nameservers,
        routes,
        etcd_healthy: etcd,
    }
}
