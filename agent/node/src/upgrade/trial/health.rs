//! Runs the health checks that are compared before and after an upgrade.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use machine_config::MachineConfig;
use machine_plan::health::probe::Probe;
use machine_plan::health::snapshot::HealthSnapshot;
use machine_plan::render::{API_SERVER_PORT, ETCD_CLIENT_PORT};
use machine_plan::upgrade::trial::{
    AGENT_UNIT, API_SERVER_CHECK_NAME, ETCD_CHECK_NAME, HealthSample, KUBELET_CHECK_NAME,
    MACHINE_API_CHECK_NAME,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::timeout;

use crate::extensions::{ExtensionStore, sample_extension_health};
use crate::host::systemd::Systemd;
use crate::kube::KubeApi;
use crate::ledger::{ConfigEntry, Ledger};
use crate::network::reachability;
use crate::{etcd, facts};

/// The units that must be active after an upgrade if they were active before.
const CHECKED_UNITS: [&str; 4] = [
    "containerd.service",
    "etcd.service",
    "kubelet.service",
    AGENT_UNIT,
];

/// The agent sets kubelet's `healthzPort`, and a config cannot change it.
const KUBELET_HEALTH_PORT: u16 = 10248;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks the machine's health once. Without a ledger, the control plane counts as unhealthy.
pub async fn sample_health(ledger: Option<&Ledger>) -> HealthSample {
    let entry = ledger.and_then(Ledger::active_config);
    let reachable = async {
        match ledger {
            Some(ledger) => reachability::probe_gateways_and_control_planes(ledger).await,
            None => reachability::probe_gateways().await,
        }
    };
    let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let systemd = Systemd::default();
    let (reachable_peers, units, etcd_listens, api_listens, machine_api, kubelet, control_plane) = tokio::join!(
        Box::pin(reachable),
        Box::pin(systemd.unit_states(&CHECKED_UNITS)),
        accepts_connections(local(ETCD_CLIENT_PORT)),
        accepts_connections(local(API_SERVER_PORT)),
        serves_connections(local(machined_proto::PORT)),
        etcd::check_http_health_endpoint(local(KUBELET_HEALTH_PORT), "/healthz"),
        Box::pin(control_plane_health(entry.as_deref())),
    );
    let extensions = Box::pin(sample_extension_health(
        &systemd,
        ExtensionStore::default().report(),
    ))
    .await;
    let units = || {
        CHECKED_UNITS
            .iter()
            .zip(&units)
            .filter_map(|(name, unit)| Some((*name, unit.seen()?)))
    };
    HealthSample {
        snapshot: HealthSnapshot {
            heard: reachable_peers,
            units: passed_checks(units().map(|(name, unit)| (name, unit.active_state == "active"))),
            serves: passed_checks([
                (ETCD_CHECK_NAME, etcd_listens),
                (API_SERVER_CHECK_NAME, api_listens),
            ]),
            healthy: Some(passed_checks([
                (MACHINE_API_CHECK_NAME, machine_api),
                (KUBELET_CHECK_NAME, kubelet.seen().is_some()),
                (ETCD_CHECK_NAME, control_plane.etcd_healthy),
                (API_SERVER_CHECK_NAME, control_plane.api_server_ready),
            ])),
            extensions: extensions.passing.clone(),
        },
        extensions,
        restarts: units()
            .map(|(name, unit)| (name.to_owned(), unit.restarts))
            .collect(),
        etcd_lacks_quorum: control_plane.etcd_lacks_quorum,
    }
}

fn passed_checks<'a>(checks: impl IntoIterator<Item = (&'a str, bool)>) -> BTreeSet<String> {
    let passed = checks.into_iter().filter(|(_, passed)| *passed);
    passed.map(|(name, _)| name.to_owned()).collect()
}

#[derive(Default)]
struct ControlPlaneHealth {
    etcd_healthy: bool,
    etcd_lacks_quorum: bool,
    api_server_ready: bool,
}

async fn control_plane_health(entry: Option<&ConfigEntry>) -> ControlPlaneHealth {
    let Some(entry) = entry else {
        return ControlPlaneHealth::default();
    };
    let config = &entry.bundle.config;
    let mut health = ControlPlaneHealth::default();
    if config.has_etcd_member() {
        let member =
            etcd::check_health(etcd::health_address(facts::observe_host(config).node_ip)).await;
        health.etcd_healthy = member.seen().is_some();
        // A member that listens and is unhealthy may be waiting for the others.
        health.etcd_lacks_quorum = matches!(member, Probe::Unreadable(_));
    } else if config.uses_remote_etcd() {
        health.etcd_lacks_quorum = !remote_majority_listens(config).await;
    }
    if config.role().is_control_plane() {
        let (kube, access) = (
            KubeApi::default(),
            crate::kube::access::cluster_access(entry),
        );
        let ready = timeout(RESPONSE_TIMEOUT, kube.probe_api_server_readiness(&access)).await;
        health.api_server_ready = ready.is_ok_and(|ready| ready.seen().is_some());
    }
    health
}

async fn remote_majority_listens(config: &MachineConfig) -> bool {
    let machines = config.dedicated_etcd_addresses().unwrap_or_default().iter();
    let machines = machines.map(|ip| SocketAddr::new(*ip, ETCD_CLIENT_PORT).to_string());
    let external = config.external_etcd_endpoints().unwrap_or_default().iter();
    let members = machines.chain(external.map(ToString::to_string));
    let results = join_all(members.map(accepts_connections)).await;
    2 * results.iter().filter(|listens| **listens).count() > results.len()
}

async fn accepts_connections(address: impl ToSocketAddrs) -> bool {
    matches!(
        timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await,
        Ok(Ok(_))
    )
}

/// Whether the server process reacts to a connection that is closed immediately. Connecting is not
/// enough, because the kernel accepts connections even for a hung process.
async fn serves_connections(address: SocketAddr) -> bool {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.shutdown().await?;
        // An alert, the end of the stream and a reset all come from the process.
        let _ = stream.read(&mut [0]).await;
        std::io::Result::Ok(())
    };
    matches!(timeout(RESPONSE_TIMEOUT, exchange).await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_open_port_is_healthy_only_if_its_process_handles_connections() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async { drop(listener.accept().await) };
        assert!(tokio::join!(serves_connections(address), server).0);
        assert!(accepts_connections(address).await);
        assert!(!serves_connections(address).await);
    }
}
