//! Checks that the cluster can do without an old machine's capacity. Only the `read` functions do I/O.
//!
//! Before the drain, the new machines must work and every evicted pod must fit on another Node.
//! After the drain, the replacement pods must become ready.

mod dns;
mod placement;
pub(crate) mod replacements;
mod resources;

use std::collections::BTreeSet;

use machine_cluster::kube_objects::{is_machined_node, is_static_pod, items, name_of, text};
use machine_plan::formats::list::short_list;
use serde_json::Value;

use crate::failure::Failure;
use crate::takeover::live::KubeClient;

const UNFINISHED_PODS_PATH: &str =
    "/api/v1/pods?fieldSelector=status.phase%21%3DSucceeded,status.phase%21%3DFailed";

/// Limits the findings in one message.
const MAX_LISTED_FINDINGS: usize = 10;

/// The objects that decide where pods can run.
#[derive(Debug, Default)]
pub(crate) struct ClusterWorkloads {
    nodes: Vec<Value>,
    pods: Vec<Value>,
    daemon_sets: Vec<Value>,
    claims: Vec<Value>,
    volumes: Vec<Value>,
}

/// A reason not to continue a retirement.
#[derive(Debug)]
pub(crate) struct WorkloadFinding {
    /// The `NAMESPACE/NAME` with which `--allow-unavailable` overrides the finding.
    workload: Option<String>,
    message: String,
}

impl ClusterWorkloads {
    pub(crate) async fn read(kube: &KubeClient) -> Result<Self, Failure> {
        Ok(Self {
            nodes: kube.list("/api/v1/nodes").await?,
            pods: kube.list(UNFINISHED_PODS_PATH).await?,
            daemon_sets: kube.list("/apis/apps/v1/daemonsets").await?,
            claims: kube.list("/api/v1/persistentvolumeclaims").await?,
            volumes: kube.list("/api/v1/persistentvolumes").await?,
        })
    }

    /// Returns the reasons not to drain `old_node`. `allowed` has the values of `--allow-unavailable`.
    pub(crate) fn check_drain(&self, old_node: &str, allowed: &[String]) -> Vec<WorkloadFinding> {
        let (ready, not_ready): (Vec<_>, Vec<_>) = self
            .nodes
            .iter()
            .filter(|node| is_machined_node(node))
            .partition(|node| is_ready(node));
        let mut found: Vec<_> = not_ready
            .into_iter()
            .map(|node| WorkloadFinding {
                workload: None,
                message: format!(
                    "the new Node {} is not Ready; repair or remove its machine",
                    name_of(node)
                ),
            })
            .collect();
        for daemon_set in &self.daemon_sets {
            if !is_allowed(&qualified_name(daemon_set), allowed) {
                found.extend(self.check_daemon_set(daemon_set, &ready));
            }
        }
        let mut evicted = self.movable_pods(old_node);
        evicted.retain(|pod| !is_allowed(&workload_of(pod), allowed));
        let unplaceable = placement::find_unplaceable(self, old_node, &evicted);
        found.extend(unplaceable.into_iter().map(|(pod, why)| WorkloadFinding {
            workload: Some(workload_of(pod)),
            message: format!(
                "the pod {} fits on no other Node: {why}",
                qualified_name(pod)
            ),
        }));
        found
    }

    fn check_daemon_set(
        &self,
        daemon_set: &Value,
        new_nodes: &[&Value],
    ) -> Option<WorkloadFinding> {
        let pods: Vec<_> = pods_of(&self.pods, text(&daemon_set["metadata"]["uid"])).collect();
        let is_on_old_node = |pod: &&Value| {
            self.node(node_of(pod))
                .is_some_and(|node| !is_machined_node(node))
        };
        // A DaemonSet that fails on all old machines too shows no fault of the new machines.
        let fails_everywhere =
            !pods.iter().any(|pod| is_ready(pod)) && pods.iter().any(is_on_old_node);
        if fails_everywhere || is_terminating(daemon_set) {
            return None;
        }
        let spec = &daemon_set["spec"]["template"]["spec"];
        let served: BTreeSet<_> = pods
            .iter()
            .filter(|pod| is_ready(pod))
            .map(|pod| node_of(pod))
            .collect();
        let unserved: Vec<_> = new_nodes
            .iter()
            .filter(|node| {
                !served.contains(name_of(node)) && placement::daemon_set_selects(spec, node)
            })
            .map(|node| name_of(node))
            .collect();
        let name = qualified_name(daemon_set);
        (!unserved.is_empty()).then(|| WorkloadFinding {
            message: format!(
                "the DaemonSet {name} has no ready pod on the new Node {}",
                short_list(&unserved)
            ),
            workload: Some(name),
        })
    }

