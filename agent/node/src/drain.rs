//! Pods leave: the node is taken out of scheduling, and what can run elsewhere is evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use machine_plan::observed::Drain;
use serde_json::json;

use super::NodeError;
use super::kube::{
    Error, KubeClient, List, NODES, NodeObject, Patch, Pod, escaped, eviction_version, node_path,
};
use crate::boot;

/// Says in which run of the agent this machine cordoned its node; a cordon
/// without it is a person's and stays.
const MARK: &str = "machined/cordoned-in-run";

/// Between looks at who is still there: evictions that a disruption budget
/// holds back are asked for again.
const EVICTION_RETRY: Duration = Duration::from_secs(1);

/// The longest that one pass may take.
const PASS: Duration = Duration::from_secs(60);

const LONE: &str = "there is no other node to take the pods";

/// Whether the mark is there.
pub fn cordoned_here(annotations: &BTreeMap<String, String>) -> bool {
    annotations.contains_key(MARK)
}

/// Takes back what [`drain`] did to the node.
pub async fn uncordon(client: Result<KubeClient, String>, name: &str) -> Result<(), NodeError> {
    let fail = |why: String| NodeError::Kube {
        operation: "uncordon",
        object: format!("node {name}"),
        why,
    };
    let client = client.map_err(fail)?;
    let patch = json!({
        "metadata": { "annotations": { MARK: null } },
        "spec": { "unschedulable": null },
    });
    let patched = client.patch(&node_path(name), Patch::Merge, &patch).await;
    patched.map_err(|e| fail(e.to_string()))
}

/// Asks all that can leave to leave, and waits until they have or the limit.
pub async fn drain(
    client: Result<KubeClient, String>,
    name: &str,
    limit: Duration,
    tell: &(impl Fn(String) + Sync),
) {
    let mut drain = Draining::new(limit);
    loop {
        drain.pass(&client, name, tell).await;
        if drain.seen.left.is_empty() || drain.seen.lasted >= limit {
            return;
        }
        tokio::time::sleep(EVICTION_RETRY).await;
    }
}

/// A drain, from one pass to the next.
#[derive(Clone)]
pub struct Draining {
    pub seen: Drain,
    /// Whether whatever keeps a pod from being evicted holds the machine, as a budget does.
    pub strict: bool,
    began: Instant,
    limit: Duration,
    /// Of evictions; known once the node is cordoned.
    version: Option<String>,
    said: BTreeSet<String>,
}

impl Draining {
    pub fn new(limit: Duration) -> Self {
        Self {
            seen: Drain::default(),
            strict: false,
            began: Instant::now(),
            limit,
            version: None,
            said: BTreeSet::new(),
        }
    }

    /// Asks each pod once, and tells what is new. Without an API no pod is waited for, but for those that a budget held.
    pub async fn pass(
        &mut self,
        client: &Result<KubeClient, String>,
        name: &str,
        tell: &(impl Fn(String) + Sync),
    ) {
        let mut lines = Vec::new();
        let done =
            tokio::time::timeout(self.limit.min(PASS), self.evict(client, name, &mut lines)).await;
        self.seen.lasted = self.began.elapsed();
        let unasked = match &done {
            Ok(asked) => asked.as_ref().err().map(String::as_str),
            Err(_) => Some("the API does not answer"),
        };
        if let Some(why) =
            unasked.filter(|why| self.strict && *why != LONE && self.seen.held.is_empty())
        {
            self.seen.held.push(format!("cannot drain: {why}"));
            self.seen
                .left
                .extend(self.seen.left.is_empty().then(|| "all".to_owned()));
        }
        match done {
            Ok(Ok(())) if self.seen.left.is_empty() => {
                lines.push("done: the pods have left".to_owned())
            }
            Ok(Err(why)) if self.seen.held.is_empty() => {
                self.seen.left.clear();
                lines.push(format!("left out: {why}"));
            }
            Ok(Err(why)) => lines.push(format!("asks again: {why}")),
            Err(_) if self.seen.left.is_empty() => {
                lines.push("left out: the API does not answer".to_owned())
            }
            _ if self.seen.lasted >= self.limit => {
                let (seconds, left) = (self.limit.as_secs(), shown(&self.seen.left));
                lines.push(format!("its {seconds} s are over; still here: {left}"));
            }
            _ => {}
        }
        lines.retain(|line| self.said.insert(line.clone()));
        lines.into_iter().for_each(tell);
    }

