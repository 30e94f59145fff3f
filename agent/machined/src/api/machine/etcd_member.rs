//! Handlers for the calls that change etcd's membership or state. Each change is recorded in the
//! audit log.

use std::sync::Arc;

use machine_config::Endpoint;
use machine_plan::etcd::membership::MemberId;
use machine_plan::etcd::operation::{EtcdOperationKind, RecoverySource};
use machined_proto::v1;
use machined_proto::v1::etcd_recover_request::Part;
use tonic::{Response, Status, Streaming};

use super::{MachineHandler, RpcResult};
use crate::api::audit::AuditRecord;
use crate::api::peer::Peer;
use crate::api::{convert, document, etcd, run_to_completion};

impl MachineHandler {
    /// Fails with a hint if the cluster's etcd is external, or runs on dedicated machines that do
    /// not include this one.
    pub(super) fn require_local_etcd(&self) -> Result<(), Status> {
        let current = self.parts.ledger.active_config();
        if let Some(config) = current.as_ref().map(|c| &c.bundle.config)
            && let Some(members) = config
                .dedicated_etcd_addresses()
                .filter(|_| !config.has_etcd_member())
        {
            let at: Vec<_> = members.iter().map(ToString::to_string).collect();
            let message =
                "etcd runs on dedicated machines, and this machine is not one of them".to_owned();
            let hint = format!(
                "send the request to one of the etcd machines: {}",
                at.join(", ")
            );
            return Err(convert::config_field_conflict_status(
                "cluster.etcd.members",
                message,
                &hint,
            ));
        }
        let external = current
            .as_ref()
            .and_then(|c| c.bundle.config.external_etcd_endpoints());
        let Some(endpoints) = external else {
            return Ok(());
        };
        let urls: Vec<_> = endpoints.iter().map(Endpoint::url).collect();
        let message = "etcd is external: no machine in this cluster runs an etcd member".to_owned();
        let hint = format!(
            "contact the operators of the external etcd at {}",
            urls.join(", ")
        );
        Err(convert::config_field_conflict_status(
            "cluster.etcd.external",
            message,
            &hint,
        ))
    }

    pub(super) async fn handle_remove_member(
        &self,
        peer: Peer,
        request: v1::EtcdRemoveMemberRequest,
    ) -> RpcResult<v1::EtcdRemoveMemberResponse> {
        let removed = async {
            self.require_local_etcd()?;
            etcd::remove_dead_member(&*self.parts.control, &request).await
        };
        let result = removed.await;
        let id = MemberId(request.id);
        let record =
            AuditRecord::new(&peer, "EtcdRemoveMember").with_object(format!("member {id}"));
        let name = self
            .write_result_to_audit_log(record, result, |_| None)
            .await?;
        let event = format!("removed by {}", peer.audit_name());
        let object = format!("etcd member {name}");
        self.parts.board.emit_event("order", object, event);
        Ok(Response::new(v1::EtcdRemoveMemberResponse { name }))
    }

    pub(super) async fn handle_forfeit_leadership(
        &self,
        peer: Peer,
    ) -> RpcResult<v1::EtcdForfeitLeadershipResponse> {
        let forfeited = async {
            self.require_local_etcd()?;
            self.parts
                .control
                .forfeit_leadership()
                .await
                .map_err(|e| Status::unavailable(e.to_string()))
        };
        let result = forfeited.await;
        let record = AuditRecord::new(&peer, "EtcdForfeitLeadership");
        let leader = self
            .write_result_to_audit_log(record, result, |_| None)
            .await?;
        let leader = leader.unwrap_or_default();
        Ok(Response::new(v1::EtcdForfeitLeadershipResponse { leader }))
    }

    pub(super) async fn handle_etcd_alarms(
        &self,
        peer: Peer,
        request: v1::EtcdAlarmsRequest,
    ) -> RpcResult<v1::EtcdAlarmsResponse> {
        let checked = async {
            self.require_local_etcd()?;
            etcd::maintenance::list_or_disarm_alarms(&*self.parts.control, request).await
        };
        let result = checked.await;
        if !request.disarm {
            return result.map(Response::new);
        }
        let record = AuditRecord::new(&peer, "EtcdAlarms").with_object("disarm");
        let alarms = self
            .write_result_to_audit_log(record, result, |_| None)
            .await?;
        Ok(Response::new(alarms))
    }

    pub(super) async fn handle_etcd_leave(
        &self,
        peer: Peer,
        request: v1::EtcdLeaveRequest,
    ) -> RpcResult<v1::EtcdLeaveResponse> {
        let stored = async {
            self.require_local_etcd()?;
            let force = request.force;
            let verb = etcd::operations::check_leave_or_discard_data(&*self.parts.control, request)
                .await?;
            self.store_etcd_operation((verb, force), &peer).await
        };
        let result = stored.await;
        let record = AuditRecord::new(&peer, "EtcdLeave");
        let operation = self
            .write_result_to_audit_log(record, result, |_| None)
            .await?;
        Ok(Response::new(v1::EtcdLeaveResponse { order: operation }))
    }

