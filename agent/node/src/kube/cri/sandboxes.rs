//! Lists and stops pod sandboxes through the CRI.

use std::time::Duration;

use prost::Message;

use super::{CriClient, QUERY_TIMEOUT};

/// The time between SIGTERM and SIGKILL, which is the same as when kubelet stops a static pod.
const GRACE_SECONDS: i64 = 30;

/// The timeout for each stop request, including the grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

const SANDBOX_READY: i32 = 0;
const CONTAINER_RUNNING: i32 = 1;

/// A pod sandbox that has not been stopped. A sandbox stays ready when its containers exit.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReadySandbox {
    pub id: String,
    /// The pod as `NAMESPACE/NAME`.
    pub pod: String,
    pub uid: String,
    pub running_containers: Vec<String>,
    /// When the sandbox or its latest container was created, in Unix milliseconds.
    pub last_created_ms: i64,
}

impl CriClient {
    pub(crate) async fn list_ready_sandboxes(&self) -> anyhow::Result<Vec<ReadySandbox>> {
        let path = "/runtime.v1.RuntimeService/ListPodSandbox";
        let sandboxes: SandboxList = self.call(path, (), QUERY_TIMEOUT).await?;
        let path = "/runtime.v1.RuntimeService/ListContainers";
        let containers: ContainerList = self.call(path, (), QUERY_TIMEOUT).await?;
        let with_containers = |sandbox: Sandbox| {
            let own = || {
                containers
                    .items
                    .iter()
                    .filter(|one| one.sandbox_id == sandbox.id)
            };
            let running = own().filter(|one| one.state == CONTAINER_RUNNING);
            let created = own()
                .map(|one| one.created_at)
                .fold(sandbox.created_at, i64::max);
            let metadata = sandbox.metadata.unwrap_or_default();
            ReadySandbox {
                pod: format!("{}/{}", metadata.namespace, metadata.name),
                uid: metadata.uid,
                running_containers: running.map(|one| one.id.clone()).collect(),
                last_created_ms: created / 1_000_000,
                id: sandbox.id,
            }
        };
        let ready = sandboxes
            .items
            .into_iter()
            .filter(|one| one.state == SANDBOX_READY);
        Ok(ready.map(with_containers).collect())
    }

    /// Stops those of the sandboxes that are still ready. The containers are stopped first, because
    /// `StopPodSandbox` would kill them without a grace period.
    pub(crate) async fn stop_sandboxes(&self, ids: &[String]) -> anyhow::Result<()> {
        let mut sandboxes = self.list_ready_sandboxes().await?;
        sandboxes.retain(|sandbox| ids.contains(&sandbox.id));
        for sandbox in sandboxes {
            for id in sandbox.running_containers {
                let path = "/runtime.v1.RuntimeService/StopContainer";
                let request = StopContainerRequest {
                    id,
                    timeout: GRACE_SECONDS,
                };
                self.call::<()>(path, request, STOP_TIMEOUT).await?;
            }
            let path = "/runtime.v1.RuntimeService/StopPodSandbox";
            self.call::<()>(path, StopSandboxRequest { id: sandbox.id }, STOP_TIMEOUT)
                .await?;
        }
        Ok(())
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
    items: Vec<SandboxContainer>,
}

#[derive(Clone, PartialEq, Message)]
struct SandboxContainer {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(string, tag = "2")]
    sandbox_id: String,
    #[prost(int32, tag = "6")]
    state: i32,
    #[prost(int64, tag = "7")]
    created_at: i64,
}

#[derive(Clone, PartialEq, Message)]
struct StopContainerRequest {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(int64, tag = "2")]
    timeout: i64,
}

#[derive(Clone, PartialEq, Message)]
struct StopSandboxRequest {
    #[prost(string, tag = "1")]
    id: String,
}
