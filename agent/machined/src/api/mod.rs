//! The machine API: its server, and which role may call what.
//!
//! A machine without a config runs [`maintain`]; one with a config runs [`serve`]. Both take the
//! same listening socket, so the port never closes in between.

pub mod audit;
pub mod authz;
mod budget;
mod certificate;
mod config;
pub mod control;
mod convert;
mod deadline;
mod document;
pub mod enrolment;
mod etcd;
mod events;
mod kubeconfig;
mod limited;
mod listen;
mod logs;
mod machine;
mod metrics;
pub mod peer;
mod rollout;
mod server;
pub mod tls;
mod tokens;
mod validity;

use std::sync::Arc;

use machine_node::host::journal::Journal;
use machine_node::ledger::Ledger;
use machine_node::node::orders::Orders;
use machined_proto::v1;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use crate::rollout::Rollouts;
use crate::status::Board;
use crate::wake::Wake;
pub use audit::Audit;
pub use control::NodeControl;
pub use enrolment::{Anchor, Ended, first_config, maintain};
use peer::Peer;
pub use server::bind;
pub use tls::{Credentials, ServerTls, TlsError};

/// Why the API does not serve.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// No way to present itself.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// No code could be made.
    #[error("cannot make an enrolment code")]
    Code(#[source] machine_pki::PkiError),
    /// The HTTP/2 server gave up.
    #[error("the machine API's server failed")]
    Server(#[from] tonic::transport::Error),
}

/// A service as the API shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceState {
    /// Full unit name, such as "kubelet.service".
    pub name: String,
    /// systemd's ActiveState.
    pub active_state: String,
    /// systemd's SubState.
    pub sub_state: String,
    /// systemd's Result.
    pub result: String,
    /// systemd's NRestarts.
    pub restarts: u32,
}

/// What a configured machine's API works on.
#[derive(Clone)]
pub struct Parts {
    /// Documents and orders.
    pub ledger: Arc<Ledger>,
    /// Status and events.
    pub board: Arc<Board>,
    /// Called after each change of the ledger.
    pub wake: Wake,
    /// Effects.
    pub control: Arc<dyn NodeControl>,
    /// The order to go down.
    pub orders: Arc<Orders>,
    /// The cluster's rollout.
    pub rollouts: Rollouts,
    /// Where mutating calls are written down.
    pub audit: Audit,
    /// Where logs come from.
    pub journal: Journal,
}

/// Serves the machine API until `stop`. `front` may be exchanged all the while.
pub async fn serve(
    listener: Arc<TcpListener>,
    front: Arc<ServerTls>,
    parts: Parts,
    stop: CancellationToken,
) -> Result<(), ApiError> {
    let guard = authz::Guard {
        rule: authz::check,
        audit: parts.audit.clone(),
    };
    let routes = machine::routes(parts, &stop).await;
    Ok(server::run(listener, front, guard, routes, stop).await?)
}

/// The peer that [`listen`] put beside the request.
fn peer_of<T>(request: &Request<T>) -> Result<Peer, Status> {
    let peer = request.extensions().get::<Peer>().cloned();
    peer.ok_or_else(|| Status::internal("the connection is not known"))
}

/// Runs a mutation to its end even when the caller hangs up or the deadline passes: what is begun
/// is finished and written down.
async fn complete<T: Send + 'static>(
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::spawn(work).await;
    done.unwrap_or_else(|e| Err(Status::internal(format!("the work did not end: {e}"))))
}

impl From<ServiceState> for v1::Service {
    fn from(service: ServiceState) -> Self {
        Self {
            name: service.name,
            active_state: service.active_state,
            sub_state: service.sub_state,
            result: service.result,
            restarts: service.restarts,
        }
    }
}

#[cfg(test)]
pub(crate) mod fixture;
#[cfg(test)]
mod tests;
