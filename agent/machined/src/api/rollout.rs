//! The gRPC handlers that start, inspect, pause, resume and abort a cluster-wide rollout.

pub(super) mod messages;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_node::extensions::build_to_proto;
use machine_node::time::now_ms;
use machine_plan::extensions::{ExtensionSet, StoredExtension};
use machine_plan::formats::digest::digest;
use machine_plan::rollout::{
    RolloutControlCommand, RolloutExtensions, RolloutRequest, TargetMinorVersions,
};
use machine_plan::upgrade::release::ReleaseManifest;
use machined_proto::v1;
use machined_proto::v1::rollout_service_server::RolloutService;
use machined_proto::v1::start_rollout_request::Part;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::audit::AuditRecord;
use super::etcd::operations::UPLOAD_IDLE_TIMEOUT;
use super::{ApiContext, peer_of, run_to_completion};
use crate::rollout::requests::RolloutStartOutcome;

/// The most extension builds in one rollout.
const MAX_EXTENSIONS: usize = 256;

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

/// Validates the builds of a rollout request. `level` is that of the rollout's OS version.
fn rollout_extensions(
    context: &ApiContext,
    level: String,
    files: &[v1::ExtensionFile],
    dry_run: bool,
) -> Result<RolloutExtensions, Status> {
    let builds: ExtensionSet = files.iter().map(|file| (&file.name, &file.id)).collect();
    if builds.0.len() != files.len() || files.len() > MAX_EXTENSIONS {
        return Err(Status::invalid_argument(format!(
            "a rollout takes up to {MAX_EXTENSIONS} extensions, each with a valid ID and a name of its own"
        )));
    }
    for file in files {
        let is_same = |build: StoredExtension| build.name == file.name && build.level == file.level;
        let why = if file.level != level {
            format!("is not built for the rollout's OS version, which has level {level}")
        } else if !dry_run && !context.extensions.find(&file.id).is_some_and(is_same) {
            "is not stored on this control plane: send it with PutExtension first".to_owned()
        } else {
            continue;
        };
        return Err(Status::failed_precondition(format!(
            "the extension {} {why}",
            file.name
        )));
    }
    Ok(RolloutExtensions { level, builds })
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
        let mut messages = request.into_inner();
        let first = tokio::time::timeout(UPLOAD_IDLE_TIMEOUT, messages.message()).await;
        let first = first.map_err(|_| {
            Status::deadline_exceeded(
                "timed out waiting for the client to send the rollout request",
            )
        })??;
        let Some(Part::Order(start_request)) = first.and_then(|first| first.part) else {
            return Err(Status::invalid_argument(
                "the first message of the StartRollout stream must contain the rollout request",
            ));
        };
        let mut head = start_request.release.unwrap_or_default();
        let minors = messages::parse_target_minors(&start_request.kubernetes, &start_request.etcd)
            .map_err(|e| Status::invalid_argument(e.to_string()))?;
        let manifest = if head.manifest.is_empty()
            && (minors.last_upgrade_per_component().next().is_some()
                || !start_request.extensions.is_empty())
        {
            None
        } else {
            Some(
                ReleaseManifest::parse(&head.manifest)
                    .map_err(|e| Status::failed_precondition(e.to_string()))?,
            )
        };
        let system = context.control.installed_versions();
        let (version, level) = match &manifest {
            Some(manifest) => (manifest.version, manifest.extension_level.clone()),
            None => (system.running, system.level),
        };
        let extensions =
            rollout_extensions(&context, level, &start_request.extensions, head.dry_run)?;
        // The leader fills each machine's gaps from its own store.
        let stored = context.extensions.list().into_iter();
        let stored = stored.filter(|build| {
            build.level == extensions.level && !extensions.builds.0.contains_key(&build.name)
        });
        head.coming_extensions = stored
            .map(|build| build_to_proto(&build))
            .chain(start_request.extensions)
            .collect();
        let rollout_request = RolloutRequest {
            version,
            extensions,
            digest: manifest
                .as_ref()
                .map(|_| digest(&head.manifest))
                .unwrap_or_default(),
            target_minors: TargetMinorVersions {
                release: manifest.as_ref().map(ReleaseManifest::bundled_minors),
                ..minors
            },
            requested_by: peer.audit_name(),
            requested_ms: now_ms(),
            options: messages::parse_options(&start_request.options.unwrap_or_default())
                .map_err(|e| Status::invalid_argument(e.to_string()))?,
            except: start_request.except,
            retry: start_request.retry,
        };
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
            let started = Box::pin(context.rollouts.start(
                rollout_request,
                manifest.as_ref(),
                &head,
                blobs,
                step,
            ))
            .await;
            let record = match &started {
                Ok(RolloutStartOutcome::Refused(reasons)) => record.with_error(
                    &Status::failed_precondition(reasons.first().cloned().unwrap_or_default()),
                ),
                Ok(_) => record,
                Err(status) => record.with_error(status),
            };
            let started = match started {
                _ if head.dry_run => started,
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
                ) if head.dry_run => context.rollouts.describe_wait_for_gates(rollout).await,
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
