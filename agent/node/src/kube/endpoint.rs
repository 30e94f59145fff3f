//! Probes the control plane endpoint without client credentials, to learn whether this cluster
//! responds there.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use machine_config::{ClusterSecrets, MachineConfig};
use machine_plan::observed::EndpointSilence;
use machine_plan::render::API_PORT;
use tokio::net::TcpStream;

use crate::kube::{Connector, Error, KubeClient};
use crate::ledger::Entry;

/// The timeout for one probe of the endpoint.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for a host on the local network to respond at a virtual IP.
const ANYBODY: Duration = Duration::from_secs(3);

/// How often a machine that has joined the cluster probes the endpoint.
const EVERY: Duration = Duration::from_secs(60);
/// How often the endpoint is probed after a failed probe.
const AGAIN: Duration = Duration::from_secs(10);

/// Whether an API server with a certificate from this cluster's CA responds at the endpoint. Any
/// HTTP response counts, including an error status. A server of another cluster does not count.
pub async fn answers(config: &MachineConfig, secrets: &ClusterSecrets) -> bool {
    match client(config, secrets) {
        Some(client) => says(&client).await.is_ok(),
        None => false,
    }
}

async fn says(client: &KubeClient) -> Result<(), Error> {
    let asked = tokio::time::timeout(REQUEST_TIMEOUT, client.check("/version")).await;
    match asked {
        Ok(Ok(()) | Err(Error::Refused { .. })) => Ok(()),
        Ok(other) => other,
        Err(_) => Err(Error::Slow(REQUEST_TIMEOUT.as_secs())),
    }
}

/// Probes the control plane endpoint in the background, because other machines need it even if this
/// one does not. A reconcile pass never waits for a probe.
#[derive(Default)]
pub struct EndpointMemory(Arc<Mutex<Asked>>);

#[derive(Default)]
struct Asked {
    pending: bool,
    last: Option<Instant>,
    silent: Option<(Instant, String)>,
}

impl EndpointMemory {
    /// Returns how long and why the endpoint has been unreachable, if it is, and starts a probe if
    /// one is due. Does nothing unless the machine has `joined` a cluster.
    pub fn look(&self, entry: &Entry, joined: bool, own: &[IpAddr]) -> Option<EndpointSilence> {
        let (config, secrets) = (&entry.bundle.config, &entry.bundle.secrets);
        let here = config.control_plane_endpoint().ip();
        let mut asked = lock(&self.0);
        if !joined || here.is_some_and(|ip| own.contains(&ip)) {
            (asked.last, asked.silent) = (None, None);
            return None;
        }
        let pause = if asked.silent.is_some() { AGAIN } else { EVERY };
        if !asked.pending
            && asked.last.is_none_or(|last| last.elapsed() >= pause)
            && let Some(client) = secrets.as_ref().and_then(|all| client(config, all))
        {
            asked.pending = true;
            let all = Arc::clone(&self.0);
            let behind = config.role().is_control_plane();
            tokio::spawn(async move {
                let answer = match says(&client).await {
                    // Ignore a timeout on a control plane: some load balancers do not answer their
                    // own backends.
                    Err(why) if !(behind && why.is_silence()) => Err(why.to_string()),
                    _ => Ok(()),
                };
                lock(&all).note(answer);
            });
        }
        // Report the first probe as pending, so that the next reconcile pass runs soon. Later
        // results are picked up by whichever pass comes next.
        let begins =
            (asked.last.is_none() && asked.pending).then(|| (0, "the endpoint has not responded yet".to_owned()));
        let silent = asked.silent.as_ref();
        let silent = silent.map(|(since, why)| (since.elapsed().as_secs(), why.clone()));
        let (seconds, why) = silent.or(begins)?;
        Some(EndpointSilence { seconds, why })
    }
}

impl Asked {
    fn note(&mut self, answer: Result<(), String>) {
        let now = Instant::now();
        (self.pending, self.last) = (false, Some(now));
        let since = self.silent.as_ref().map_or(now, |(since, _)| *since);
        self.silent = answer.err().map(|why| (since, why));
    }
}

fn lock(asked: &Mutex<Asked>) -> MutexGuard<'_, Asked> {
    asked.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Checks that no other host uses a virtual IP from the config. Before the cluster is bootstrapped,
/// nothing may respond at these addresses.
pub async fn is_free(config: &MachineConfig) -> Result<(), String> {
    for shared in config.virtual_ips() {
        let asked = tokio::time::timeout(ANYBODY, TcpStream::connect((shared, API_PORT))).await;
        let there = match asked {
            Ok(Err(e)) => e.kind() == std::io::ErrorKind::ConnectionRefused,
            Ok(Ok(_)) => true,
            Err(_) => false,
        };
        if there {
            return Err(format!(
                "another host already uses cluster.virtualIP ({shared}) and would lose its connections; choose an unused address"
            ));
        }
    }
    Ok(())
}

pub(crate) fn client(config: &MachineConfig, secrets: &ClusterSecrets) -> Option<KubeClient> {
    let at = config.control_plane_endpoint();
    let authority = &secrets.kubernetes_ca.as_ref()?.certificate;
    let connector = Connector::new(at.host(), at.port(), authority, None);
    connector.ok().map(KubeClient::new)
}

#[cfg(test)]
mod tests {
    mod virtual_ip;

    use super::*;

    #[test]
    fn silence_lasts_from_the_first_question_to_an_answer() {
        let mut asked = Asked::default();
        asked.note(Err("one".to_owned()));
        let since = asked.silent.clone().unwrap().0;
        asked.note(Err("two".to_owned()));
        assert_eq!(asked.silent, Some((since, "two".to_owned())));
        asked.note(Ok(()));
        assert_eq!(asked.silent, None);
    }
}
