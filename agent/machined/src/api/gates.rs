//! The gRPC `GateService`, which reports what would hold a rollout, without starting one.

use machine_node::kube::budgets::list_blocked_drains;
use machine_node::upgrade::rollout::cluster::{self, GateError};
use machine_plan::rollout::RolloutGate;
use machined_proto::v1;
use machined_proto::v1::gate_service_server::GateService;
use tonic::{Request, Response, Status};

use super::rollout::messages::parse_options;
use crate::rollout::{QUERY_TIMEOUT, RolloutController};

pub(super) struct GateApi(pub RolloutController);

#[tonic::async_trait]
impl GateService for GateApi {
    async fn check_gates(
        &self,
        request: Request<v1::CheckGatesRequest>,
    ) -> Result<Response<v1::CheckGatesResponse>, Status> {
        let gates = parse_gates(request.into_inner().gates)?;
        let (_, client) = self.0.control_plane_client()?;
        let check = Box::pin(cluster::check_gates(&client, &gates));
        match with_timeout("the gates' objects", check).await? {
            // Another control plane's API server may work.
            Err(error @ GateError::Api { .. }) => Err(Status::unavailable(error.to_string())),
            checked => Ok(Response::new(v1::CheckGatesResponse {
                open: checked.is_ok(),
                reason: checked
                    .err()
                    .map(|error| error.to_string())
                    .unwrap_or_default(),
            })),
        }
    }

    async fn list_blocked_drains(
        &self,
        _: Request<v1::ListBlockedDrainsRequest>,
    ) -> Result<Response<v1::ListBlockedDrainsResponse>, Status> {
        let (_, client) = self.0.control_plane_client()?;
        let query = Box::pin(list_blocked_drains(&client));
        let blocked = with_timeout("the PodDisruptionBudgets", query).await?;
        let mut response = v1::ListBlockedDrainsResponse::default();
        for found in blocked.map_err(|error| Status::unavailable(error.to_string()))? {
            let mut drain = v1::BlockedDrain::default();
            (drain.nodes, drain.reason) = (found.nodes, found.reason);
            response.drains.push(drain);
        }
        Ok(Response::new(response))
    }
}

async fn with_timeout<T>(objects: &str, query: impl Future<Output = T>) -> Result<T, Status> {
    let result = tokio::time::timeout(QUERY_TIMEOUT, query).await;
    result.map_err(|_| {
        Status::unavailable(format!(
            "timed out after {} s reading {objects} from the API server",
            QUERY_TIMEOUT.as_secs()
        ))
    })
}

/// Parses gates with the syntax and the limits of a new rollout.
fn parse_gates(wait_for: Vec<String>) -> Result<Vec<RolloutGate>, Status> {
    let options = v1::RolloutOptions {
        wait_for,
        ..v1::RolloutOptions::default()
    };
    let settings =
        parse_options(&options).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let mut problems = settings.out_of_range_errors();
    problems.extend(
        settings
            .gates
            .iter()
            .find_map(RolloutGate::describe_always_open_mistake),
    );
    if problems.is_empty() {
        Ok(settings.gates)
    } else {
        Err(Status::invalid_argument(problems.join("; ")))
    }
}
