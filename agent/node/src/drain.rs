//! Pods leave before the machine goes down: the node is taken out of
//! scheduling, and what can run elsewhere is evicted. All of it has one
//! deadline, and nothing that goes wrong holds the machine up, but for disruption budgets where
//! they are to be respected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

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

/// Takes it back where the machine stays up after all: this run's doing only.
pub async fn call_off(client: Result<KubeClient, String>, name: &str) -> Result<(), NodeError> {
    if let Ok(client) = &client
        && let Ok(node) = client.get::<NodeObject>(&node_path(name)).await
        && node.metadata.annotations.get(MARK) != Some(&boot::run_id())
    {
        return Ok(());
    }
    uncordon(client, name).await
}

/// How long is waited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Patience {
    /// For pods to leave.
    pub pods: Duration,
    /// For disruption budgets that hold them, beyond that. Zero: they hold nothing up.
    pub budgets: Duration,
}

/// Asks all that can leave to leave, and waits until they have or the limit. The error says which pods a disruption budget
/// still holds then, where that is to hold the machine too.
pub async fn drain(
    client: impl Future<Output = Result<KubeClient, String>>,
    name: &str,
    patience: Patience,
    tell: &(impl Fn(String) + Sync),
) -> Result<(), String> {
    let seen = Seen::default();
    let work = async {
        let client = client.await?;
        let all = client.get::<List<NodeObject>>(NODES).await;
        let all = all.map_err(|e| e.to_string())?.items();
        let Some(this) = all.iter().find(|node| node.metadata.name == name) else {
            return Err(format!("there is no node {name}"));
        };
        // Others may not take pods now, and budgets count all the same: there it could be the last that runs them.
        if all.len() == 1 {
            return Err("there is no other node to take the pods".to_owned());
        }
        if !this.spec.unschedulable {
            let patch = json!({
                "metadata": { "annotations": { MARK: boot::run_id() } },
                "spec": { "unschedulable": true },
            });
            let patched = client.patch(&node_path(name), Patch::Merge, &patch).await;
            patched.map_err(|e| e.to_string())?;
        }
        evict(&client, name, &seen, tell).await
    };
    let mut work = std::pin::pin!(work);
    let mut ended = tokio::time::timeout(patience.pods, &mut work).await;
    let until = Instant::now() + patience.budgets;
    while ended.is_err() && !seen.held().is_empty() && Instant::now() < until {
        ended = tokio::time::timeout(EVICTION_RETRY, &mut work).await;
    }
    match ended {
        Ok(Ok(())) => tell("done: the pods have left".to_owned()),
        Ok(Err(why)) => tell(format!("left out: {why}")),
        Err(_) if !patience.budgets.is_zero() && !seen.held().is_empty() => {
            return Err(seen.held().join("; "));
        }
        Err(_) => tell(format!(
            "its {} s are over; still here: {}",
            patience.pods.as_secs(),
            shown(&seen.left())
        )),
    }
    Ok(())
}

/// What the last look saw.
#[derive(Default)]
struct Seen(Mutex<(Vec<String>, Vec<String>)>);

impl Seen {
    fn lock(&self) -> MutexGuard<'_, (Vec<String>, Vec<String>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Pods that are here still.
    fn left(&self) -> Vec<String> {
        self.lock().0.clone()
    }

    /// Which of them a disruption budget holds, and why.
    fn held(&self) -> Vec<String> {
        self.lock().1.clone()
    }
}

async fn evict(
    client: &KubeClient,
    name: &str,
    seen: &Seen,
    tell: &(impl Fn(String) + Sync),
) -> Result<(), String> {
    let here = format!("spec.nodeName={name}");
    let here = format!("/api/v1/pods?fieldSelector={}", escaped(&here));
    let version = eviction_version(client).await.map_err(|e| e.to_string())?;
    let mut refusals = BTreeSet::new();
    loop {
        let pods = match client.get::<List<Pod>>(&here).await {
            Ok(pods) => pods.items(),
            // An API server that is away for a while takes no budget back.
            Err(error) if !seen.held().is_empty() => {
                let silence = format!("asks again: {error}");
                if refusals.insert(silence.clone()) {
                    tell(silence);
                }
                tokio::time::sleep(EVICTION_RETRY).await;
                continue;
            }
            Err(error) => return Err(error.to_string()),
        };
        let pods: Vec<_> = pods.into_iter().filter(leaves).collect();
        let names: Vec<_> = pods.iter().map(full_name).collect();
        if names != seen.left() {
            tell(match names.len() {
                0 => "no pods left".to_owned(),
                count => format!("{count} pods have to leave: {}", shown(&names)),
            });
            seen.lock().0 = names;
        }
        if pods.is_empty() {
            return Ok(());
        }
        let (mut held, before) = (Vec::new(), seen.held());
        let stay = |pod: &&Pod| pod.metadata.deletion_timestamp.is_none();
        for pod in pods.iter().filter(stay) {
            let whom = format!("cannot evict {}: ", full_name(pod));
            match evict_one(client, pod, &version).await {
                // Gone already: the next list tells.
                Ok(()) | Err(Error::Refused { code: 404, .. }) => {}
                Err(error) => {
                    let refusal = format!("{whom}{error}");
                    match error {
                        // Too many requests: a disruption budget, for now.
                        Error::Refused { code: 429, .. } => held.push(refusal.clone()),
                        Error::Refused { code, .. } if code < 500 => {}
                        // Nobody has answered: what was said last holds.
                        _ => held.extend(before.iter().find(|one| one.starts_with(&whom)).cloned()),
                    }
                    if refusals.insert(refusal.clone()) {
                        tell(refusal);
                    }
                }
            }
        }
        seen.lock().1 = held;
        tokio::time::sleep(EVICTION_RETRY).await;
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