    /// Returns the running pods that a drain evicts, and that a controller recreates on another Node.
    fn movable_pods(&self, old_node: &str) -> Vec<&Value> {
        let others = || self.nodes.iter().filter(|node| name_of(node) != old_node);
        let is_movable = |pod: &&Value| {
            let Some(controller) = controller_of(pod) else {
                return false;
            };
            // Another guard covers the volumes that exist only on this machine.
            let has_local_volume = self
                .volumes_of(pod)
                .any(|volume| !others().any(|node| placement::volume_reaches(volume, node)));
            // An operator, such as a storage system's, may run a helper pod for each Node.
            let is_node_helper = !has_replica_count(controller)
                && !others().any(|node| placement::selects_node(&pod["spec"], node));
            controller["kind"] != "DaemonSet" && !has_local_volume && !is_node_helper
        };
        self.pods
            .iter()
            .filter(|pod| node_of(pod) == old_node && pod["status"]["phase"] == "Running")
            .filter(|pod| !is_static_pod(pod) && !is_terminating(pod) && !is_placeholder(pod))
            .filter(is_movable)
            .collect()
    }

    /// Returns the PersistentVolumes that are bound to the pod's claims.
    fn volumes_of<'a>(&'a self, pod: &'a Value) -> impl Iterator<Item = &'a Value> {
        items(&pod["spec"]["volumes"]).filter_map(move |volume| {
            let name = volume["persistentVolumeClaim"]["claimName"].as_str()?;
            let claim = self
                .claims
                .iter()
                .find(|claim| name_of(claim) == name && namespace_of(claim) == namespace_of(pod))?;
            let bound = text(&claim["spec"]["volumeName"]);
            self.volumes.iter().find(|volume| name_of(volume) == bound)
        })
    }

    fn node(&self, name: &str) -> Option<&Value> {
        self.nodes.iter().find(|node| name_of(node) == name)
    }
}

/// Returns the messages of the findings, shortened if there are many.
pub(crate) fn list_findings(findings: &[WorkloadFinding], separator: &str) -> String {
    let listed = findings.iter().take(MAX_LISTED_FINDINGS);
    let mut lines: Vec<_> = listed.map(|finding| finding.message.clone()).collect();
    if findings.len() > lines.len() {
        lines.push(format!("and {} more", findings.len() - lines.len()));
    }
    lines.join(separator)
}

/// Returns the advice that overrides the findings, or `None` if no flag overrides any of them.
pub(crate) fn override_hint(findings: &[WorkloadFinding]) -> Option<String> {
    let workloads: BTreeSet<_> = findings
        .iter()
        .filter_map(|finding| finding.workload.as_deref())
        .collect();
    (!workloads.is_empty()).then(|| {
        format!(
            "to continue without these workloads, pass --allow-unavailable {}",
            Vec::from_iter(workloads).join(",")
        )
    })
}

fn is_allowed(workload: &str, allowed: &[String]) -> bool {
    let namespace = workload.split('/').next().unwrap_or_default();
    allowed
        .iter()
        .any(|entry| entry == workload || entry == namespace)
}

/// Returns the `NAMESPACE/NAME` of the pod's controller. A Deployment stands for its ReplicaSets.
fn workload_of(pod: &Value) -> String {
    let name = controller_of(pod).map_or(name_of(pod), |owner| text(&owner["name"]));
    let hash = format!("-{}", text(&pod["metadata"]["labels"]["pod-template-hash"]));
    let name = name.strip_suffix(hash.as_str()).unwrap_or(name);
    format!("{}/{name}", namespace_of(pod))
}

fn controller_of(pod: &Value) -> Option<&Value> {
    items(&pod["metadata"]["ownerReferences"]).find(|owner| owner["controller"] == true)
}

/// Whether the owner reference names a built-in controller with `spec.replicas`.
fn has_replica_count(owner: &Value) -> bool {
    matches!(
        (text(&owner["apiVersion"]), text(&owner["kind"])),
        ("apps/v1", "ReplicaSet" | "StatefulSet") | ("v1", "ReplicationController")
    )
}

/// Returns a controller's pods, except terminating pods.
fn pods_of<'a>(pods: &'a [Value], uid: &'a str) -> impl Iterator<Item = &'a Value> {
    pods.iter().filter(move |pod| {
        controller_of(pod).is_some_and(|owner| owner["uid"] == uid) && !is_terminating(pod)
    })
}

/// Whether the pod only reserves capacity: with a negative priority, ordinary pods preempt it.
fn is_placeholder(pod: &Value) -> bool {
    pod["spec"]["priority"]
        .as_i64()
        .is_some_and(|priority| priority < 0)
}

fn is_ready(pod_or_node: &Value) -> bool {
    items(&pod_or_node["status"]["conditions"])
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

fn node_of(pod: &Value) -> &str {
    text(&pod["spec"]["nodeName"])
}

fn namespace_of(object: &Value) -> &str {
    text(&object["metadata"]["namespace"])
}

fn qualified_name(object: &Value) -> String {
    format!("{}/{}", namespace_of(object), name_of(object))
}

#[cfg(test)]
mod tests;
