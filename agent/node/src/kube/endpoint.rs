//! Probes the control plane endpoint without client credentials, to learn whether this cluster
//! responds there.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use machine_config::{ClusterSecrets, MachineConfig};
use machine_plan::reconcile::observed::EndpointOutage;
use machine_plan::render::API_SERVER_PORT;
use tokio::net::TcpStream;

use crate::kube::{ApiServerConnector, KubeClient, KubeError};
use crate::ledger::ConfigEntry;

/// The timeout for one probe of the endpoint.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for a host on the local network to respond at a virtual IP.
const CONFLICT_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a machine that has joined the cluster probes the endpoint.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// How often the endpoint is probed after a failed probe.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Another host responds at a configured virtual IP.
#[derive(Debug, thiserror::Error)]
#[error(
    "another host already uses cluster.virtualIP ({virtual_ip}) and would lose its connections; choose an unused address"
)]
pub struct VirtualIpInUse {
    virtual_ip: std::net::IpAddr,
}

/// Whether an API server with a certificate from this cluster's CA responds at the endpoint. Any
/// HTTP response counts, including an error status. A server of another cluster does not count.
pub async fn is_cluster_reachable(config: &MachineConfig, secrets: &ClusterSecrets) -> bool {
    match anonymous_client(config, secrets) {
        Some(client) => probe_endpoint(&client).await.is_ok(),
        None => false,
    }
}

async fn probe_endpoint(client: &KubeClient) -> Result<(), KubeError> {
    let probe = tokio::time::timeout(REQUEST_TIMEOUT, client.check_get_succeeds("/version")).await;
    match probe {
        Ok(Ok(()) | Err(KubeError::Refused { .. })) => Ok(()),
        Ok(other) => other,
        Err(_) => Err(KubeError::Timeout(REQUEST_TIMEOUT.as_secs())),
    }
}

/// Probes the control plane endpoint in the background, because other machines need it even if this
/// one does not. A reconcile pass never waits for a probe.
#[derive(Default)]
pub struct EndpointMonitor(Arc<Mutex<EndpointProbeState>>);

#[derive(Default)]
struct EndpointProbeState {
    pending: bool,
    last_probe: Option<Instant>,
    failing_since: Option<(Instant, KubeError)>,
}

impl EndpointMonitor {
    /// Returns how long and why the endpoint has been unreachable, if it is, and starts a probe if
    /// one is due. Does nothing unless the machine has `joined` a cluster.
    pub fn poll_outage(
        &self,
        entry: &ConfigEntry,
        joined: bool,
        own_addresses: &[IpAddr],
    ) -> Option<EndpointOutage> {
        let (config, secrets) = (&entry.bundle.config, &entry.bundle.secrets);
        let endpoint_ip = config.control_plane_endpoint().ip();
        let mut probe = lock(&self.0);
        if !joined || endpoint_ip.is_some_and(|ip| own_addresses.contains(&ip)) {
            (probe.last_probe, probe.failing_since) = (None, None);
            return None;
        }
        let interval = if probe.failing_since.is_some() {
            RETRY_INTERVAL
        } else {
            PROBE_INTERVAL
        };
        if !probe.pending
            && probe
                .last_probe
                .is_none_or(|last| last.elapsed() >= interval)
            && let Some(client) = secrets
                .as_ref()
                .and_then(|all| anonymous_client(config, all))
        {
            probe.pending = true;
            let all = Arc::clone(&self.0);
            let is_backend = config.role().is_control_plane();
            tokio::spawn(async move {
                let result = match probe_endpoint(&client).await {
                    // Ignore a timeout on a control plane: some load balancers do not answer their
                    // own backends.
                    Err(why) if !(is_backend && why.is_timeout()) => Err(why),
                    _ => Ok(()),
                };
                lock(&all).record(result);
            });
        }
        // Report the first probe as pending, so that the next reconcile pass runs soon. Later
        // results are picked up by whichever pass comes next.
        let first_pending = (probe.last_probe.is_none() && probe.pending).then(|| {
            (
                0,
                "the control plane endpoint has not responded yet".to_owned(),
            )
        });
        let failure = probe.failing_since.as_ref();
        let failure = failure.map(|(since, why)| (since.elapsed().as_secs(), why.to_string()));
        let (seconds, why) = failure.or(first_pending)?;
        Some(EndpointOutage { seconds, why })
    }
}

impl EndpointProbeState {
    fn record(&mut self, result: Result<(), KubeError>) {
        let now = Instant::now();
        (self.pending, self.last_probe) = (false, Some(now));
        let since = self.failing_since.as_ref().map_or(now, |(since, _)| *since);
        self.failing_since = result.err().map(|why| (since, why));
    }
}

fn lock(probe: &Mutex<EndpointProbeState>) -> MutexGuard<'_, EndpointProbeState> {
    probe.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Checks that no other host uses a virtual IP from the config. Before the cluster is bootstrapped,
/// nothing may respond at these addresses.
pub async fn check_virtual_ips_unused(config: &MachineConfig) -> Result<(), VirtualIpInUse> {
    for virtual_ip in config.virtual_ips() {
        let probe = tokio::time::timeout(
            CONFLICT_PROBE_TIMEOUT,
            TcpStream::connect((virtual_ip, API_SERVER_PORT)),
        )
        .await;
        let in_use = match probe {
            Ok(Err(e)) => e.kind() == std::io::ErrorKind::ConnectionRefused,
            Ok(Ok(_)) => true,
            Err(_) => false,
        };
        if in_use {
            return Err(VirtualIpInUse { virtual_ip });
        }
    }
    Ok(())
}

pub(crate) fn anonymous_client(
    config: &MachineConfig,
    secrets: &ClusterSecrets,
) -> Option<KubeClient> {
    let endpoint = config.control_plane_endpoint();
    let trusted = secrets.kubernetes_ca.as_ref()?.trust_bundle();
    let connector =
        ApiServerConnector::new(endpoint.host(), endpoint.port(), trusted.as_pem(), None);
    connector.ok().map(KubeClient::new)
}

#[cfg(test)]
mod tests {
    mod virtual_ip;

    use super::*;

    #[test]
    fn endpoint_outage_lasts_from_first_failed_probe_until_a_success() {
        let mut probe = EndpointProbeState::default();
        probe.record(Err(KubeError::Timeout(1)));
        let since = probe.failing_since.as_ref().unwrap().0;
        probe.record(Err(KubeError::Timeout(2)));
        assert!(
            matches!(probe.failing_since, Some((start, KubeError::Timeout(2))) if start == since)
        );
        probe.record(Ok(()));
        assert!(probe.failing_since.is_none());
    }
}
