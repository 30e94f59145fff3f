//! Drains this machine's node through the Kubernetes API. The rules are in `machine_plan::kube::drain`.

pub(crate) mod old_node;
mod pods;
mod volumes;

use std::time::Duration;

use machine_plan::kube::drain::DrainProgress;
use machine_plan::kube::drain::{self as rules, DrainLimits, DrainTracker, OnApiError};
use serde_json::json;
use tokio::time::Instant;

use crate::NodeError;
use crate::boot;
use crate::kube::cordon::CORDON_ANNOTATION;
use crate::kube::{
    KubeClient, KubeError, NODES_PATH, NodeObject, ObjectList, PatchType, eviction_version,
    node_path,
};

/// The delay between drain passes. Each pass retries the evictions that a PodDisruptionBudget
/// blocked.
const EVICTION_RETRY: Duration = Duration::from_secs(1);

/// The timeout for one drain pass.
const PASS_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why draining a node is pointless or impossible.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum UndrainableNode {
    #[error("node {name} does not exist in the cluster")]
    NotFound { name: String },
    #[error("the cluster has no other node that could run the pods")]
    OnlyNode,
}

/// Uncordons the node and removes the annotation that [`drain`] added.
pub async fn uncordon(client: Result<KubeClient, KubeError>, name: &str) -> Result<(), NodeError> {
    let fail = |why: String| NodeError::Kube {
        operation: "uncordon",
        object: format!("node {name}"),
        why,
    };
    let client = client.map_err(|e| fail(e.to_string()))?;
    let patch = json!({
        "metadata": { "annotations": { CORDON_ANNOTATION: null } },
        "spec": { "unschedulable": null },
    });
    let patched = client
        .patch(&node_path(name), PatchType::Merge, &patch)
        .await;
    patched.map_err(|e| fail(e.to_string()))
}

/// Cordons the node and evicts its pods. Returns when the drain has ended.
pub async fn drain(
    client: Result<KubeClient, KubeError>,
    name: &str,
    limits: DrainLimits,
    report: &(impl Fn(String) + Sync),
) {
    let mut drain = DrainSession::new(limits);
    loop {
        drain.run_pass(&client, name, report).await;
        if drain.status.is_finished_or_timed_out() {
            return;
        }
        tokio::time::sleep(EVICTION_RETRY).await;
    }
}

/// Describes what a drain would do to the node's pods, without changing anything.
pub async fn preview(
    client: &KubeClient,
    name: &str,
    max_grace: Duration,
) -> Result<DrainPreview, KubeError> {
    let nodes = list_nodes(client).await?;
    if let Err(reason) = drainable(&nodes, name) {
        return Ok(DrainPreview {
            pods: Vec::new(),
            warnings: vec![format!("the node would not be drained: {reason}")],
        });
    }
    let pods = pods::list_on_node(client, name).await?;
    let pods: Vec<_> = pods
        .iter()
        .map(pods::PodDrainFields::to_planner_pod)
        .collect();
    let evicted = pods.iter().filter(|pod| pod.should_evict());
    Ok(DrainPreview {
        pods: evicted.map(|pod| pod.id.to_string()).collect(),
        warnings: rules::drain_warnings(&pods, max_grace),
    })
}

/// The result of a dry run of a drain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DrainPreview {
    /// The pods that would be evicted, as `namespace/name`.
    pub pods: Vec<String>,
    /// Warnings about what the evicted pods would lose.
    pub warnings: Vec<String>,
}

/// The state of a drain in progress, which is kept between passes.
#[derive(Clone)]
pub struct DrainSession {
    pub status: DrainProgress,
    limits: DrainLimits,
    drainer: DrainTracker,
    started_at: Instant,
    /// The API version of evictions. It is set once the node is cordoned.
    version: Option<String>,
}

/// Why a pass ended early.
#[derive(Debug)]
enum Interrupted {
    NothingToDrain(String),
    ApiError(String),
}

impl From<KubeError> for Interrupted {
    fn from(error: KubeError) -> Self {
        Self::ApiError(error.to_string())
    }
}

impl DrainSession {
    pub fn new(limits: DrainLimits) -> Self {
        Self {
            status: DrainProgress::default(),
            limits,
            drainer: DrainTracker::new(limits),
            started_at: Instant::now(),
            version: None,
        }
    }

