//! The gRPC `TakeoverService`, which retires the old machines of a cluster that is being taken over.

use machine_node::retirement::{RetirementError, RetiringMachine};
use machine_plan::kube::drain::DrainLimits;
use machined_proto::v1;
use machined_proto::v1::takeover_service_server::TakeoverService;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::audit::AuditRecord;
use super::{ApiContext, peer_of, run_to_completion};

#[derive(Clone)]
pub(super) struct TakeoverApi {
    pub context: ApiContext,
    /// Ends a drain when the agent stops.
    pub stop: CancellationToken,
}

#[tonic::async_trait]
impl TakeoverService for TakeoverApi {
    async fn inspect_old_machine(
        &self,
        request: Request<v1::InspectOldMachineRequest>,
    ) -> Result<Response<v1::InspectOldMachineResponse>, Status> {
        let machine = self.find(&request.into_inner().name).await?;
        let ports = machine.probe_ports().await;
        let drained = machine.is_drained().await.map_err(to_status)?;
        Ok(Response::new(v1::InspectOldMachineResponse {
            drained,
            responds: ports.responds,
            kubelet_listens: ports.kubelet,
            api_server_listens: ports.api_server,
            etcd_listens: ports.etcd,
        }))
    }

    type DrainOldNodeStream = UnboundedReceiverStream<Result<v1::DrainOldNodeResponse, Status>>;

    async fn drain_old_node(
        &self,
        request: Request<v1::DrainOldNodeRequest>,
    ) -> Result<Response<Self::DrainOldNodeStream>, Status> {
        let record = AuditRecord::new(&peer_of(&request)?, "DrainOldNode");
        let request = request.into_inner();
        let found = self.find(&request.name).await;
        let machine = self.audited(record, &request.name, found).await?;
        let limits = DrainLimits::from_seconds(
            request.drain_seconds,
            request.budget_seconds,
            request.max_grace_seconds,
        );
        let (sender, receiver) = mpsc::unbounded_channel();
        let stop = self.stop.clone();
        tokio::spawn(async move {
            // Sending fails only if the client has disconnected, which ends the drain.
            let report = |message: String| {
                let _ = sender.send(Ok(v1::DrainOldNodeResponse { message }));
            };
            let failure = tokio::select! {
                drained = Box::pin(machine.drain(limits, &report)) => {
                    drained.err().map(|error| Status::aborted(error.to_string()))
                }
                () = stop.cancelled() => Some(Status::unavailable("the agent is stopping")),
                () = sender.closed() => None,
            };
            if let Some(status) = failure {
                let _ = sender.send(Err(status));
            }
        });
        Ok(Response::new(UnboundedReceiverStream::new(receiver)))
    }

    async fn retire_old_member(
        &self,
        request: Request<v1::RetireOldMemberRequest>,
    ) -> Result<Response<v1::RetireOldMemberResponse>, Status> {
        let record = AuditRecord::new(&peer_of(&request)?, "RetireOldMember");
        let (this, request) = (self.clone(), request.into_inner());
        run_to_completion(async move {
            let mut result = match this.find(&request.name).await {
                Ok(machine) => Box::pin(machine.retire_member(request.dry_run))
                    .await
                    .map_err(to_status),
                Err(status) => Err(status),
            };
            if !request.dry_run {
                this.context.wake.wake();
                result = this.audited(record, &request.name, result).await;
            }
            Ok(Response::new(v1::RetireOldMemberResponse {
                needed_for_quorum: result?,
            }))
        })
        .await
    }

    async fn delete_old_node(
        &self,
        request: Request<v1::DeleteOldNodeRequest>,
    ) -> Result<Response<v1::DeleteOldNodeResponse>, Status> {
        let record = AuditRecord::new(&peer_of(&request)?, "DeleteOldNode");
        let (this, name) = (self.clone(), request.into_inner().name);
        run_to_completion(async move {
            let result = match this.find(&name).await {
                Ok(machine) => Box::pin(machine.delete_node()).await.map_err(to_status),
                Err(status) => Err(status),
            };
            this.audited(record, &name, result).await?;
            Ok(Response::new(v1::DeleteOldNodeResponse {}))
        })
        .await
    }
}

impl TakeoverApi {
    async fn find(&self, name: &str) -> Result<RetiringMachine, Status> {
        let takes_over = self.context.ledger.active_config().is_some_and(|entry| {
            let config = &entry.bundle.config;
            config.role().is_control_plane() && config.takeover().is_some()
        });
        if !takes_over {
            return Err(Status::failed_precondition(
                "only a control plane whose config has cluster.takeover can retire an old machine",
            ));
        }
        let (entry, client) = self.context.rollouts.control_plane_client()?;
        let found = Box::pin(RetiringMachine::find(&entry.bundle.config, client, name)).await;
        found.map_err(to_status)
    }

    async fn audited<T>(
        &self,
        record: AuditRecord,
        name: &str,
        result: Result<T, Status>,
    ) -> Result<T, Status> {
        let record = record.with_object(format!("old machine {name:.253}"));
        let audit = &self.context.audit;
        match result {
            Ok(value) => audit.log_change(record).await.map(|()| value),
            Err(status) => {
                audit.log_best_effort(record.with_error(&status)).await;
                Err(status)
            }
        }
    }
}

fn to_status(error: RetirementError) -> Status {
    match error {
        RetirementError::Refused { .. } => Status::failed_precondition(error.to_string()),
        _ => Status::unavailable(error.to_string()),
    }
}