    pub(super) async fn handle_etcd_join(&self, peer: Peer) -> RpcResult<v1::EtcdJoinResponse> {
        let ledger = Arc::clone(&self.parts.ledger);
        let cleared = async {
            self.require_local_etcd()?;
            etcd::operations::check_can_cancel_operation(&*self.parts.control, &ledger).await?;
            let cleared = document::run_blocking(move || ledger.cancel_etcd_operation()).await?;
            cleared.map_err(|e| convert::ledger_error_status(&e))?;
            let cancelled = self.parts.control.cancel_bootstrap().await;
            cancelled.map_err(|e| Status::unavailable(e.to_string()))
        };
        let result = cleared.await;
        let record = AuditRecord::new(&peer, "EtcdJoin");
        self.write_result_to_audit_log(record, result, |()| None)
            .await?;
        self.parts.wake.wake();
        Ok(Response::new(v1::EtcdJoinResponse {}))
    }

    /// Runs all checks and receives the whole snapshot before it stores the recovery operation.
    /// Nothing is changed until the operation is stored.
    pub(super) async fn handle_etcd_recover(
        &self,
        peer: Peer,
        mut parts: Streaming<v1::EtcdRecoverRequest>,
    ) -> RpcResult<v1::EtcdRecoverResponse> {
        let first =
            tokio::time::timeout(etcd::operations::UPLOAD_IDLE_TIMEOUT, parts.message()).await;
        let first = first.map_err(|_| {
            Status::deadline_exceeded(
                "cannot recover etcd: the client did not send the recovery options within a minute",
            )
        })?;
        let first = first?.and_then(|first| first.part);
        let Some(Part::Wish(options)) = first else {
            return Err(Status::invalid_argument(
                "invalid etcd recovery request: the first message must contain the recovery options (the wish field)",
            ));
        };
        let checked = async {
            self.require_local_etcd()?;
            etcd::operations::plan_recovery(&*self.parts.control, &self.parts.ledger, &options)
                .await
        };
        let checked = checked.await;
        if options.dry_run {
            return checked.map(|(_, plan)| Response::new(plan));
        }
        let record = AuditRecord::new(&peer, "EtcdRecover");
        let checked = checked.and_then(|(from, plan)| {
            if plan.refused.is_empty() {
                return Ok((from, plan));
            }
            Err(Status::failed_precondition(plan.refused))
        });
        let received = async {
            let (from, plan) = checked?;
            if matches!(from, RecoverySource::Snapshot { .. }) {
                etcd::operations::receive_snapshot(&self.parts.ledger, &options, parts).await?;
                // Check again: the upload may have taken minutes, and someone else may have
                // recovered the cluster meanwhile.
                let control = &*self.parts.control;
                let recheck =
                    etcd::operations::plan_recovery(control, &self.parts.ledger, &options);
                let (_, recheck) = recheck.await?;
                if !recheck.refused.is_empty() {
                    return Err(Status::failed_precondition(recheck.refused));
                }
            }
            Ok((from, plan))
        };
        let (this, received) = (self.clone(), received.await);
        run_to_completion(async move {
            let stored = match received {
                Ok((from, plan)) => {
                    let operation = (EtcdOperationKind::Recover(from), options.force);
                    let operation = this.store_etcd_operation(operation, &peer).await;
                    operation.map(|operation| v1::EtcdRecoverResponse {
                        order: operation,
                        ..plan
                    })
                }
                Err(status) => Err(status),
            };
            let response = this
                .write_result_to_audit_log(record, stored, |_| None)
                .await?;
            Ok(Response::new(response))
        })
        .await
    }

    async fn store_etcd_operation(
        &self,
        operation: (EtcdOperationKind, bool),
        peer: &Peer,
    ) -> Result<String, Status> {
        let current = self.parts.ledger.active_config();
        if !current.is_some_and(|entry| entry.bundle.config.has_etcd_member()) {
            return Err(Status::failed_precondition(
                "cannot start the etcd operation: this machine is not configured to run an etcd member",
            ));
        }
        let (ledger, by) = (Arc::clone(&self.parts.ledger), peer.audit_name());
        let operation =
            document::run_blocking(move || ledger.request_etcd_operation(operation, &by)).await?;
        let operation = operation.map_err(|e| convert::ledger_error_status(&e))?;
        let event = format!("requested by {}", peer.audit_name());
        self.parts
            .board
            .emit_event("order", operation.clone(), event);
        self.parts.wake.wake();
        Ok(operation)
    }
}