    /// Requests each pending eviction once, updates `status`, and reports new events.
    pub async fn run_pass(
        &mut self,
        client: &Result<KubeClient, KubeError>,
        name: &str,
        report: &(impl Fn(String) + Sync),
    ) {
        let started = self.started_at.elapsed();
        let timeout = self
            .limits
            .hard_drain_timeout()
            .map_or(PASS_TIMEOUT, |limit| limit.min(PASS_TIMEOUT));
        let result = tokio::time::timeout(timeout, self.evict(client, name)).await;
        let unanswered = |_| Err(Interrupted::ApiError(KubeError::NoResponse.to_string()));
        let now = self.started_at.elapsed();
        self.status = match result.unwrap_or_else(unanswered) {
            Ok(()) => self.drainer.finish_pass(Ok(()), started, now),
            Err(Interrupted::ApiError(error)) => self.drainer.finish_pass(Err(error), started, now),
            Err(Interrupted::NothingToDrain(reason)) => self.drainer.skip_drain(&reason, now),
        };
        self.drainer.take_events().into_iter().for_each(report);
    }

    async fn evict(
        &mut self,
        client: &Result<KubeClient, KubeError>,
        name: &str,
    ) -> Result<(), Interrupted> {
        let client = client
            .as_ref()
            .map_err(|error| Interrupted::ApiError(error.to_string()))?;
        let version = match &self.version {
            Some(version) => version,
            None => {
                cordon(client, name, self.limits.on_api_error).await?;
                self.version.insert(eviction_version(client).await?)
            }
        };
        let on_node = pods::list_on_node(client, name).await?;
        let facts: Vec<_> = on_node
            .iter()
            .map(pods::PodDrainFields::to_planner_pod)
            .collect();
        for pod in self
            .drainer
            .track_and_select_pods_to_evict(&facts, self.started_at.elapsed())
        {
            let result = pods::evict(client, &pod, version).await;
            let result = result.map_err(|error| error.to_string());
            self.drainer
                .record_eviction(&pod, result, self.started_at.elapsed());
        }
        if self
            .drainer
            .all_pods_gone_or_timed_out(self.started_at.elapsed())
        {
            let volumes = volumes::list_volumes_awaiting_detach(client, name, &on_node).await?;
            self.drainer
                .record_attached_volumes(volumes, self.started_at.elapsed());
        }
        Ok(())
    }
}

async fn list_nodes(client: &KubeClient) -> Result<Vec<NodeObject>, KubeError> {
    Ok(client
        .get::<ObjectList<NodeObject>>(NODES_PATH)
        .await?
        .items())
}

/// Returns this machine's node, or the reason why it is not drained.
fn drainable<'a>(nodes: &'a [NodeObject], name: &str) -> Result<&'a NodeObject, UndrainableNode> {
    match nodes.iter().find(|node| node.metadata.name == name) {
        None => Err(UndrainableNode::NotFound {
            name: name.to_owned(),
        }),
        // Any other node counts, even one that takes no pods now: disruption budgets matter most in that case.
        Some(_) if nodes.len() == 1 => Err(UndrainableNode::OnlyNode),
        Some(node) => Ok(node),
    }
}

async fn cordon(
    client: &KubeClient,
    name: &str,
    on_api_error: OnApiError,
) -> Result<(), Interrupted> {
    let nodes = list_nodes(client).await?;
    let node = drainable(&nodes, name).map_err(|reason| {
        // A rollout does not restart a machine whose Node object is missing.
        if on_api_error == OnApiError::Hold && reason != UndrainableNode::OnlyNode {
            Interrupted::ApiError(reason.to_string())
        } else {
            Interrupted::NothingToDrain(reason.to_string())
        }
    })?;
    if node.spec.unschedulable {
        return Ok(());
    }
    let patch = json!({
        "metadata": { "annotations": { CORDON_ANNOTATION: boot::invocation_id() } },
        "spec": { "unschedulable": true },
    });
    Ok(client
        .patch(&node_path(name), PatchType::Merge, &patch)
        .await?)
}

#[cfg(test)]
mod tests;
