//! Tests what a person would test first on a machine with network problems.
//!
//! Every target comes from the machine's config, its DHCP lease or the cluster's Nodes, and no probe
//! sends credentials. All probes run concurrently, and each ends within 12 seconds.

mod dns;
mod link;
mod path_mtu;
mod ports;
mod servers;
mod time;
mod transport;

use std::collections::BTreeSet;
use std::net::IpAddr;

use machine_config::MachineConfig;
use machined_proto::v1::HostCheck;

use crate::conditions::ConditionKind;
use crate::network::interfaces;
use crate::network::seed::seed_findings_for_config;
pub use link::check_links_and_gateways;

/// The result of a check that found a broken item.
pub const FAILED: &str = "failed";

/// The other machines of the cluster. The lists may include this machine's own addresses.
#[derive(Default)]
pub struct ClusterPeers {
    pub control_planes: BTreeSet<IpAddr>,
    /// The address of each Kubernetes Node. Empty while no API server responds.
    pub nodes: Vec<IpAddr>,
}

/// Runs all checks. A check is listed before the checks that depend on it.
pub async fn run_checks(config: &MachineConfig, mut peers: ClusterPeers) -> Vec<HostCheck> {
    let own = interfaces::host_addresses();
    peers.control_planes.retain(|ip| !own.contains(ip));
    peers
        .nodes
        .retain(|ip| !own.contains(ip) && !peers.control_planes.contains(ip));
    let (links, ports, dns, time, registries, path_mtu, cluster) = tokio::join!(
        Box::pin(check_links_and_gateways(&config.network().interfaces)),
        Box::pin(ports::check_ports(config)),
        dns::check_dns_servers(config),
        time::check_time_servers(config),
        servers::check_proxy_and_mirrors(config),
        path_mtu::check_paths(&peers),
        servers::check_cluster(config, &peers.control_planes),
    );
    let seed = Box::pin(check_seed_network(config)).await;
    [seed, links, ports, dns, time, registries, path_mtu, cluster].concat()
}

async fn check_seed_network(config: &MachineConfig) -> Vec<HostCheck> {
    let findings = seed_findings_for_config(config).await;
    let next_step = ConditionKind::SeedNetworkIgnored.default_next_step();
    findings
        .into_iter()
        .map(|finding| Subject::new("link", "network-config").warning(finding.message, next_step))
        .collect()
}

/// The item that a check tests.
struct Subject {
    kind: &'static str,
    target: String,
}

impl Subject {
    fn new(kind: &'static str, target: impl ToString) -> Self {
        Self {
            kind,
            target: target.to_string(),
        }
    }

    fn ok(self, message: impl Into<String>) -> HostCheck {
        self.with_result("ok", message.into(), "")
    }

    fn skipped(self, message: impl Into<String>) -> HostCheck {
        self.with_result("skipped", message.into(), "")
    }

    fn warning(self, message: impl Into<String>, next_step: &str) -> HostCheck {
        self.with_result("warning", message.into(), next_step)
    }

    fn failed(self, message: impl Into<String>, next_step: &str) -> HostCheck {
        self.with_result(FAILED, message.into(), next_step)
    }

    fn with_result(self, result: &str, message: String, next_step: &str) -> HostCheck {
        HostCheck {
            kind: self.kind.to_owned(),
            target: self.target,
            result: result.to_owned(),
            message,
            next_step: next_step.to_owned(),
        }
    }
}
