//! A small client for containerd's Container Runtime Interface (CRI).
//!
//! The messages declare only the fields of `runtime.v1` that the agent uses. Annotations, mounts and
//! error messages can contain a workload's secrets, and are never decoded.

pub(crate) mod sandboxes;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::net::UnixStream;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};

/// The socket on which containerd serves the CRI.
pub const CONTAINERD_SOCKET: &str = "/run/containerd/containerd.sock";

/// The timeout for connecting, and for each request that only reads.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for removing an image. containerd responds after it has deleted the image's files.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(100);

/// The maximum size of a response, which is the same as in kubelet.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// A container as `ListContainers` returns it.
#[derive(Clone, PartialEq, Message)]
pub struct Container {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "3")]
    pub metadata: Option<ContainerMetadata>,
    #[prost(message, optional, tag = "4")]
    pub image: Option<ImageSpec>,
    /// The image's ID or one of its digests, depending on containerd's version.
    #[prost(string, tag = "5")]
    pub image_ref: String,
    #[prost(int32, tag = "6")]
    pub state: i32,
    /// Nanoseconds since the Unix epoch.
    #[prost(int64, tag = "7")]
    pub created_at: i64,
    #[prost(btree_map = "string, string", tag = "8")]
    pub labels: BTreeMap<String, String>,
    #[prost(string, tag = "10")]
    pub image_id: String,
}

impl Container {
    /// Returns the container's pod as `NAMESPACE/NAME`, from the labels that kubelet sets.
    pub fn pod(&self) -> String {
        let label = |key: &str| self.labels.get(key).map_or("", String::as_str);
        let namespace = label("io.kubernetes.pod.namespace");
        format!("{namespace}/{}", label("io.kubernetes.pod.name"))
    }

    /// Returns "created", "running", "exited" or "unknown".
    pub fn state_name(&self) -> &'static str {
        match self.state {
            0 => "created",
            1 => "running",
            2 => "exited",
            _ => "unknown",
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct ContainerMetadata {
    #[prost(string, tag = "1")]
    pub name: String,
    /// The container's restart count.
    #[prost(uint32, tag = "2")]
    pub attempt: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct ImageSpec {
    #[prost(string, tag = "1")]
    pub image: String,
    /// The image's name as the pod specifies it.
    #[prost(string, tag = "18")]
    pub user_specified_image: String,
}

/// The result of a container that has exited.
#[derive(Clone, PartialEq, Message)]
pub struct ContainerStatus {
    #[prost(int32, tag = "7")]
    pub exit_code: i32,
    /// One word, such as "OOMKilled".
    #[prost(string, tag = "10")]
    pub reason: String,
}

/// An image as `ListImages` returns it.
#[derive(Clone, PartialEq, Message)]
pub struct Image {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, repeated, tag = "2")]
    pub repo_tags: Vec<String>,
    #[prost(string, repeated, tag = "3")]
    pub repo_digests: Vec<String>,
    #[prost(uint64, tag = "4")]
    pub size: u64,
    /// Whether the image is exempt from garbage collection.
    #[prost(bool, tag = "8")]
    pub pinned: bool,
}

#[derive(Clone, PartialEq, Message)]
struct ListContainersResponse {
    #[prost(message, repeated, tag = "1")]
    containers: Vec<Container>,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerStatusRequest {
    #[prost(string, tag = "1")]
    container_id: String,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerStatusResponse {
    #[prost(message, optional, tag = "1")]
    status: Option<ContainerStatus>,
}

#[derive(Clone, PartialEq, Message)]
struct ListImagesResponse {
    #[prost(message, repeated, tag = "1")]
    images: Vec<Image>,
}

#[derive(Clone, PartialEq, Message)]
struct RemoveImageRequest {
    #[prost(message, optional, tag = "1")]
    image: Option<ImageSpec>,
}

/// A connection to containerd.
#[derive(Clone)]
pub struct CriClient(Channel);

impl CriClient {
    pub async fn connect(socket: &Path) -> anyhow::Result<Self> {
        let path = socket.to_owned();
        let connector = tower::service_fn(move |_: http::Uri| {
            let connecting = UnixStream::connect(path.clone());
            async move { connecting.await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_static("http://containerd").connect_timeout(QUERY_TIMEOUT);
        let channel = endpoint.connect_with_connector(connector).await;
        channel.map(Self).map_err(|error| {
            anyhow!(
                "containerd is not running: cannot connect to {}: {}",
                socket.display(),
                anyhow::Error::from(error).root_cause()
            )
        })
    }

    /// Lists the containers in every state.
    pub async fn list_containers(&self) -> anyhow::Result<Vec<Container>> {
        let path = "/runtime.v1.RuntimeService/ListContainers";
        let response: ListContainersResponse = self.call(path, (), QUERY_TIMEOUT).await?;
        Ok(response.containers)
    }

    pub async fn container_status(&self, container_id: String) -> anyhow::Result<ContainerStatus> {
        let path = "/runtime.v1.RuntimeService/ContainerStatus";
        let request = ContainerStatusRequest { container_id };
        let response: ContainerStatusResponse = self.call(path, request, QUERY_TIMEOUT).await?;
        response
            .status
            .context("containerd returned no container status")
    }

    pub async fn list_images(&self) -> anyhow::Result<Vec<Image>> {
        let path = "/runtime.v1.ImageService/ListImages";
        let response: ListImagesResponse = self.call(path, (), QUERY_TIMEOUT).await?;
        Ok(response.images)
    }

    /// Removes an image with all its names. containerd does not check whether the image is in use.
    pub async fn remove_image(&self, id: &str) -> anyhow::Result<()> {
        let image = Some(ImageSpec {
            image: id.to_owned(),
            ..ImageSpec::default()
        });
        let path = "/runtime.v1.ImageService/RemoveImage";
        self.call(path, RemoveImageRequest { image }, REMOVE_TIMEOUT)
            .await
    }

    async fn call<Response: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: impl Message + 'static,
        timeout: Duration,
    ) -> anyhow::Result<Response> {
        let method = path.rsplit('/').next().unwrap_or(path);
        let mut grpc = Grpc::new(self.0.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES);
        let call = async {
            grpc.ready()
                .await
                .context("the connection to containerd was closed")?;
            let (request, path) = (
                tonic::Request::new(request),
                PathAndQuery::from_static(path),
            );
            let response = grpc
                .unary(request, path, tonic_prost::ProstCodec::default())
                .await;
            response.map(tonic::Response::into_inner).map_err(|status| {
                anyhow!("containerd's {method} call failed: {}", status.message())
            })
        };
        tokio::time::timeout(timeout, Box::pin(call))
            .await
            .map_err(|_| {
                anyhow!(
                    "containerd did not respond to {method} within {} s",
                    timeout.as_secs()
                )
            })?
    }
}
