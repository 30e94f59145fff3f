//! The gRPC `TunnelService`, which reports the pod network's WireGuard peers.

use std::sync::Arc;

use machine_node::diagnostics::tunnel::read_tunnel;
use machined_proto::v1;
use machined_proto::v1::tunnel_service_server::TunnelService;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use crate::status::StatusBoard;

/// Limits concurrent reads, because each takes a thread and the kernel's network configuration lock.
static READ_SLOTS: Semaphore = Semaphore::const_new(2);

pub(super) struct TunnelApi(pub(super) Arc<StatusBoard>);

#[tonic::async_trait]
impl TunnelService for TunnelApi {
    async fn get_host_tunnel(
        &self,
        _: Request<v1::GetHostTunnelRequest>,
    ) -> Result<Response<v1::GetHostTunnelResponse>, Status> {
        match read_tunnel_with_node_names(&self.0).await {
            Ok(tunnel) => Ok(Response::new(v1::GetHostTunnelResponse { tunnel })),
            Err(error) => Err(Status::internal(format!("{error:#}"))),
        }
    }
}

/// Reads the tunnel, and names its peers after the Nodes of the last reconcile pass.
pub(super) async fn read_tunnel_with_node_names(
    board: &StatusBoard,
) -> anyhow::Result<Option<v1::HostTunnel>> {
    let _slot = READ_SLOTS.acquire().await?;
    let nodes = board
        .last_pass()
        .and_then(|pass| pass.observed.kube.peers.seen().cloned());
    read_tunnel(nodes.as_deref().unwrap_or_default()).await
}
