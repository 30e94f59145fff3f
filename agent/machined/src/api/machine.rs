//! The gRPC `MachineService`. Most handlers are short and delegate to another module.

mod digest_mask;
mod etcd_member;
mod extensions;
mod host;
mod minors;
mod power;
mod reset;
mod routes;
mod signing;
mod state;
mod steps;
mod tokens;
mod upgrade;

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_node::DrainPreview;
use machine_plan::kube::drain::DrainLimits;
use machine_plan::operation::MachineOperationKind;
use machined_proto::v1;
use machined_proto::v1::machine_service_server::MachineService;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::audit::AuditRecord;
use super::authz;
use super::budget::KeyedRateLimiter;
use super::{
    ApiContext, config, convert, document, etcd, events, logs, peer_of, run_to_completion,
};
use digest_mask::DigestMasker;
pub(super) use routes::build_routes;

#[derive(Clone)]
struct MachineHandler {
    parts: ApiContext,
    streams: Arc<Semaphore>,
    watchers: Arc<Semaphore>,
    /// Ensures that only one release is staged at a time.
    staging_lock: Arc<tokio::sync::Mutex<()>>,
    signing_limiter: Arc<KeyedRateLimiter>,
    digest_masker: Arc<DigestMasker>,
    stop: CancellationToken,
}

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl MachineService for MachineHandler {
    type EventsStream = BoxStream<'static, Result<v1::Event, Status>>;
    type LogsStream = BoxStream<'static, Result<v1::LogLine, Status>>;
    type DmesgStream = BoxStream<'static, Result<v1::LogLine, Status>>;
    type EtcdDefragmentStream = BoxStream<'static, Result<v1::EtcdDefragmentResponse, Status>>;
    type EtcdBackupStream = BoxStream<'static, Result<v1::EtcdSnapshotResponse, Status>>;
    type PrepareUpgradeStream = upgrade::PrepareUpgradeProgress;
    type EtcdSnapshotStream = BoxStream<'static, Result<v1::EtcdSnapshotResponse, Status>>;

    async fn version(&self, _: Request<v1::VersionRequest>) -> RpcResult<v1::VersionResponse> {
        Ok(Response::new(self.version_response()))
    }

    async fn apply_config(
        &self,
        request: Request<v1::ApplyConfigRequest>,
    ) -> RpcResult<v1::ApplyConfigResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let request = request.into_inner();
        let dry_run = request.dry_run;
        run_to_completion(async move {
            let parts = &this.parts;
            let result = config::validate_and_store_config(
                &parts.ledger,
                request,
                peer.audit_name(),
                parts.control.as_ref(),
                &parts.extensions,
            )
            .await;
            if dry_run {
                return result.map(|applied| Response::new(applied.response));
            }
            if let Ok(applied) = &result
                && applied.accepted
            {
                this.emit_config_event_and_wake(applied.response.generation, &peer.audit_name());
            }
            let record = AuditRecord::new(&peer, "ApplyConfig");
            let generation = |applied: &config::ApplyOutcome| Some(applied.response.generation);
            let applied = this
                .write_result_to_audit_log(record, result, generation)
                .await?;
            Ok(Response::new(applied.response))
        })
        .await
    }

    async fn confirm_config(
        &self,
        request: Request<v1::ConfirmConfigRequest>,
    ) -> RpcResult<v1::ConfirmConfigResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let requested = Some(request.get_ref().generation).filter(|g| *g > 0);
        run_to_completion(async move {
            let ledger = Arc::clone(&this.parts.ledger);
            let result = document::run_blocking(move || ledger.confirm_pending_config(requested))
                .await?
                .map_err(|e| convert::ledger_error_status(&e));
            if let Ok(generation) = &result {
                let by = peer.audit_name();
                let object = format!("generation {generation}");
                this.parts
                    .board
                    .emit_event("config", object, format!("confirmed by {by}"));
                this.parts.wake.wake();
            }
            let record = AuditRecord::new(&peer, "ConfirmConfig");
            let generation = this
                .write_result_to_audit_log(record, result, |g| Some(*g))
                .await?;
            Ok(Response::new(v1::ConfirmConfigResponse { generation }))
        })
        .await
    }

    async fn get_config(
        &self,
        request: Request<v1::GetConfigRequest>,
    ) -> RpcResult<v1::GetConfigResponse> {
        let with_records = request
            .metadata()
            .contains_key(machined_proto::CHART_RECORDS_KEY);
        config::get_redacted_config(
            &self.parts.ledger,
            request.get_ref().generation,
            with_records,
        )
        .map(Response::new)
    }

    async fn list_generations(
        &self,
        _: Request<v1::ListGenerationsRequest>,
    ) -> RpcResult<v1::ListGenerationsResponse> {
        Ok(Response::new(config::list_generations(&self.parts.ledger)))
    }

    async fn rollback_config(
        &self,
        request: Request<v1::RollbackConfigRequest>,
    ) -> RpcResult<v1::RollbackConfigResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let request = request.into_inner();
        if request.generation == 0 {
            return Err(Status::invalid_argument(
                "generation is required: specify the config generation to roll back to",
            ));
        }
        run_to_completion(async move {
            let (ledger, by) = (Arc::clone(&this.parts.ledger), peer.audit_name());
            let control = this.parts.control.as_ref();
            let result = match config::check_config_rollback_and_probe_peers(
                &ledger,
                request.generation,
                control,
                &this.parts.extensions,
            )
            .await
            {
                Ok(reachable_peers) => {
                    let roll_back =
                        move || config::rollback_config(&ledger, &request, by, reachable_peers);
                    document::run_blocking(roll_back).await?
                }
                Err(refused) => Err(refused),
            };
            if let Ok(generation) = &result {
                this.emit_config_event_and_wake(*generation, &peer.audit_name());
            }
            let record = AuditRecord::new(&peer, "RollbackConfig")
                .with_object(format!("to generation {}", request.generation));
            let generation = this
                .write_result_to_audit_log(record, result, |g| Some(*g))
                .await?;
            Ok(Response::new(v1::RollbackConfigResponse { generation }))
        })
        .await
    }

    async fn bootstrap(
        &self,
        request: Request<v1::BootstrapRequest>,
    ) -> RpcResult<v1::BootstrapResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        run_to_completion(async move {
            let result = this.request_bootstrap(&peer.audit_name()).await;
            let object = result.clone().unwrap_or_else(|_| "bootstrap".to_owned());
            let record = AuditRecord::new(&peer, "Bootstrap").with_object(object);
            let operation = this
                .write_result_to_audit_log(record, result, |_| None)
                .await?;
            Ok(Response::new(v1::BootstrapResponse { order: operation }))
        })
        .await
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> RpcResult<v1::StatusResponse> {
        Ok(Response::new(self.status_response()))
    }

    async fn inspect(
        &self,
        request: Request<v1::InspectRequest>,
    ) -> RpcResult<v1::InspectResponse> {
        let json = self.inspect_last_pass_as_json(request.get_ref().what)?;
        Ok(Response::new(v1::InspectResponse { json }))
    }

    async fn events(&self, request: Request<v1::EventsRequest>) -> RpcResult<Self::EventsStream> {
        let v1::EventsRequest { from, follow } = *request.get_ref();
        let events = events::stream_events(Arc::clone(&self.parts.board), from, follow);
        let events = events.map(|event| Ok(convert::event_to_proto(event)));
        self.open_stream_within_limit(&self.watchers, events, None)
    }

    async fn list_services(
        &self,
        _: Request<v1::ListServicesRequest>,
    ) -> RpcResult<v1::ListServicesResponse> {
        let services = self
            .parts
            .control
            .list_services()
            .await
            .map_err(|e| Status::unavailable(e.to_string()))?;
        let services = services.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ListServicesResponse { services }))
    }

    async fn restart_service(
        &self,
        request: Request<v1::RestartServiceRequest>,
    ) -> RpcResult<v1::RestartServiceResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let name = logs::validate_and_expand_unit_name(&request.get_ref().name)?;
        run_to_completion(async move { this.handle_restart_service(peer, name).await }).await
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> RpcResult<Self::LogsStream> {
        let peer = peer_of(&request)?;
        let request = request.get_ref();
        authz::authorize_raw_logs(&peer, request.raw)?;
        if let Some(component) = logs::static_pod_of_unit(&self.parts.ledger, &request.unit) {
            return self.stream_component_log(component, request).await;
        }
        // A client that collects all logs accepts an empty log, so skip the check for it.
        if !request.unit.is_empty() && !request.redact {
            self.require_unit_has_log(&logs::validate_and_expand_unit_name(&request.unit)?)
                .await?;
        }
        let scrubber = logs::secret_scrubber(&self.parts.ledger, !request.raw);
        self.stream_ending_on_shutdown(logs::redact_lines(
            logs::stream_logs(&self.parts.journal, request)?,
            scrubber,
        ))
    }

    async fn dmesg(&self, request: Request<v1::DmesgRequest>) -> RpcResult<Self::DmesgStream> {
        let v1::DmesgRequest { follow, raw, .. } = *request.get_ref();
        authz::authorize_raw_logs(&peer_of(&request)?, raw)?;
        let scrubber = logs::secret_scrubber(&self.parts.ledger, !raw);
        self.stream_ending_on_shutdown(logs::redact_lines(
            logs::stream_dmesg(&self.parts.journal, follow)?,
            scrubber,
        ))
    }

    async fn kubeconfig(
        &self,
        request: Request<v1::KubeconfigRequest>,
    ) -> RpcResult<v1::KubeconfigResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let lifetime = request.get_ref().lifetime_seconds;
        run_to_completion(async move { this.handle_kubeconfig(peer, lifetime).await }).await
    }

    async fn sign_certificate(
        &self,
        request: Request<v1::SignCertificateRequest>,
    ) -> RpcResult<v1::SignCertificateResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        run_to_completion(async move { this.sign_other_machines_csr(peer, request).await }).await
    }

    async fn etcd_members(
        &self,
        _: Request<v1::EtcdMembersRequest>,
    ) -> RpcResult<v1::EtcdMembersResponse> {
        self.require_local_etcd()?;
        let members = etcd::list_members(&*self.parts.control).await?;
        Ok(Response::new(members))
    }

    async fn etcd_remove_member(
        &self,
        request: Request<v1::EtcdRemoveMemberRequest>,
    ) -> RpcResult<v1::EtcdRemoveMemberResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let request = *request.get_ref();
        run_to_completion(async move { this.handle_remove_member(peer, request).await }).await
    }

    async fn etcd_forfeit_leadership(
        &self,
        request: Request<v1::EtcdForfeitLeadershipRequest>,
    ) -> RpcResult<v1::EtcdForfeitLeadershipResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        run_to_completion(async move { this.handle_forfeit_leadership(peer).await }).await
    }

    async fn etcd_snapshot(
        &self,
        request: Request<v1::EtcdSnapshotRequest>,
    ) -> RpcResult<Self::EtcdSnapshotStream> {
        // A snapshot exposes every Secret, so the download is audited.
        let record = AuditRecord::new(&peer_of(&request)?, "EtcdSnapshot");
        let requested = async {
            self.require_local_etcd()?;
            etcd::stream_snapshot(&*self.parts.control).await
        };
        let result = requested.await;
        let stream = self
            .write_result_to_audit_log(record, result, |_| None)
            .await?;
        self.stream_failing_on_shutdown(stream)
    }

    async fn etcd_backups(
        &self,
        _: Request<v1::EtcdBackupsRequest>,
    ) -> RpcResult<v1::EtcdBackupsResponse> {
        // Stored backups remain available even if etcd no longer runs on this machine.
        let backups = etcd::list_backups(&*self.parts.control).await?;
        Ok(Response::new(backups))
    }

    async fn etcd_backup(
        &self,
        request: Request<v1::EtcdBackupRequest>,
    ) -> RpcResult<Self::EtcdBackupStream> {
        let record = AuditRecord::new(&peer_of(&request)?, "EtcdBackup");
        let name = request.into_inner().name;
        // The name goes into the audit log, and a client may send arbitrary bytes.
        let is_valid_name = machine_plan::etcd::backup::is_backup_name(&name);
        let record = record.with_object(if is_valid_name {
            name.as_str()
        } else {
            "no name"
        });
        let result = etcd::stream_backup(&*self.parts.control, name).await;
        let stream = self
            .write_result_to_audit_log(record, result, |_| None)
            .await?;
        self.stream_failing_on_shutdown(stream)
    }

    async fn etcd_status(
        &self,
        request: Request<v1::EtcdStatusRequest>,
    ) -> RpcResult<v1::EtcdStatusResponse> {
        self.require_local_etcd()?;
        let measure_disks = request
            .metadata()
            .contains_key(machined_proto::MEASURE_DISKS_KEY);
        let status = etcd::maintenance::etcd_status(&*self.parts.control, measure_disks).await?;
        Ok(Response::new(status))
    }

    async fn etcd_alarms(
        &self,
        request: Request<v1::EtcdAlarmsRequest>,
    ) -> RpcResult<v1::EtcdAlarmsResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let request = *request.get_ref();
        run_to_completion(async move { this.handle_etcd_alarms(peer, request).await }).await
    }

    async fn etcd_defragment(
        &self,
        request: Request<v1::EtcdDefragmentRequest>,
    ) -> RpcResult<Self::EtcdDefragmentStream> {
        let record = AuditRecord::new(&peer_of(&request)?, "EtcdDefragment");
        let control = Arc::clone(&self.parts.control);
        let requested = async {
            self.require_local_etcd()?;
            etcd::maintenance::defragment(control, request.into_inner()).await
        };
        let result = requested.await;
        let stream = self
            .write_result_to_audit_log(record, result, |_| None)
            .await?;
        self.stream_failing_on_shutdown(stream)
    }

    async fn etcd_leave(
        &self,
        request: Request<v1::EtcdLeaveRequest>,
    ) -> RpcResult<v1::EtcdLeaveResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let request = *request.get_ref();
        run_to_completion(async move { this.handle_etcd_leave(peer, request).await }).await
    }

    async fn etcd_join(
        &self,
        request: Request<v1::EtcdJoinRequest>,
    ) -> RpcResult<v1::EtcdJoinResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        run_to_completion(async move { this.handle_etcd_join(peer).await }).await
    }

    async fn etcd_recover(
        &self,
        request: Request<Streaming<v1::EtcdRecoverRequest>>,
    ) -> RpcResult<v1::EtcdRecoverResponse> {
        let peer = peer_of(&request)?;
        self.handle_etcd_recover(peer, request.into_inner()).await
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> RpcResult<v1::CreateTokenResponse> {
        self.handle_create_token(request).await
    }

    async fn list_tokens(
        &self,
        _: Request<v1::ListTokensRequest>,
    ) -> RpcResult<v1::ListTokensResponse> {
        self.handle_list_tokens().await
    }

    async fn delete_token(
        &self,
        request: Request<v1::DeleteTokenRequest>,
    ) -> RpcResult<v1::DeleteTokenResponse> {
        self.handle_delete_token(request).await
    }

    async fn prepare_upgrade(
        &self,
        request: Request<Streaming<v1::PrepareUpgradeRequest>>,
    ) -> RpcResult<Self::PrepareUpgradeStream> {
        let peer = peer_of(&request)?;
        self.stage_release(peer, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn upgrade(
        &self,
        request: Request<v1::UpgradeRequest>,
    ) -> RpcResult<v1::UpgradeResponse> {
        let peer = peer_of(&request)?;
        let operation = self
            .submit_reboot_into_inactive_slot(&peer, request.into_inner())
            .await?;
        Ok(Response::new(v1::UpgradeResponse { order: operation }))
    }

    async fn check_rollback(
        &self,
        request: Request<v1::CheckRollbackRequest>,
    ) -> RpcResult<v1::CheckRollbackResponse> {
        Ok(Response::new(
            self.rollback_preflight(request.get_ref().force).await,
        ))
    }

    async fn get_minors(
        &self,
        _: Request<v1::GetMinorsRequest>,
    ) -> RpcResult<v1::GetMinorsResponse> {
        Ok(Response::new(self.handle_get_minors().await))
    }

    async fn raise_minor(
        &self,
        request: Request<v1::RaiseMinorRequest>,
    ) -> RpcResult<v1::RaiseMinorResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        run_to_completion(async move {
            this.handle_raise_minor(&peer, request.into_inner())
                .await
                .map(Response::new)
        })
        .await
    }

    async fn reboot(&self, request: Request<v1::RebootRequest>) -> RpcResult<v1::RebootResponse> {
        let (peer, requested) = (peer_of(&request)?, request.get_ref());
        let options = power::DrainOptions {
            drain_seconds: requested.drain_seconds,
            budget_seconds: requested.budget_seconds,
            max_grace_seconds: requested.max_grace_seconds,
            force: requested.force,
        };
        let operation = power::build_operation(&peer, MachineOperationKind::Reboot, options)?;
        let operation = self
            .submit_with_pending_extensions(AuditRecord::new(&peer, "Reboot"), operation)
            .await?;
        Ok(Response::new(v1::RebootResponse { order: operation }))
    }

    async fn shutdown(
        &self,
        request: Request<v1::ShutdownRequest>,
    ) -> RpcResult<v1::ShutdownResponse> {
        let (peer, requested) = (peer_of(&request)?, request.get_ref());
        let options = power::DrainOptions {
            drain_seconds: requested.drain_seconds,
            budget_seconds: requested.budget_seconds,
            max_grace_seconds: requested.max_grace_seconds,
            force: requested.force,
        };
        let operation = power::build_operation(&peer, MachineOperationKind::Shutdown, options)?;
        let operation = self
            .submit_with_pending_extensions(AuditRecord::new(&peer, "Shutdown"), operation)
            .await?;
        Ok(Response::new(v1::ShutdownResponse { order: operation }))
    }

    async fn reset(&self, request: Request<v1::ResetRequest>) -> RpcResult<v1::ResetResponse> {
        let peer = peer_of(&request)?;
        self.handle_reset(&peer, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn preview_drain(
        &self,
        request: Request<v1::PreviewDrainRequest>,
    ) -> RpcResult<v1::PreviewDrainResponse> {
        let limits = DrainLimits::from_seconds(0, 0, request.get_ref().max_grace_seconds);
        let preview = self.parts.control.preview_drain(limits.max_grace).await;
        let DrainPreview { pods, warnings } = preview.map_err(|why| {
            Status::failed_precondition(format!("cannot list the node's pods: {why}"))
        })?;
        Ok(Response::new(v1::PreviewDrainResponse { pods, warnings }))
    }

    async fn cancel_order(
        &self,
        request: Request<v1::CancelOrderRequest>,
    ) -> RpcResult<v1::CancelOrderResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let operation = run_to_completion(async move {
            this.handle_cancel_operation(&peer, &request.get_ref().order)
                .await
        })
        .await?;
        Ok(Response::new(v1::CancelOrderResponse { order: operation }))
    }

    async fn delete_node(
        &self,
        request: Request<v1::DeleteNodeRequest>,
    ) -> RpcResult<v1::DeleteNodeResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        run_to_completion(
            async move { this.handle_delete_node(&peer, request.into_inner()).await },
        )
        .await?;
        Ok(Response::new(v1::DeleteNodeResponse {}))
    }

    async fn list_nodes(
        &self,
        _: Request<v1::ListNodesRequest>,
    ) -> RpcResult<v1::ListNodesResponse> {
        self.handle_list_nodes().await.map(Response::new)
    }
}
