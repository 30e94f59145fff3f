//! Tests the built-in pod network's WireGuard tunnel between two subnets, from switching it on to
//! switching it off. The cluster is expensive to create, so a failed check does not end the run.

#[path = "long_tunnel/capture.rs"]
mod capture;
#[path = "long_tunnel/disruptions.rs"]
mod disruptions;
#[path = "long_tunnel/reports.rs"]
mod reports;
#[path = "long_tunnel/spoofing.rs"]
mod spoofing;
#[path = "long_tunnel/traffic.rs"]
mod traffic;

use std::time::Instant;

use anyhow::ensure;
use qemu_tests::tunnel::{
    NODES, log_network_state, on_router, set_tunnel, shell, wait_until_pods_connect, with_cluster,
};
use qemu_tests::{RoutedCluster, until};

type Step = fn(&mut RoutedCluster<'_>) -> anyhow::Result<()>;

/// The only step that all later steps depend on.
const SWITCH_ON: &str = "switch the tunnel on";

const STEPS: &[(&str, Step)] = &[
    (
        "a condition names the setting",
        reports::condition_names_the_setting,
    ),
    (
        "the router drops pod addresses",
        traffic::router_drops_pod_addresses,
    ),
    (
        "spoofed packets arrive without the tunnel",
        spoofing::packets_arrive,
    ),
    (SWITCH_ON, switch_on),
    ("IPv4", traffic::pods_connect_over_ipv4),
    ("IPv6", traffic::pods_connect_over_ipv6),
    ("MSS of older pods", traffic::segment_size_is_clamped),
    ("full-size packets", traffic::full_size_packets_arrive),
    ("host to remote pod", traffic::hosts_reach_remote_pods),
    ("capture", capture::payload_is_encrypted),
    ("spoofed packets are dropped", spoofing::packets_are_dropped),
    ("Service", traffic::service_reaches_remote_pod),
    ("conditions are cleared", reports::conditions_are_cleared),
    ("host network", reports::host_network_lists_the_peer),
    ("metrics", reports::metrics_list_the_peer),
    ("agent restart", disruptions::agent_restart_loses_no_packet),
    (
        "API server stopped",
        disruptions::api_outage_loses_no_packet,
    ),
    ("reboot", disruptions::reboot_keeps_the_key),
    ("MTU of new pods", traffic::new_pod_has_the_tunnel_mtu),
    ("reset", disruptions::reset_replaces_the_key),
    (
        "host network after the reset",
        reports::host_network_lists_the_peer,
    ),
    (
        "no packet bypassed the tunnel",
        traffic::no_packet_bypassed_the_tunnel,
    ),
    ("switch the tunnel off", switch_off),
    (
        "the condition returns",
        reports::condition_names_the_setting,
    ),
];

#[test]
fn tunnel_encrypts_pod_traffic_across_a_router_and_survives_disruptions() -> anyhow::Result<()> {
    with_cluster("tunnel", |cluster| {
        let (started, mut failures) = (Instant::now(), Vec::new());
        for &(name, step) in STEPS {
            eprintln!("STEP {name} (after {} s)", started.elapsed().as_secs());
            if let Err(error) = step(cluster) {
                eprintln!("STEP FAILED {name}: {error:#}");
                failures.push(format!("{name}: {error:#}"));
                if name == SWITCH_ON {
                    break;
                }
                log_network_state(cluster);
            }
        }
        ensure!(
            failures.is_empty(),
            "failed steps:\n{}",
            failures.join("\n")
        );
        Ok(())
    })
}

fn switch_on(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    set_tunnel(cluster, "wireguard")?;
    wait_until_pods_connect(cluster)?;
    on_router("nft reset counter inet router leaked").map(drop)
}

fn switch_off(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    const LEFTOVERS: &str = "(ls /sys/class/net; nft list table inet machined; cat /etc/cni/net.d/10-bridge.conflist) \
        | sed -n '/cni-wg\\|51820\\|mtu/p'";
    set_tunnel(cluster, "none")?;
    for node in NODES {
        until(
            60,
            "the tunnel's device, rules, MTU and key to be removed",
            || {
                Ok(shell(cluster, node, LEFTOVERS)?.is_empty()
                    && reports::published_key(cluster, node)?.is_none())
            },
        )?;
    }
    traffic::router_drops_pod_addresses(cluster)
}
