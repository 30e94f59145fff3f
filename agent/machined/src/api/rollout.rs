//! The gRPC handlers that start, inspect, pause, resume and abort a cluster-wide rollout.

pub(super) mod messages;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_node::time::now_ms;
use machine_plan::digest::digest;
use machine_plan::release::Manifest;
use machine_plan::rollout::{Goal, Order, Steer};
use machined_proto::v1;
use machined_proto::v1::rollout_service_server::RolloutService;
use machined_proto::v1::start_rollout_request::Part;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::audit::Record;
use super::etcd::orders::SILENCE;
use super::{Parts, complete, peer_of};
use crate::rollout::orders::Started;

pub(super) struct Rollouts(pub Parts);

type RpcResult<T> = Result<Response<T>, Status>;

impl Rollouts {
    /// Pauses, resumes or aborts the rollout. Pausing and aborting succeed even if the audit log
    /// cannot be written: a full disk must not keep a rollout running.
    async fn steer<T>(
        &self,
        request: Request<T>,
        method: &str,
        steer: Steer,
    ) -> RpcResult<v1::Rollout> {
        let (parts, peer) = (self.0.clone(), peer_of(&request)?);
        let record = Record::new(&peer, method);
        complete(async move {
            let steered = parts.rollouts.steer(steer, &peer.by()).await;
            let record = match &steered {
                Ok(rollout) => record.object(rollout.version.to_string()),
                Err(status) => record.refused(status),
            };
            match (&steered, steer) {
                (Ok(_), Steer::Resume { .. }) => parts.audit.confirm(record).await?,
                _ => parts.audit.note(record).await,
            }
            Ok(Response::new(messages::rollout(&steered?)))
        })
        .await
    }
}

#[tonic::async_trait]
impl RolloutService for Rollouts {
    type StartRolloutStream = BoxStream<'static, Result<v1::StartRolloutResponse, Status>>;
    type GetReleaseStream = BoxStream<'static, Result<v1::PrepareUpgradeRequest, Status>>;

    async fn start_rollout(
        &self,
        request: Request<Streaming<v1::StartRolloutRequest>>,
    ) -> RpcResult<Self::StartRolloutStream> {
        let (parts, peer) = (self.0.clone(), peer_of(&request)?);
        let mut messages = request.into_inner();
        let first = tokio::time::timeout(SILENCE, messages.message()).await;
        let first =
            first.map_err(|_| Status::deadline_exceeded("timed out waiting for the rollout request"))??;
        let Some(Part::Order(given)) = first.and_then(|first| first.part) else {
            return Err(Status::invalid_argument("the first message of the stream must contain the rollout request"));
        };
        let head = given.release.unwrap_or_default();
        let minors =
            messages::goal(&given.kubernetes, &given.etcd).map_err(Status::invalid_argument)?;
        let manifest = if head.manifest.is_empty() && minors.ends().next().is_some() {
            None
        } else {
            Some(Manifest::read(&head.manifest).map_err(Status::failed_precondition)?)
        };
        let version = manifest.as_ref().map_or_else(
            || parts.control.system().running,
            |manifest| manifest.version,
        );
        let order = Order {
            version,
            digest: manifest
                .as_ref()
                .map(|_| digest(&head.manifest))
                .unwrap_or_default(),
            goal: Goal {
                release: manifest.as_ref().map(Manifest::has),
                ..minors
            },
            by: peer.by(),
            ordered_ms: now_ms(),
            options: messages::options(&given.options.unwrap_or_default())
                .map_err(Status::invalid_argument)?,
            except: given.except,
            retry: given.retry,
        };
        let blobs = messages.map(|message| match message?.part {
            Some(Part::Blob(blob)) => Ok(blob),
            _ => Ok(Vec::new()),
        });
        let (tell, answers) = mpsc::channel(16);
        tokio::spawn(async move {
            let record = Record::new(&peer, "StartRollout").object(version.to_string());
            // A client that reads too slowly misses this progress update.
            let step = |step: &str, percent| {
                drop(tell.try_send(Ok(v1::StartRolloutResponse {
                    step: step.to_owned(),
                    percent,
                    ..Default::default()
                })))
            };
            let started =
                Box::pin(
                    parts
                        .rollouts
                        .start(order, manifest.as_ref(), &head, blobs, step),
                )
                .await;
            let record = match &started {
                Ok(Started::Refused(whys)) => record.refused(&Status::failed_precondition(
                    whys.first().cloned().unwrap_or_default(),
                )),
                Ok(_) => record,
                Err(status) => record.refused(status),
            };
            let started = match started {
                _ if head.dry_run => started,
                Ok(Started::New(_) | Started::Open(_)) => {
                    parts.audit.confirm(record).await.and(started)
                }
                _ => {
                    parts.audit.note(record).await;
                    started
                }
            };
            let gates = match &started {
                Ok(Started::New(rollout) | Started::Open(rollout)) if head.dry_run => {
                    parts.rollouts.describe_gates(rollout).await
                }
                _ => Vec::new(),
            };
            let answer = |started| v1::StartRolloutResponse {
                gates,
                ..messages::started(started)
            };
            // The send fails only if the client has disconnected.
            let _ = tell.send(started.map(answer)).await;
        });
        Ok(Response::new(ReceiverStream::new(answers).boxed()))
    }

    async fn get_rollout(&self, _: Request<v1::GetRolloutRequest>) -> RpcResult<v1::Rollout> {
        Ok(Response::new(messages::rollout(
            &self.0.rollouts.last().await?,
        )))
    }

    async fn pause_rollout(
        &self,
        request: Request<v1::PauseRolloutRequest>,
    ) -> RpcResult<v1::Rollout> {
        self.steer(request, "PauseRollout", Steer::Pause).await
    }

    async fn resume_rollout(
        &self,
        request: Request<v1::ResumeRolloutRequest>,
    ) -> RpcResult<v1::Rollout> {
        let retry = request.get_ref().retry;
        self.steer(request, "ResumeRollout", Steer::Resume { retry })
            .await
    }

    async fn abort_rollout(
        &self,
        request: Request<v1::AbortRolloutRequest>,
    ) -> RpcResult<v1::Rollout> {
        self.steer(request, "AbortRollout", Steer::Abort).await
    }

    async fn get_release(
        &self,
        request: Request<v1::GetReleaseRequest>,
    ) -> RpcResult<Self::GetReleaseStream> {
        let release = self.0.rollouts.kept.open(&request.get_ref().digest);
        let release = release.ok_or_else(|| Status::not_found("this machine has no cached release with the requested digest"))?;
        Ok(Response::new(release.stream().map(Ok).boxed()))
    }
}
