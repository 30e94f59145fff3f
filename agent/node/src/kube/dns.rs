//! Checks whether CoreDNS is ready, on this node or anywhere in the cluster.

use machine_plan::health::probe::Probe;
use serde_json::Value;

use super::{ClusterAccess, KubeApi, KubeClient, KubeError, ObjectList, Pod, percent_encode};
use crate::host::journal::to_truncated_single_line;

const POD_SELECTOR: &str = "k8s-app=kube-dns";

/// The `limit` of the first and the second pod list request. CoreDNS runs on every node, so a full list
/// may be large, and in a healthy cluster a few pods are enough.
const POD_LIST_LIMITS: [usize; 2] = [5, 100];

const MAX_SCHEDULER_MESSAGE_CHARS: usize = 300;

/// Whether any CoreDNS pod of the cluster can answer queries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterDnsState {
    /// At least one pod is ready.
    Ready,
    /// No pod is ready, for this reason.
    NotReady(String),
    /// The scheduler has found no node for any pod, for this reason.
    Unschedulable(String),
}

impl KubeApi {
    /// Lists the CoreDNS pods of all nodes, and reports whether one of them is ready. Returns
    /// `Absent` if the user has deleted CoreDNS, which the agent then does not recreate.
    pub async fn probe_cluster_dns(&self, access: &ClusterAccess) -> Probe<ClusterDnsState> {
        let client = match self.client(access) {
            Ok(client) => client,
            Err(error) => return Probe::Unreadable(error.to_string()),
        };
        let mut state = ClusterDnsState::Ready;
        for limit in POD_LIST_LIMITS {
            let path = format!(
                "/api/v1/namespaces/kube-system/pods?labelSelector={}&limit={limit}",
                percent_encode(POD_SELECTOR)
            );
            let pods = match client.get::<ObjectList<Value>>(&path).await {
                Ok(list) => list.items(),
                Err(error) => return Probe::Unreadable(error.to_string()),
            };
            if pods.is_empty() && is_workload_deleted(&client).await {
                return Probe::Absent;
            }
            state = cluster_dns_state(&pods);
            if state == ClusterDnsState::Ready || pods.len() < limit {
                break;
            }
        }
        Probe::Seen(state)
    }
}

async fn is_workload_deleted(client: &KubeClient) -> bool {
    for kind in ["daemonsets", "deployments"] {
        let path = format!("/apis/apps/v1/namespaces/kube-system/{kind}/coredns");
        let response = client.check_get_succeeds(&path).await;
        if !matches!(response, Err(KubeError::Refused { code: 404, .. })) {
            return false;
        }
    }
    true
}

fn cluster_dns_state(pods: &[Value]) -> ClusterDnsState {
    // A terminating pod may still be ready, but the Service no longer sends it queries.
    let pods: Vec<&Value> = pods
        .iter()
        .filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
        .collect();
    if pods
        .iter()
        .any(|pod| pod_condition(pod, "Ready", "True").is_some())
    {
        return ClusterDnsState::Ready;
    }
    let mut scheduler_message = None;
    for pod in pods {
        if let Some(condition) = pod_condition(pod, "PodScheduled", "False") {
            scheduler_message = Some(condition["message"].as_str().unwrap_or("no node fits"));
            continue;
        }
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        let container = &pod["status"]["containerStatuses"][0]["state"];
        let reason = match container["waiting"]["reason"].as_str() {
            Some(reason) => format!("is waiting ({reason})"),
            None if container["running"].is_object() => {
                "is running, but has not passed its readiness probe".to_owned()
            }
            None => "is not running".to_owned(),
        };
        return ClusterDnsState::NotReady(format!("the pod {name} {reason}"));
    }
    match scheduler_message {
        Some(message) => ClusterDnsState::Unschedulable(to_truncated_single_line(
            message,
            MAX_SCHEDULER_MESSAGE_CHARS,
        )),
        None => ClusterDnsState::NotReady("no pod has been created".to_owned()),
    }
}

fn pod_condition<'a>(pod: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    let mut conditions = pod["status"]["conditions"].as_array()?.iter();
    conditions.find(|condition| condition["type"] == kind && condition["status"] == status)
}

/// Checks whether a CoreDNS pod on this node passes its readiness probe.
pub(super) async fn probe_coredns(client: &KubeClient, node: &str) -> Probe<()> {
    let (labels, fields) = (POD_SELECTOR, format!("spec.nodeName={node}"));
    let path = format!(
        "/api/v1/namespaces/kube-system/pods?labelSelector={}&fieldSelector={}",
        percent_encode(labels),
        percent_encode(&fields)
    );
    let pods = client.get::<ObjectList<Pod>>(&path).await;
    match pods.map(ObjectList::items) {
        Ok(pods) if pods.iter().any(Pod::is_ready) => Probe::Seen(()),
        Ok(_) => Probe::Absent,
        Err(e) => Probe::Unreadable(e.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(kind: &str, status: &str, container_state: &Value) -> Value {
        json!({
            "metadata": { "name": "coredns-a" },
            "status": {
                "conditions": [{ "type": kind, "status": status, "message": "untolerated taint" }],
                "containerStatuses": [{ "state": container_state }],
            },
        })
    }

    fn not_ready(reason: &str) -> ClusterDnsState {
        ClusterDnsState::NotReady(reason.to_owned())
    }

    #[test]
    fn one_ready_pod_is_enough_unless_it_is_terminating() {
        let running = json!({ "running": {} });
        let mut pods = [
            pod("Ready", "False", &running),
            pod("Ready", "True", &running),
        ];
        assert_eq!(cluster_dns_state(&pods), ClusterDnsState::Ready);
        pods[1]["metadata"]["deletionTimestamp"] = json!("2027-01-01T00:00:00Z");
        assert_eq!(
            cluster_dns_state(&pods),
            not_ready("the pod coredns-a is running, but has not passed its readiness probe")
        );
        assert_eq!(cluster_dns_state(&[]), not_ready("no pod has been created"));
    }

    #[test]
    fn dns_is_unschedulable_only_if_no_pod_has_a_node() {
        let waiting = json!({ "waiting": { "reason": "ImagePullBackOff" } });
        let pods = [
            pod("PodScheduled", "False", &Value::Null),
            pod("PodScheduled", "True", &waiting),
        ];
        assert_eq!(
            cluster_dns_state(&pods[..1]),
            ClusterDnsState::Unschedulable("untolerated taint".to_owned())
        );
        assert_eq!(
            cluster_dns_state(&pods),
            not_ready("the pod coredns-a is waiting (ImagePullBackOff)")
        );
    }
}
