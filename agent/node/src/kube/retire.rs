//! Shuts down a control plane's components before anything else on the machine stops. Their
//! manifests are already removed; this module waits for the pods to exit and releases their leases.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use machine_plan::health::probe::Probe;
use machine_plan::render::LEADER_ELECTED_COMPONENTS;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::NodeError;
use crate::kube::{ClusterAccess, KubeApi, KubeClient, KubeError, leases};

/// How long to wait for a static pod to exit. Its grace period is 30 s, and kubelet rescans the
/// manifest directory after 20 s if it missed the change.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between checks whether a component is still listening.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The timeout for connecting to a component on localhost.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until the controller manager and the scheduler have exited.
///
/// # Errors
///
/// Fails if either is still running after a minute.
pub async fn wait_for_controllers_exit() -> Result<(), NodeError> {
    for (name, port) in LEADER_ELECTED_COMPONENTS {
        let ended = async {
            while may_be_listening_on_localhost(port).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        timeout(EXIT_TIMEOUT, ended)
            .await
            .map_err(|_| exit_timeout_error(name))?;
    }
    Ok(())
}

/// Waits until the local API server no longer listens.
///
/// # Errors
///
/// Fails if it is still listening after a minute.
pub async fn wait_for_api_server_exit(
    kube: &KubeApi,
    access: &ClusterAccess,
) -> Result<(), NodeError> {
    let ended = async {
        while kube.probe_api_server_readiness(access).await != Probe::Absent {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    timeout(EXIT_TIMEOUT, ended)
        .await
        .map_err(|_| exit_timeout_error("kube-apiserver"))
}

/// Waits for pods to exit, but gives up if kubelet stops, because nothing would stop the pods then.
///
/// # Errors
///
/// Returns the error of `ended`, or an error that kubelet is not running.
pub async fn wait_unless_kubelet_stops(
    ended: impl Future<Output = Result<(), NodeError>>,
    kubelet_stopped: impl Future<Output = ()>,
) -> Result<(), NodeError> {
    tokio::select! {
        biased;
        ended = ended => ended,
        () = kubelet_stopped => Err(NodeError::KubeletStoppedBeforePods),
    }
}

/// Releases the leases of this machine's stopped controllers, so that other control planes take
/// over immediately. After a power cut, a lease instead expires 15 s after its last renewal.
///
/// # Errors
///
/// Fails if the API request for either lease fails. The other lease is still released.
pub async fn release_controller_leases(
    client: Result<KubeClient, KubeError>,
    hostname: &str,
) -> Result<(), NodeError> {
    let fail = |object: String, why| NodeError::Kube {
        operation: "release",
        object,
        why,
    };
    let client = client.map_err(|why| fail("leases".to_owned(), why.to_string()))?;
    let mut result = Ok(());
    for (name, _) in LEADER_ELECTED_COMPONENTS {
        let done =
            leases::release_lease(&client, name, |holder| is_holder_on_host(holder, hostname))
                .await;
        let done = done.map_err(|e| fail(format!("lease {name}"), e.to_string()));
        result = result.and(done);
    }
    result
}

/// Whether a lease holder is a controller on this machine. Its identity is the hostname, an
/// underscore and a per-process ID.
fn is_holder_on_host(holder: &str, hostname: &str) -> bool {
    let rest = holder.strip_prefix(hostname);
    rest.is_some_and(|rest| rest.starts_with('_'))
}

pub(crate) async fn may_be_listening_on_localhost(port: u16) -> bool {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let refused = |tried: std::io::Result<TcpStream>| {
        tried.is_err_and(|e| e.kind() == std::io::ErrorKind::ConnectionRefused)
    };
    !timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
        .await
        .is_ok_and(refused)
}

fn exit_timeout_error(name: &str) -> NodeError {
    NodeError::PodStillRunning {
        name: name.to_owned(),
        seconds: EXIT_TIMEOUT.as_secs(),
    }
}

#[cfg(test)]
mod tests;
