//! The gRPC `MachineService`. Each handler is a few lines long and delegates to another module.

mod issue;
mod member;
mod minors;
mod power;
mod reset;
mod routes;
mod shown;
mod state;
mod steps;
mod tokens;
mod upgrade;

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_node::DrainPreview;
use machine_plan::drain::DrainLimits;
use machine_plan::machine_order::MachineVerb;
use machined_proto::v1;
use machined_proto::v1::machine_service_server::MachineService;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::audit::Record;
use super::authz;
use super::budget::Budgets;
use super::{Parts, complete, config, convert, document, etcd, events, logs, peer_of};
pub(super) use routes::routes;
use shown::Shown;

#[derive(Clone)]
struct Machine {
    parts: Parts,
    streams: Arc<Semaphore>,
    watchers: Arc<Semaphore>,
    /// Ensures that only one release is staged at a time.
    upgrades: Arc<tokio::sync::Mutex<()>>,
    signed: Arc<Budgets>,
    shown: Arc<Shown>,
    stop: CancellationToken,
}

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl MachineService for Machine {
    type EventsStream = BoxStream<'static, Result<v1::Event, Status>>;
    type LogsStream = BoxStream<'static, Result<v1::LogLine, Status>>;
    type DmesgStream = BoxStream<'static, Result<v1::LogLine, Status>>;
    type EtcdDefragmentStream = BoxStream<'static, Result<v1::EtcdDefragmentResponse, Status>>;
    type EtcdBackupStream = BoxStream<'static, Result<v1::EtcdSnapshotResponse, Status>>;
    type PrepareUpgradeStream = upgrade::Answers;
    type EtcdSnapshotStream = BoxStream<'static, Result<v1::EtcdSnapshotResponse, Status>>;

    async fn version(&self, _: Request<v1::VersionRequest>) -> RpcResult<v1::VersionResponse> {
        Ok(Response::new(self.what_it_is()))
    }

    async fn apply_config(
        &self,
        request: Request<v1::ApplyConfigRequest>,
    ) -> RpcResult<v1::ApplyConfigResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let request = request.into_inner();
        let dry_run = request.dry_run;
        complete(async move {
            let parts = &this.parts;
            let result =
                config::apply(&parts.ledger, request, peer.by(), parts.control.as_ref()).await;
            if dry_run {
                return result.map(|applied| Response::new(applied.response));
            }
            if let Ok(applied) = &result
                && applied.accepted
            {
                this.accepted(applied.response.generation, &peer.by());
            }
            let record = Record::new(&peer, "ApplyConfig");
            let generation = |applied: &config::ApplyOutcome| Some(applied.response.generation);
            let applied = this.written_down(record, result, generation).await?;
            Ok(Response::new(applied.response))
        })
        .await
    }

    async fn confirm_config(
        &self,
        request: Request<v1::ConfirmConfigRequest>,
    ) -> RpcResult<v1::ConfirmConfigResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let asked = Some(request.get_ref().generation).filter(|g| *g > 0);
        complete(async move {
            let ledger = Arc::clone(&this.parts.ledger);
            let result = document::blocking(move || ledger.confirm(asked))
                .await?
                .map_err(|e| convert::ledger(&e));
            if let Ok(generation) = &result {
                let by = peer.by();
                let object = format!("generation {generation}");
                this.parts
                    .board
                    .emit("config", object, format!("confirmed by {by}"));
                this.parts.wake.wake();
            }
            let record = Record::new(&peer, "ConfirmConfig");
            let generation = this.written_down(record, result, |g| Some(*g)).await?;
            Ok(Response::new(v1::ConfirmConfigResponse { generation }))
        })
        .await
    }

    async fn get_config(
        &self,
        request: Request<v1::GetConfigRequest>,
    ) -> RpcResult<v1::GetConfigResponse> {
        config::get(&self.parts.ledger, request.get_ref().generation).map(Response::new)
    }

    async fn list_generations(
        &self,
        _: Request<v1::ListGenerationsRequest>,
    ) -> RpcResult<v1::ListGenerationsResponse> {
        Ok(Response::new(config::history(&self.parts.ledger)))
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
        complete(async move {
            let (ledger, by) = (Arc::clone(&this.parts.ledger), peer.by());
            let control = this.parts.control.as_ref();
            let result = match config::asked_before(&ledger, request.generation, control).await {
                Ok(heard) => {
                    let back = move || config::rollback(&ledger, &request, by, heard);
                    document::blocking(back).await?
                }
                Err(refused) => Err(refused),
            };
            if let Ok(generation) = &result {
                this.accepted(*generation, &peer.by());
            }
            let record = Record::new(&peer, "RollbackConfig")
                .object(format!("to generation {}", request.generation));
            let generation = this.written_down(record, result, |g| Some(*g)).await?;
            Ok(Response::new(v1::RollbackConfigResponse { generation }))
        })
        .await
    }

    async fn bootstrap(
        &self,
        request: Request<v1::BootstrapRequest>,
    ) -> RpcResult<v1::BootstrapResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        complete(async move {
            let result = this.order_bootstrap(&peer.by()).await;
            let object = result.clone().unwrap_or_else(|_| "bootstrap".to_owned());
            let record = Record::new(&peer, "Bootstrap").object(object);
            let order = this.written_down(record, result, |_| None).await?;
            Ok(Response::new(v1::BootstrapResponse { order }))
        })
        .await
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> RpcResult<v1::StatusResponse> {
        Ok(Response::new(self.how_it_is()))
    }

    async fn inspect(
        &self,
        request: Request<v1::InspectRequest>,
    ) -> RpcResult<v1::InspectResponse> {
        let json = self.inspected(request.get_ref().what)?;
        Ok(Response::new(v1::InspectResponse { json }))
    }

    async fn events(&self, request: Request<v1::EventsRequest>) -> RpcResult<Self::EventsStream> {
        let v1::EventsRequest { from, follow } = *request.get_ref();
        let events = events::stream(Arc::clone(&self.parts.board), from, follow);
        let events = events.map(|event| Ok(convert::event(event)));
        self.open(&self.watchers, events, None)
    }

    async fn list_services(
        &self,
        _: Request<v1::ListServicesRequest>,
    ) -> RpcResult<v1::ListServicesResponse> {
        let services = self
            .parts
            .control
            .services()
            .await
            .map_err(Status::unavailable)?;
        let services = services.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ListServicesResponse { services }))
    }

    async fn restart_service(
        &self,
        request: Request<v1::RestartServiceRequest>,
    ) -> RpcResult<v1::RestartServiceResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let name = logs::unit(&request.get_ref().name)?;
        complete(async move { this.restart(peer, name).await }).await
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> RpcResult<Self::LogsStream> {
        let peer = peer_of(&request)?;
        let request = request.get_ref();
        authz::check_raw(&peer, request.raw)?;
        // A client that collects all logs accepts an empty log, so skip the check for it.
        if !request.unit.is_empty() && !request.redact {
            self.has_log(&logs::unit(&request.unit)?).await?;
        }
        let scrubber = logs::scrubber(&self.parts.ledger, !request.raw);
        self.stream(logs::scrubbed(
            logs::logs(&self.parts.journal, request)?,
            scrubber,
        ))
    }

    async fn dmesg(&self, request: Request<v1::DmesgRequest>) -> RpcResult<Self::DmesgStream> {
        let v1::DmesgRequest { follow, raw, .. } = *request.get_ref();
        authz::check_raw(&peer_of(&request)?, raw)?;
        let scrubber = logs::scrubber(&self.parts.ledger, !raw);
        self.stream(logs::scrubbed(
            logs::dmesg(&self.parts.journal, follow)?,
            scrubber,
        ))
    }

    async fn kubeconfig(
        &self,
        request: Request<v1::KubeconfigRequest>,
    ) -> RpcResult<v1::KubeconfigResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let lifetime = request.get_ref().lifetime_seconds;
        complete(async move { this.make_kubeconfig(peer, lifetime).await }).await
    }

    async fn sign_certificate(
        &self,
        request: Request<v1::SignCertificateRequest>,
    ) -> RpcResult<v1::SignCertificateResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let request = request.into_inner();
        complete(async move { this.sign(peer, request).await }).await
    }

    async fn etcd_members(
        &self,
        _: Request<v1::EtcdMembersRequest>,
    ) -> RpcResult<v1::EtcdMembersResponse> {
        self.own_etcd()?;
        let members = etcd::members(&*self.parts.control).await?;
        Ok(Response::new(members))
    }

    async fn etcd_remove_member(
        &self,
        request: Request<v1::EtcdRemoveMemberRequest>,
    ) -> RpcResult<v1::EtcdRemoveMemberResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let request = *request.get_ref();
        complete(async move { this.remove_member(peer, request).await }).await
    }

    async fn etcd_forfeit_leadership(
        &self,
        request: Request<v1::EtcdForfeitLeadershipRequest>,
    ) -> RpcResult<v1::EtcdForfeitLeadershipResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        complete(async move { this.forfeit_leadership(peer).await }).await
    }

    async fn etcd_snapshot(
        &self,
        request: Request<v1::EtcdSnapshotRequest>,
    ) -> RpcResult<Self::EtcdSnapshotStream> {
        // A snapshot exposes every Secret, so the download is audited.
        let record = Record::new(&peer_of(&request)?, "EtcdSnapshot");
        let asked = async {
            self.own_etcd()?;
            etcd::snapshot(&*self.parts.control).await
        };
        let result = asked.await;
        let stream = self.written_down(record, result, |_| None).await?;
        self.whole(stream)
    }

    async fn etcd_backups(
        &self,
        _: Request<v1::EtcdBackupsRequest>,
    ) -> RpcResult<v1::EtcdBackupsResponse> {
        // Stored backups remain available even if etcd no longer runs on this machine.
        let backups = etcd::backups(&*self.parts.control).await?;
        Ok(Response::new(backups))
    }

    async fn etcd_backup(
        &self,
        request: Request<v1::EtcdBackupRequest>,
    ) -> RpcResult<Self::EtcdBackupStream> {
        let record = Record::new(&peer_of(&request)?, "EtcdBackup");
        let name = request.into_inner().name;
        // The name goes into the audit log, and a client may send arbitrary bytes.
        let known = machine_plan::backup::is_name(&name);
        let record = record.object(if known { name.as_str() } else { "no name" });
        let result = etcd::backup(&*self.parts.control, name).await;
        let stream = self.written_down(record, result, |_| None).await?;
        self.whole(stream)
    }

    async fn etcd_status(
        &self,
        _: Request<v1::EtcdStatusRequest>,
    ) -> RpcResult<v1::EtcdStatusResponse> {
        self.own_etcd()?;
        let status = etcd::care::status(&*self.parts.control).await?;
        Ok(Response::new(status))
    }

    async fn etcd_alarms(
        &self,
        request: Request<v1::EtcdAlarmsRequest>,
    ) -> RpcResult<v1::EtcdAlarmsResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let request = *request.get_ref();
        complete(async move { this.alarms(peer, request).await }).await
    }

    async fn etcd_defragment(
        &self,
        request: Request<v1::EtcdDefragmentRequest>,
    ) -> RpcResult<Self::EtcdDefragmentStream> {
        let record = Record::new(&peer_of(&request)?, "EtcdDefragment");
        let control = Arc::clone(&self.parts.control);
        let asked = async {
            self.own_etcd()?;
            etcd::care::defragment(control, request.into_inner()).await
        };
        let result = asked.await;
        let stream = self.written_down(record, result, |_| None).await?;
        self.whole(stream)
    }

    async fn etcd_leave(
        &self,
        request: Request<v1::EtcdLeaveRequest>,
    ) -> RpcResult<v1::EtcdLeaveResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let request = *request.get_ref();
        complete(async move { this.leave(peer, request).await }).await
    }

    async fn etcd_join(
        &self,
        request: Request<v1::EtcdJoinRequest>,
    ) -> RpcResult<v1::EtcdJoinResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        complete(async move { this.join(peer).await }).await
    }

    async fn etcd_recover(
        &self,
        request: Request<Streaming<v1::EtcdRecoverRequest>>,
    ) -> RpcResult<v1::EtcdRecoverResponse> {
        let peer = peer_of(&request)?;
        self.recover(peer, request.into_inner()).await
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> RpcResult<v1::CreateTokenResponse> {
        self.make_token(request).await
    }

    async fn list_tokens(
        &self,
        _: Request<v1::ListTokensRequest>,
    ) -> RpcResult<v1::ListTokensResponse> {
        self.show_tokens().await
    }

    async fn delete_token(
        &self,
        request: Request<v1::DeleteTokenRequest>,
    ) -> RpcResult<v1::DeleteTokenResponse> {
        self.drop_token(request).await
    }

    async fn prepare_upgrade(
        &self,
        request: Request<Streaming<v1::PrepareUpgradeRequest>>,
    ) -> RpcResult<Self::PrepareUpgradeStream> {
        let peer = peer_of(&request)?;
        self.prepare(peer, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn upgrade(
        &self,
        request: Request<v1::UpgradeRequest>,
    ) -> RpcResult<v1::UpgradeResponse> {
        let peer = peer_of(&request)?;
        let order = self.start_other(&peer, request.into_inner()).await?;
        Ok(Response::new(v1::UpgradeResponse { order }))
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
        Ok(Response::new(self.minors().await))
    }

    async fn raise_minor(
        &self,
        request: Request<v1::RaiseMinorRequest>,
    ) -> RpcResult<v1::RaiseMinorResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        complete(async move {
            this.raise(&peer, request.into_inner())
                .await
                .map(Response::new)
        })
        .await
    }

    async fn reboot(&self, request: Request<v1::RebootRequest>) -> RpcResult<v1::RebootResponse> {
        let (peer, asked) = (peer_of(&request)?, request.get_ref());
        let how = power::DrainOptions {
            drain_seconds: asked.drain_seconds,
            budget_seconds: asked.budget_seconds,
            max_grace_seconds: asked.max_grace_seconds,
            force: asked.force,
        };
        let order = power::order(&peer, MachineVerb::Reboot, how)?;
        let order = self.give(Record::new(&peer, "Reboot"), order).await?;
        Ok(Response::new(v1::RebootResponse { order }))
    }

    async fn shutdown(
        &self,
        request: Request<v1::ShutdownRequest>,
    ) -> RpcResult<v1::ShutdownResponse> {
        let (peer, asked) = (peer_of(&request)?, request.get_ref());
        let how = power::DrainOptions {
            drain_seconds: asked.drain_seconds,
            budget_seconds: asked.budget_seconds,
            max_grace_seconds: asked.max_grace_seconds,
            force: asked.force,
        };
        let order = power::order(&peer, MachineVerb::Shutdown, how)?;
        let order = self.give(Record::new(&peer, "Shutdown"), order).await?;
        Ok(Response::new(v1::ShutdownResponse { order }))
    }

    async fn reset(&self, request: Request<v1::ResetRequest>) -> RpcResult<v1::ResetResponse> {
        let peer = peer_of(&request)?;
        self.order_reset(&peer, request.into_inner())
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
        let order =
            complete(async move { this.cancel(&peer, &request.get_ref().order).await }).await?;
        Ok(Response::new(v1::CancelOrderResponse { order }))
    }

    async fn delete_node(
        &self,
        request: Request<v1::DeleteNodeRequest>,
    ) -> RpcResult<v1::DeleteNodeResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        complete(async move { this.drop_node(&peer, request.into_inner()).await }).await?;
        Ok(Response::new(v1::DeleteNodeResponse {}))
    }
}
