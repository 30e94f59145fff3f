//! The cluster's endpoint, asked as a stranger: whether a cluster of ours is there.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use machine_config::{ClusterSecrets, MachineConfig};
use machine_plan::observed::EndpointSilence;
use machine_plan::render::API_PORT;
use tokio::net::TcpStream;

use crate::kube::{Connector, Error, KubeClient};
use crate::ledger::Entry;

/// The longest the question may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a host of the same network may take to answer.
const ANYBODY: Duration = Duration::from_secs(3);

/// How often a machine that has joined asks, and how often where nobody answered.
const EVERY: Duration = Duration::from_secs(60);
const AGAIN: Duration = Duration::from_secs(10);

/// Whether an API server answers there that this cluster's authority vouches for.
/// Whatever it answers, a refusal too, it has a cluster behind it. Nobody there, or
/// somebody of another cluster, is no.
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

/// Whether others still find the cluster: this machine may not need the endpoint itself. No look waits for an answer.
#[derive(Default)]
pub struct EndpointMemory(Arc<Mutex<Asked>>);

#[derive(Default)]
struct Asked {
    pending: bool,
    last: Option<Instant>,
    silent: Option<(Instant, String)>,
}

impl EndpointMemory {
    /// What is known, and the next question where it is time for one. `joined`: whether there is a cluster to find.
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
                    // Some load balancers do not answer who is behind them.
                    Err(why) if !(behind && why.is_silence()) => Err(why.to_string()),
                    _ => Ok(()),
                };
                lock(&all).note(answer);
            });
        }
        // The first answer is looked for soon, and later ones when there is another reason to look.
        let begins =
            (asked.last.is_none() && asked.pending).then(|| (0, "no answer yet".to_owned()));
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

/// Before a cluster has begun nobody holds the address that control planes are to hold by turns.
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
                "another host has cluster.virtualIP ({shared}) already: it would lose its connections; choose an address \
                 that nobody has"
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
