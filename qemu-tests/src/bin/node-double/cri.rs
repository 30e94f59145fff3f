//! Serves the CRI calls with which the agent lists and stops static pods. A pod's UID is also the ID
//! of its sandbox and of its container.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::time::{Duration, UNIX_EPOCH};

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::UnixListener;
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::containers::{self, Pods};

const SANDBOX_READY: i32 = 0;
const CONTAINER_RUNNING: i32 = 1;
const CONTAINER_EXITED: i32 = 2;

pub(crate) async fn serve(pods: Pods) -> anyhow::Result<()> {
    std::fs::create_dir_all("/run/containerd")?;
    let listener = UnixListener::bind("/run/containerd/containerd.sock")?;
    loop {
        let (stream, _) = listener.accept().await?;
        let pods = pods.clone();
        let service = hyper::service::service_fn(move |request| respond(request, pods.clone()));
        let server = http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
    }
}

async fn respond(
    request: hyper::Request<Incoming>,
    pods: Pods,
) -> Result<hyper::Response<tonic::body::Body>, Infallible> {
    macro_rules! reply {
        ($service:expr) => {
            Grpc::new(ProstCodec::default())
                .unary($service, request)
                .await
        };
    }
    let path = request.uri().path().to_owned();
    Ok(
        match path.trim_start_matches("/runtime.v1.RuntimeService/") {
            "ListPodSandbox" => {
                let items = pods.list().iter().map(to_sandbox).collect();
                reply!(Fixed(SandboxList { items }))
            }
            "ListContainers" => {
                let items = pods.list().iter().map(to_container).collect();
                reply!(Fixed(ContainerList { items }))
            }
            "StopContainer" => reply!(Stop::Container(pods)),
            "StopPodSandbox" => reply!(Stop::Sandbox(pods)),
            _ => Status::unimplemented(format!("{path} is not mocked")).into_http(),
        },
    )
}

fn to_sandbox(pod: &containers::Sandbox) -> Sandbox {
    Sandbox {
        id: pod.spec.uid.clone(),
        metadata: Some(SandboxMetadata {
            name: pod.spec.full_name.clone(),
            uid: pod.spec.uid.clone(),
            namespace: "kube-system".to_owned(),
        }),
        state: SANDBOX_READY,
        created_at: started_nanoseconds(pod),
    }
}

fn to_container(pod: &containers::Sandbox) -> Container {
    let labels = [
        ("namespace", "kube-system"),
        ("name", &pod.spec.full_name),
        ("uid", &pod.spec.uid),
    ];
    let labels = labels.map(|(key, value)| (format!("io.kubernetes.pod.{key}"), value.to_owned()));
    Container {
        id: pod.spec.uid.clone(),
        sandbox_id: pod.spec.uid.clone(),
        metadata: Some(ContainerMetadata {
            name: pod.spec.name.clone(),
            attempt: pod.attempt,
        }),
        state: pod.pid.map_or(CONTAINER_EXITED, |_| CONTAINER_RUNNING),
        created_at: started_nanoseconds(pod),
        labels: labels.into(),
    }
}

fn started_nanoseconds(pod: &containers::Sandbox) -> i64 {
    let since_epoch = pod.started.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_nanos()).unwrap_or(i64::MAX)
}

/// A service that returns the same message for every request.
struct Fixed<T>(T);

impl<T: Clone> UnaryService<()> for Fixed<T> {
    type Response = T;
    type Future = std::future::Ready<Result<Response<T>, Status>>;

    fn call(&mut self, _: Request<()>) -> Self::Future {
        std::future::ready(Ok(Response::new(self.0.clone())))
    }
}

#[derive(Clone)]
enum Stop {
    Container(Pods),
    Sandbox(Pods),
}

impl UnaryService<StopRequest> for Stop {
    type Response = ();
    type Future = Pin<Box<dyn Future<Output = Result<Response<()>, Status>> + Send>>;

    fn call(&mut self, request: Request<StopRequest>) -> Self::Future {
        let (stop, StopRequest { id, timeout }) = (self.clone(), request.into_inner());
        Box::pin(async move {
            match stop {
                Self::Container(pods) => {
                    pods.stop_container(&id, Duration::from_secs(timeout.unsigned_abs()))
                        .await
                }
                Self::Sandbox(pods) => pods.stop_sandbox(&id, Duration::ZERO).await,
            }
            Ok(Response::new(()))
        })
    }
}

#[derive(Clone, PartialEq, Message)]
struct SandboxList {
    #[prost(message, repeated, tag = "1")]
    items: Vec<Sandbox>,
}

#[derive(Clone, PartialEq, Message)]
struct Sandbox {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(message, optional, tag = "2")]
    metadata: Option<SandboxMetadata>,
    #[prost(int32, tag = "3")]
    state: i32,
    #[prost(int64, tag = "4")]
    created_at: i64,
}

#[derive(Clone, PartialEq, Message)]
struct SandboxMetadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, tag = "3")]
    namespace: String,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerList {
    #[prost(message, repeated, tag = "1")]
    items: Vec<Container>,
}

#[derive(Clone, PartialEq, Message)]
struct Container {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(string, tag = "2")]
    sandbox_id: String,
    #[prost(message, optional, tag = "3")]
    metadata: Option<ContainerMetadata>,
    #[prost(int32, tag = "6")]
    state: i32,
    #[prost(int64, tag = "7")]
    created_at: i64,
    #[prost(btree_map = "string, string", tag = "8")]
    labels: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerMetadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint32, tag = "2")]
    attempt: u32,
}

#[derive(Clone, PartialEq, Message)]
struct StopRequest {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(int64, tag = "2")]
    timeout: i64,
}
