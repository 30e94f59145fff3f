//! Shuts down a control plane's components before anything else on the machine stops. Their
//! manifests are already removed; this module waits for the pods to exit and releases their leases.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use machine_plan::observed::Probe;
use machine_plan::render::CONTROLLERS;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::NodeError;
use crate::kube::{ClusterAccess, Kube, KubeClient, leases};

/// How long to wait for a static pod to exit. Its grace period is 30 s, and kubelet rescans the
/// manifest directory after 20 s if it missed the change.
const END: Duration = Duration::from_secs(60);

/// The interval between checks whether a component is still listening.
const LOOKS: Duration = Duration::from_millis(250);

/// The timeout for connecting to a component on localhost.
const CONNECT: Duration = Duration::from_secs(1);

/// Waits until the controller manager and the scheduler have exited.
///
/// # Errors
///
/// Fails if either is still running after a minute.
pub async fn controllers_end() -> Result<(), NodeError> {
    for (name, port) in CONTROLLERS {
        let ended = async {
            while listens(port).await {
                tokio::time::sleep(LOOKS).await;
            }
        };
        timeout(END, ended).await.map_err(|_| late(name))?;
    }
    Ok(())
}

/// Waits until the local API server no longer listens.
///
/// # Errors
///
/// Fails if it is still listening after a minute.
pub async fn api_server_ends(kube: &Kube, access: &ClusterAccess) -> Result<(), NodeError> {
    let ended = async {
        while kube.ready(access).await != Probe::Absent {
            tokio::time::sleep(LOOKS).await;
        }
    };
    timeout(END, ended)
        .await
        .map_err(|_| late("kube-apiserver"))
}

/// Waits for pods to exit, but gives up if kubelet stops, because nothing would stop the pods then.
///
/// # Errors
///
/// Returns the error of `ended`, or an error that kubelet is not running.
pub async fn unless_left_alone(
    ended: impl Future<Output = Result<(), NodeError>>,
    kubelet_away: impl Future<Output = ()>,
) -> Result<(), NodeError> {
    tokio::select! {
        biased;
        ended = ended => ended,
        () = kubelet_away => Err(NodeError::Kube {
            operation: "wait for the shutdown of",
            object: "pods".to_owned(),
            why: "kubelet is not running and cannot stop the pods; the machine shuts down with the pods still running".to_owned(),
        }),
    }
}

/// Releases the leases of this machine's stopped controllers, so that other control planes take
/// over immediately. After a power cut, a lease instead expires 15 s after its last renewal.
///
/// # Errors
///
/// Fails if the API request for either lease fails. The other lease is still released.
pub async fn give_leases_up(
    client: Result<KubeClient, String>,
    hostname: &str,
) -> Result<(), NodeError> {
    let fail = |object: String, why| NodeError::Kube {
        operation: "release",
        object,
        why,
    };
    let client = client.map_err(|why| fail("leases".to_owned(), why))?;
    let mut given = Ok(());
    for (name, _) in CONTROLLERS {
        let done = leases::give_up(&client, name, |holder| is_of(holder, hostname)).await;
        let done = done.map_err(|e| fail(format!("lease {name}"), e.to_string()));
        given = given.and(done);
    }
    given
}

/// Whether a lease holder is a controller on this machine. Its identity is the hostname, an
/// underscore and a per-process ID.
fn is_of(holder: &str, hostname: &str) -> bool {
    let rest = holder.strip_prefix(hostname);
    rest.is_some_and(|rest| rest.starts_with('_'))
}

pub(crate) async fn listens(port: u16) -> bool {
    let at = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let refused = |tried: std::io::Result<TcpStream>| {
        tried.is_err_and(|e| e.kind() == std::io::ErrorKind::ConnectionRefused)
    };
    !timeout(CONNECT, TcpStream::connect(at))
        .await
        .is_ok_and(refused)
}

fn late(name: &str) -> NodeError {
    NodeError::Kube {
        operation: "wait for the shutdown of",
        object: format!("pod {name}"),
        why: format!(
            "the pod is still running after {} s; the machine shuts down anyway",
            END.as_secs()
        ),
    }
}

#[cfg(test)]
mod tests;