    async fn evict(
        &mut self,
        client: &Result<KubeClient, String>,
        name: &str,
        lines: &mut Vec<String>,
    ) -> Result<(), String> {
        let client = client.as_ref()?;
        let version = match &self.version {
            Some(version) => version,
            None => {
                cordon(client, name).await?;
                self.version
                    .insert(eviction_version(client).await.map_err(|e| e.to_string())?)
            }
        };
        let here = escaped(&format!("spec.nodeName={name}"));
        let here = format!("/api/v1/pods?fieldSelector={here}");
        let mut pods = client
            .get::<List<Pod>>(&here)
            .await
            .map_err(|e| e.to_string())?
            .items();
        pods.retain(leaves);
        self.seen.left = pods.iter().map(full_name).collect();
        if !pods.is_empty() {
            lines.push(format!(
                "{} pods have to leave: {}",
                pods.len(),
                shown(&self.seen.left)
            ));
        }
        pods.retain(|pod| pod.metadata.deletion_timestamp.is_none());
        let whom = |pod| format!("cannot evict {}: ", full_name(pod));
        let held = &mut self.seen.held;
        held.retain(|said| pods.iter().any(|pod| said.starts_with(&whom(pod))));
        for pod in &pods {
            let evicted = evict_one(client, pod, version).await;
            // Without an answer what was said last holds.
            if let Ok(()) | Err(Error::Refused { code: ..500, .. }) = evicted {
                held.retain(|said| !said.starts_with(&whom(pod)));
            }
            match evicted {
                Ok(()) | Err(Error::Refused { code: 404, .. }) => {}
                Err(error) => {
                    let refusal = format!("{}{error}", whom(pod));
                    // Too many requests: a disruption budget, for now.
                    let holds = self.strict || matches!(error, Error::Refused { code: 429, .. });
                    if holds && !held.iter().any(|said| said.starts_with(&whom(pod))) {
                        held.push(refusal.clone());
                    }
                    lines.push(refusal);
                }
            }
        }
        Ok(())
    }
}

async fn cordon(client: &KubeClient, name: &str) -> Result<(), String> {
    let all = client.get::<List<NodeObject>>(NODES).await;
    let all = all.map_err(|e| e.to_string())?.items();
    match all.iter().find(|node| node.metadata.name == name) {
        None => Err(format!("there is no node {name}")),
        // Others may not take pods now, and budgets count all the same: there it could be the last that runs them.
        Some(_) if all.len() == 1 => Err(LONE.to_owned()),
        Some(this) if this.spec.unschedulable => Ok(()),
        Some(_) => {
            let patch = json!({
                "metadata": { "annotations": { MARK: boot::run_id() } },
                "spec": { "unschedulable": true },
            });
            let patched = client.patch(&node_path(name), Patch::Merge, &patch).await;
            patched.map_err(|e| e.to_string())
        }
    }
}

async fn evict_one(client: &KubeClient, pod: &Pod, version: &str) -> Result<(), Error> {
    let (namespace, name) = (&pod.metadata.namespace, &pod.metadata.name);
    let pods = format!("/api/v1/namespaces/{}/pods", escaped(namespace));
    let eviction = json!({
        "apiVersion": version,
        "kind": "Eviction",
        "metadata": { "name": name, "namespace": namespace },
    });
    let path = format!("{pods}/{}/eviction", escaped(name));
    client.post(&path, &eviction).await
}

/// Whether a pod can run elsewhere: not one of a daemon set, which belongs to
/// the node, nor a static one's mirror, nor one that has ended.
fn leaves(pod: &Pod) -> bool {
    let metadata = &pod.metadata;
    let mirror = metadata
        .annotations
        .contains_key("kubernetes.io/config.mirror");
    let mut owners = metadata.owner_references.iter();
    let daemon = owners.any(|owner| owner.kind == "DaemonSet");
    let ended = matches!(pod.status.phase.as_str(), "Succeeded" | "Failed");
    !mirror && !daemon && !ended
}

fn full_name(pod: &Pod) -> String {
    let metadata = &pod.metadata;
    format!("{}/{}", metadata.namespace, metadata.name)
}

fn shown(names: &[String]) -> String {
    const SHOWN: usize = 5;
    let more = names.len().saturating_sub(SHOWN);
    let first = names[..names.len() - more].join(", ");
    match more {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

#[cfg(test)]
mod tests;
