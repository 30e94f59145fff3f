//! Calls the machined control plane that carries out the steps of a retirement.

use machined_proto::v1;
use tonic::{Code, Response, Status};

use crate::client::connection::ApiConnection;
use crate::client::target::Target;
use crate::failure::{Failure, FailureKind};
use crate::options::drain::DrainArgs;
use crate::takeover::file::TakeoverFile;
use crate::takeover::inventory::first_success;
use crate::wait::ProgressPrinter;

/// A connection to a control plane whose API server works, and its view of the old machine.
pub(crate) struct RetiringAgent {
    link: ApiConnection,
    old_name: String,
    pub probe: v1::InspectOldMachineResponse,
}

impl RetiringAgent {
    /// Returns the first of the control planes that inspects the old machine.
    pub(crate) async fn connect(
        cluster: &TakeoverFile,
        targets: &[Target],
        old_name: &str,
    ) -> Result<Self, Failure> {
        let attempts = targets
            .iter()
            .map(|target| Self::inspect(cluster, target, old_name));
        first_success(attempts).await
    }

    async fn inspect(
        cluster: &TakeoverFile,
        target: &Target,
        old_name: &str,
    ) -> Result<Self, Failure> {
        let link = cluster.connect_configured(target).await?;
        let mut client = link.takeover_client();
        let call = client.inspect_old_machine(v1::InspectOldMachineRequest {
            name: old_name.to_owned(),
        });
        let probe = await_guarded(&link, "inspect the old machine", call).await?;
        Ok(Self {
            link,
            old_name: old_name.to_owned(),
            probe,
        })
    }

    /// Returns why a gate is closed, or `None` if all gates are open.
    pub(crate) async fn closed_gate(&self, gates: Vec<String>) -> Result<Option<String>, Failure> {
        let mut client = self.link.gate_client();
        let call = client.check_gates(v1::CheckGatesRequest { gates });
        let response = self.link.await_response("check the gates", call).await?;
        Ok((!response.open).then_some(response.reason))
    }

    /// Drains the old machine. The agent ends the stream when the limits are reached.
    pub(crate) async fn drain(
        &self,
        limits: &DrainArgs,
        progress: &mut ProgressPrinter,
    ) -> Result<(), Failure> {
        const OPERATION: &str = "drain the old machine";
        let mut client = self.link.takeover_client();
        let call = client.drain_old_node(v1::DrainOldNodeRequest {
            name: self.old_name.clone(),
            drain_seconds: limits.drain_timeout_seconds(),
            budget_seconds: limits.disruption_budget_timeout_seconds(),
            max_grace_seconds: limits.max_grace_seconds(),
        });
        let mut stream = await_guarded(&self.link, OPERATION, call).await?;
        loop {
            let next = progress
                .run_with_still_waiting_messages("the drain", stream.message())
                .await;
            match next {
                Ok(Some(event)) => progress.print_if_changed("drain", &event.message),
                Ok(None) => return Ok(()),
                Err(status) if status.code() == Code::Aborted => {
                    return Err(Failure::failed(status.message()).with_next_step(
                        "the Node stays cordoned; resolve the cause and repeat the command, or if \
                         its kubelet is broken, power the machine off and pass --powered-off",
                    ));
                }
                Err(status) => return Err(self.link.grpc_status_to_failure(OPERATION, &status)),
            }
        }
    }

    /// Moves etcd's leadership, and removes the member if the old API server has stopped. Returns
    /// whether etcd's quorum still depends on the member.
    pub(crate) async fn retire_member(&self, dry_run: bool) -> Result<bool, Failure> {
        let mut client = self.link.takeover_client();
        let call = client.retire_old_member(v1::RetireOldMemberRequest {
            name: self.old_name.clone(),
            dry_run,
        });
        let response = await_guarded(&self.link, "retire the etcd member", call).await?;
        Ok(response.needed_for_quorum)
    }

    pub(crate) async fn delete_node(&self) -> Result<(), Failure> {
        let mut client = self.link.takeover_client();
        let call = client.delete_old_node(v1::DeleteOldNodeRequest {
            name: self.old_name.clone(),
        });
        await_guarded(&self.link, "delete the Node", call).await?;
        Ok(())
    }
}

/// Awaits a response, and gives a refusal by the agent's guards the exit code of the other guards.
async fn await_guarded<T>(
    link: &ApiConnection,
    operation: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    let response = async {
        call.await.map(Response::into_inner).map_err(|status| {
            let mut failure = link.grpc_status_to_failure(operation, &status);
            if status.code() == Code::FailedPrecondition {
                failure.kind = FailureKind::Refused;
            }
            failure
        })
    };
    link.with_call_timeout(operation, Box::pin(response)).await
}
