//! The gRPC `GateService`, which evaluates rollout gates without a rollout.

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
        let checked = tokio::time::timeout(QUERY_TIMEOUT, check)
            .await
            .map_err(|_| {
                Status::unavailable(format!(
                    "timed out after {} s reading the gates' objects from the API server",
                    QUERY_TIMEOUT.as_secs()
                ))
            })?;
        match checked {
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
