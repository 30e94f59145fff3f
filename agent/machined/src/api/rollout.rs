//! The gRPC handlers that start, inspect, pause, resume and abort a cluster-wide rollout.

pub(super) mod messages;
mod orders;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_node::time::now_ms;
use machine_plan::rollout::{RolloutControlCommand, RolloutRequest, TargetMinorVersions};
use machined_proto::v1;
use machined_proto::v1::rollout_service_server::RolloutService;
use machined_proto::v1::start_rollout_request::Part;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::audit::AuditRecord;
use super::{ApiContext, peer_of, run_to_completion};
use crate::rollout::requests::RolloutStartOutcome;

pub(super) struct RolloutApi(pub ApiContext);

type RpcResult<T> = Result<Response<T>, Status>;

impl RolloutApi {
    /// Pauses, resumes or aborts the rollout. Pausing and aborting succeed even if the audit log
    /// cannot be written: a full disk must not keep a rollout running.
    async fn apply_command<T>(
        &self,
        request: Request<T>,
        method: &str,
        command: RolloutControlCommand,
    ) -> RpcResult<v1::Rollout> {
        let (context, peer) = (self.0.clone(), peer_of(&request)?);
        let record = AuditRecord::new(&peer, method);
        run_to_completion(async move {
            let result = context
                .rollouts
                .pause_resume_or_abort(command, &peer.audit_name())
                .await;
            let record = match &result {
                Ok(rollout) => record.with_object(rollout.version.to_string()),
                Err(status) => record.with_error(status),
            };
            match (&result, command) {
                (Ok(_), RolloutControlCommand::Resume { .. }) => {
                    context.audit.log_change(record).await?
                }
                _ => context.audit.log_best_effort(record).await,
            }
            Ok(Response::new(messages::rollout_with_machines_to_proto(
                &result?,
            )))
        })
        .await
    }
}

#[tonic::async_trait]
impl RolloutService for RolloutApi {
    type StartRolloutStream = BoxStream<'static, Result<v1::StartRolloutResponse, Status>>;
    type GetReleaseStream = BoxStream<'static, Result<v1::PrepareUpgradeRequest, Status>>;

    async fn start_rollout(
        &self,
        request: Request<Streaming<v1::StartRolloutRequest>>,
    ) -> RpcResult<Self::StartRolloutStream> {
        let (context, peer) = (self.0.clone(), peer_of(&request)?);
        let announced = orders::announced_architectures(request.metadata())?;
        let mut messages = request.into_inner();
        let start_request = orders::receive_order(&mut messages).await?;
        let mut all_orders = vec![start_request.clone()];
        while all_orders.len() < announced.len() {
            all_orders.push(orders::receive_order(&mut messages).await?);
        }
        let dry_run = start_request.release.is_some_and(|head| head.dry_run);
        let minors = messages::parse_target_minors(&start_request.kubernetes, &start_request.etcd)
            .map_err(|e| Status::invalid_argument(e.to_string()))?;
        let has_minors = minors.last_upgrade_per_component().next().is_some();
        let system = context.control.installed_versions();
        let control_plane = orders::ControlPlaneFiles {
            level: &system.level,
            stored: &context.extensions.list(),
        };
        let (files, releases) =
            control_plane.validate(all_orders, &announced, has_minors, dry_run)?;
        let manifest = releases.first().map(|release| &release.manifest);
        let version = manifest.map_or(system.running, |manifest| manifest.version);
        let mut rollout_request = RolloutRequest {
            version,
            extensions: Default::default(),
            digest: String::new(),
            other_architectures: Default::default(),
            target_minors: TargetMinorVersions {
                release: manifest.map(|manifest| manifest.bundled_minors()),
                ..minors
            },
            requested_by: peer.audit_name(),
            requested_ms: now_ms(),
            options: messages::parse_options(&start_request.options.unwrap_or_default())
                .map_err(|e| Status::invalid_argument(e.to_string()))?,
            except: start_request.except,
            retry: start_request.retry,
        };
        for (architecture, files) in files {
            rollout_request.set_files(architecture, files);
        }
        let blobs = messages.map(|message| match message?.part {
            Some(Part::Blob(blob)) => Ok(blob),
            _ => Ok(Vec::new()),
        });
        let (sender, responses) = mpsc::channel(16);
        tokio::spawn(async move {
            let record = AuditRecord::new(&peer, "StartRollout").with_object(version.to_string());
            // A client that reads too slowly misses this progress update.
            let step = |step: &str, percent| {
                drop(sender.try_send(Ok(v1::StartRolloutResponse {
                    step: step.to_owned(),
                    percent,
                    ..Default::default()
                })))
            };
            let started =
                Box::pin(
                    context
                        .rollouts
                        .start(rollout_request, &releases, dry_run, blobs, step),
                )
                .await;
            let record = match &started {
                Ok(RolloutStartOutcome::Refused(reasons)) => record.with_error(
                    &Status::failed_precondition(reasons.first().cloned().unwrap_or_default()),
                ),
                Ok(_) => record,
                Err(status) => record.with_error(status),
            };
            let started = match started {
                _ if dry_run => started,
                Ok(RolloutStartOutcome::New(_) | RolloutStartOutcome::AlreadyOpen(_)) => {
                    context.audit.log_change(record).await.and(started)
                }
                _ => {
                    context.audit.log_best_effort(record).await;
                    started
                }
            };
            let gates = match &started {
                Ok(
                    RolloutStartOutcome::New(rollout) | RolloutStartOutcome::AlreadyOpen(rollout),
                ) if dry_run => context.rollouts.describe_wait_for_gates(rollout).await,
                _ => Vec::new(),
            };
            let answer = |started| v1::StartRolloutResponse {
                gates,
                ..messages::start_response(started)
            };
            // The send fails only if the client has disconnected.
            let _ = sender.send(started.map(answer)).await;
        });
        Ok(Response::new(ReceiverStream::new(responses).boxed()))
    }

    async fn get_rollout(&self, _: Request<v1::GetRolloutRequest>) -> RpcResult<v1::Rollout> {
        Ok(Response::new(messages::rollout_with_machines_to_proto(
            &self.0.rollouts.latest_rollout().await?,
        )))
    }

    async fn pause_rollout(
        &self,
        request: Request<v1::PauseRolloutRequest>,
    ) -> RpcResult<v1::Rollout> {
        self.apply_command(request, "PauseRollout", RolloutControlCommand::Pause)
            .await
    }

    async fn resume_rollout(
        &self,
        request: Request<v1::ResumeRolloutRequest>,
    ) -> RpcResult<v1::Rollout> {
        let retry = request.get_ref().retry;
        self.apply_command(
            request,
            "ResumeRollout",
            RolloutControlCommand::Resume { retry },
        )
        .await
    }

    async fn abort_rollout(
        &self,
        request: Request<v1::AbortRolloutRequest>,
    ) -> RpcResult<v1::Rollout> {
        self.apply_command(request, "AbortRollout", RolloutControlCommand::Abort)
            .await
    }

    async fn get_release(
        &self,
        request: Request<v1::GetReleaseRequest>,
    ) -> RpcResult<Self::GetReleaseStream> {
        let release = self
            .0
            .rollouts
            .release_cache
            .find_by_digest(&request.get_ref().digest);
        let release = release.ok_or_else(|| {
            Status::not_found("this machine has no cached release with the requested digest")
        })?;
        Ok(Response::new(release.into_upload_stream().map(Ok).boxed()))
    }
}
