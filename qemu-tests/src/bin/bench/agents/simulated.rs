//! The responses of a simulated agent: a healthy machine whose config matches whatever it is sent,
//! and which stages and boots version 1.0.0 at once. An agent with a stored config tries configs instead.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use hyper::body::Incoming;
use machined_proto::v1;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

/// Returns the names of the agents that have been upgraded to version 1.0.0.
pub(crate) fn upgraded_agents() -> MutexGuard<'static, BTreeSet<String>> {
    static UPGRADED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    UPGRADED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Responds to one gRPC call as the worker `name`, and counts each received config in `accepted`.
pub(super) async fn respond(
    request: hyper::Request<Incoming>,
    name: String,
    agents: usize,
    accepted: &AtomicUsize,
) -> hyper::Response<tonic::body::Body> {
    // Decodes the request as `$request`, and responds with a fixed message.
    macro_rules! reply {
        ($request:ty, $response:expr) => {
            tonic::server::Grpc::new(ProstCodec::<_, $request>::default())
                .unary(Fixed($response), request)
                .await
        };
    }
    let path = request.uri().path().to_owned();
    let method = path.rsplit('/').next().unwrap_or_default();
    let trial = super::config_trial::find(&name);
    match (method, trial) {
        ("ApplyConfig", Some(trial)) => reply!(v1::ApplyConfigRequest, trial.comparison()),
        ("GetConfig", Some(trial)) => reply!(v1::GetConfigRequest, trial.config()),
        ("GetConfigTrial", Some(trial)) => reply!(v1::GetConfigTrialRequest, trial.report()),
        ("Status", Some(trial)) => reply!(v1::StatusRequest, trial.status(name)),
        ("ConfirmConfig", Some(_)) => {
            super::config_trial::confirm(&name);
            reply!(
                v1::ConfirmConfigRequest,
                v1::ConfirmConfigResponse::default()
            )
        }
        ("TryConfig", Some(_)) => {
            tonic::server::Grpc::new(ProstCodec::default())
                .unary(TryConfig(name), request)
                .await
        }
        ("ApplyConfig", _) => {
            accepted.fetch_add(1, Ordering::Relaxed);
            let response = v1::ApplyConfigResponse {
                generation: 1,
                changed: true,
                comparison: Some(v1::ConfigComparison::default()),
                ..Default::default()
            };
            reply!(v1::ApplyConfigRequest, response)
        }
        ("Status", _) => {
            let is_upgraded = upgraded_agents().contains(&name);
            let response = v1::StatusResponse {
                generation: 1,
                looked_at: 1,
                hostname: name,
                role: "worker".to_owned(),
                system: Some(v1::SystemVersions {
                    running: if is_upgraded { "0.0.1" } else { "0.0.0" }.to_owned(),
                    other: "0.0.1".to_owned(),
                    ..Default::default()
                }),
                settled: true,
                node_ready: true,
                ..Default::default()
            };
            reply!(v1::StatusRequest, response)
        }
        ("Version", _) => {
            let features = vec!["config-rollouts".to_owned()];
            reply!(
                v1::VersionRequest,
                v1::VersionResponse {
                    features,
                    ..Default::default()
                }
            )
        }
        ("PrepareUpgrade", _) => {
            let response = v1::PrepareUpgradeResponse {
                percent: 100,
                ..Default::default()
            };
            reply!(v1::PrepareUpgradeRequest, response)
        }
        ("Upgrade", _) => {
            upgraded_agents().insert(name);
            reply!(v1::UpgradeRequest, v1::UpgradeResponse::default())
        }
        ("GetMinors", _) => reply!(v1::GetMinorsRequest, v1::GetMinorsResponse::default()),
        ("GetConfig", _) => reply!(v1::GetConfigRequest, v1::GetConfigResponse::default()),
        ("GetKeyRotation", _) => reply!(
            v1::GetKeyRotationRequest,
            v1::GetKeyRotationResponse::default()
        ),
        ("ListGenerations", _) => reply!(
            v1::ListGenerationsRequest,
            v1::ListGenerationsResponse::default()
        ),
        ("EtcdMembers", _) => reply!(v1::EtcdMembersRequest, v1::EtcdMembersResponse::default()),
        ("ListNodes", _) => {
            let node = |number| v1::KubernetesNode {
                name: format!("w{number}"),
                ready: true,
                runs_machined: true,
                ..Default::default()
            };
            let nodes = (1..=agents).map(node).collect();
            reply!(v1::ListNodesRequest, v1::ListNodesResponse { nodes })
        }
        _ => Status::not_found(format!("{path} is not simulated")).into_http(),
    }
}

/// A service that returns the same message for every request.
struct Fixed<T>(T);

impl<R, T: Clone> tonic::server::UnaryService<R> for Fixed<T> {
    type Response = T;
    type Future = std::future::Ready<Result<Response<T>, Status>>;

    fn call(&mut self, _: Request<R>) -> Self::Future {
        std::future::ready(Ok(Response::new(self.0.clone())))
    }
}

/// A service that starts the trial of the agent with this name.
struct TryConfig(String);

impl tonic::server::UnaryService<v1::TryConfigRequest> for TryConfig {
    type Response = v1::TryConfigResponse;
    type Future = std::future::Ready<Result<Response<Self::Response>, Status>>;

    fn call(&mut self, request: Request<v1::TryConfigRequest>) -> Self::Future {
        super::config_trial::start(&self.0, request.into_inner().config.unwrap_or_default());
        std::future::ready(Ok(Response::new(v1::TryConfigResponse::default())))
    }
}
