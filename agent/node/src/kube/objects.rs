//! Partial types for Kubernetes objects. Each has only the fields that the agent needs, and all
//! other fields are ignored.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::{WORKER_ROLE_LABEL, is_label_value};
use machine_plan::extensions::MISSING_EXTENSION_TAINT;
use machine_plan::formats::minor_version::parse_minor_version;
use machine_plan::health::probe::Probe;
use machine_plan::network::tunnel::{PublishedTunnelKey, TUNNEL_KEY_ANNOTATION};
use machine_plan::provision::pool::PoolNode;
use machine_plan::reconcile::config_change::takeover::KeptWorker;
use machine_plan::reconcile::observed::{NodeAddresses, ObservedNode, ObservedPeerNode};
use machine_plan::render::{REMOVE_WORKER_ROLE_SENTINEL, WORKER_ROLE_ANNOTATION};
use serde::{Deserialize, Serialize};

/// The annotation in which kubelet passes its `--node-ip` to a cloud controller manager.
const PROVIDED_NODE_IP_ANNOTATION: &str = "alpha.kubernetes.io/provided-node-ip";

/// A Kubernetes list response, such as a `NodeList`.
#[derive(Debug, Deserialize)]
pub struct ObjectList<T> {
    #[serde(default)]
    metadata: ObjectMeta,
    items: Option<Vec<T>>,
}

impl<T> ObjectList<T> {
    /// Returns the list's resource version, from which a watch can start.
    pub fn resource_version(&self) -> &str {
        self.metadata.resource_version.as_deref().unwrap_or("0")
    }

    /// Returns the items. The API server may send `null` for an empty list.
    pub fn items(self) -> Vec<T> {
        self.items.unwrap_or_default()
    }
}

/// The standard `metadata` fields of a Kubernetes object.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ObjectMeta {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    pub creation_timestamp: Option<String>,
    pub resource_version: Option<String>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub owner_references: Vec<OwnerReference>,
}

/// The object whose deletion also deletes this object.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct OwnerReference {
    pub uid: String,
}

impl ObjectMeta {
    /// Returns the creation time in Unix seconds, or 0 if it is missing or invalid.
    pub(super) fn creation_time(&self) -> i64 {
        unix_seconds_or_zero(self.creation_timestamp.as_deref())
    }
}

fn unix_seconds_or_zero(timestamp: Option<&str>) -> i64 {
    let parsed = timestamp.unwrap_or_default().parse::<jiff::Timestamp>();
    parsed.map_or(0, jiff::Timestamp::as_second)
}

/// A Kubernetes Node, with only the fields that the agent reads.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct NodeObject {
    pub metadata: ObjectMeta,
    pub spec: NodeSpec,
    pub status: NodeStatus,
}

/// The `spec` of a Node: its cordon flag, taints and pod CIDRs.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct NodeSpec {
    pub unschedulable: bool,
    pub taints: Vec<Taint>,
    #[serde(rename = "podCIDR")]
    pod_cidr: Option<String>,
    #[serde(rename = "podCIDRs")]
    pod_cidrs: Vec<String>,
}

/// A Node taint with all of its fields, because a patch must write the other taints back unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Taint {
    pub key: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    pub effect: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_added: Option<String>,
}

/// The `status` of a Node, as reported by its kubelet.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub conditions: Vec<ObjectCondition>,
    addresses: Vec<Address>,
    #[serde(rename = "nodeInfo")]
    pub node_info: NodeInfo,
}

/// The OS image and the kubelet version that a Node reports.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeInfo {
    pub os_image: String,
    pub kubelet_version: String,
    #[serde(rename = "bootID")]
    pub boot_id: String,
    /// The CPU architecture by its name in Go, such as `amd64`.
    pub architecture: String,
}

/// One entry of a Node's or a Pod's `status.conditions`.
#[derive(Debug, Clone, Deserialize)]
pub struct ObjectCondition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: String,
    pub message: Option<String>,
    #[serde(rename = "lastHeartbeatTime")]
    heartbeat: Option<String>,
    #[serde(rename = "lastTransitionTime")]
    transition: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
struct Address {
    #[serde(rename = "type")]
    kind: String,
    address: String,
}

/// A Kubernetes Pod, with only its metadata and its conditions.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Pod {
    pub metadata: ObjectMeta,
    pub status: PodStatus,
}

/// The `status` of a Pod, reduced to its conditions.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct PodStatus {
    pub conditions: Vec<ObjectCondition>,
}

impl Pod {
    /// Whether the Pod's `Ready` condition is true.
    pub fn is_ready(&self) -> bool {
        let mut conditions = self.status.conditions.iter();
        conditions.any(|c| c.kind == "Ready" && c.status == "True")
    }
}

/// The labels that mark a control plane Node. A kubelet cannot set them. Before 1.20, kubeadm sets
/// only the second.
const CONTROL_PLANE_LABELS: [&str; 2] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
];

impl NodeObject {
    /// The prefix of `PRETTY_NAME` in the image's os-release, which kubelet reports as the OS image.
    pub(crate) const OS_IMAGE_PREFIX: &str = "machined";

    /// Returns the Node's `Ready` condition, if it has one yet.
    pub fn ready_condition(&self) -> Option<&ObjectCondition> {
        self.status.conditions.iter().find(|c| c.kind == "Ready")
    }

    /// Whether the Node's kubelet reports machined as its OS image.
    pub fn runs_machined(&self) -> bool {
        self.status
            .node_info
            .os_image
            .starts_with(Self::OS_IMAGE_PREFIX)
    }

    /// Returns `Some` if the Node is an old worker that stays in the cluster after a takeover.
    pub fn to_kept_worker(&self) -> Option<KeptWorker> {
        let label = |key: &str| self.metadata.labels.get(key).map(String::as_str);
        KeptWorker::from_labels(&self.metadata.name, label).filter(|_| !self.runs_machined())
    }

    fn names_and_addresses(&self) -> NodeAddresses {
        let mut identity = NodeAddresses::default();
        for Address { kind, address } in &self.status.addresses {
            let ip = address.parse::<IpAddr>().map(|ip| ip.to_canonical());
            match (kind.as_str(), ip) {
                ("InternalIP" | "ExternalIP" | "Hostname", Ok(ip)) => {
                    identity.addresses.insert(ip);
                }
                ("Hostname" | "InternalDNS" | "ExternalDNS", Err(_)) => {
                    identity.names.insert(address.to_ascii_lowercase());
                }
                _ => {}
            }
        }
        identity
    }

    /// Converts the Node to the planner's observation of another machine.
    pub fn to_observed_peer(&self) -> ObservedPeerNode {
        let labels = &self.metadata.labels;
        let requested_role = self.metadata.annotations.get(WORKER_ROLE_ANNOTATION);
        let tunnel_key = self.metadata.annotations.get(TUNNEL_KEY_ANNOTATION);
        let wants_taint = self
            .metadata
            .annotations
            .contains_key(MISSING_EXTENSION_TAINT);
        let has_taint = self
            .spec
            .taints
            .iter()
            .any(|taint| taint.key == MISSING_EXTENSION_TAINT);
        ObservedPeerNode {
            name: self.metadata.name.clone(),
            control_plane: CONTROL_PLANE_LABELS
                .iter()
                .any(|label| labels.contains_key(*label)),
            runs_other_os: !self.status.node_info.os_image.is_empty() && !self.runs_machined(),
            asks_role: requested_role
                .filter(|value| match value.as_str() {
                    REMOVE_WORKER_ROLE_SENTINEL => labels.contains_key(WORKER_ROLE_LABEL),
                    _ => is_label_value(value) && labels.get(WORKER_ROLE_LABEL) != Some(value),
                })
                .cloned(),
            requests_extension_taint: (wants_taint != has_taint).then_some(wants_taint),
            registered: self.metadata.creation_time(),
            tunnel_key: PublishedTunnelKey::from_annotation(tunnel_key.map(String::as_str)),
            addresses: self.node_ips(),
            pod_cidrs: self.pod_cidrs(),
            known_by: self.names_and_addresses(),
        }
    }

    /// Converts the Node to the facts that worker pools depend on.
    pub(super) fn to_pool_node(&self) -> PoolNode {
        let (peer, ready) = (self.to_observed_peer(), self.ready_condition());
        let unreachable = ready.filter(|c| c.status == "Unknown" && c.transition.is_some());
        PoolNode {
            name: peer.name,
            uid: self.metadata.uid.clone(),
            address: peer.addresses.first().copied(),
            all_addresses: peer.known_by.addresses,
            is_control_plane: peer.control_plane,
            runs_machined: self.runs_machined(),
            is_ready: ready.is_some_and(|c| c.status == "True"),
            unreachable_since: unreachable.map(|c| unix_seconds_or_zero(c.transition.as_deref())),
            boot_id: self.status.node_info.boot_id.clone(),
            kubelet_minor: parse_minor_version(&self.status.node_info.kubelet_version),
        }
    }

    /// Converts the Node to the planner's observation of this machine's own Node.
    pub fn into_observed_node(self) -> ObservedNode {
        let ready = self.ready_condition();
        let message = ready.and_then(|c| c.message.clone());
        ObservedNode {
            ready: ready.is_some_and(|c| c.status == "True"),
            heartbeat: ready.map_or(0, |c| unix_seconds_or_zero(c.heartbeat.as_deref())),
            silent: ready.is_some_and(|c| c.status == "Unknown"),
            ready_message: message
                .unwrap_or_else(|| "the node has no Ready condition yet".to_owned()),
            cordoned_here: super::cordon::is_cordoned_by_agent(&self.metadata.annotations),
            dns: Probe::Absent,
            pod_cidrs: self.pod_cidrs(),
            registered: self.metadata.creation_time(),
            known_by: self.names_and_addresses(),
            kubelet_version: self.status.node_info.kubelet_version,
            labels: self.metadata.labels,
            annotations: self.metadata.annotations,
            taints: self
                .spec
                .taints
                .into_iter()
                .map(|t| (t.key, t.value.unwrap_or_default(), t.effect))
                .collect(),
        }
    }

    /// Returns the InternalIP addresses. If a cloud controller manager lists one of kubelet's node IPs
    /// as an ExternalIP, that address replaces those of its IP family.
    fn node_ips(&self) -> Vec<IpAddr> {
        let of_kind = |kind: &str| -> Vec<IpAddr> {
            let matching = self.status.addresses.iter().filter(|a| a.kind == kind);
            matching.filter_map(|a| a.address.parse().ok()).collect()
        };
        let (mut ips, external) = (of_kind("InternalIP"), of_kind("ExternalIP"));
        let provided = self.metadata.annotations.get(PROVIDED_NODE_IP_ANNOTATION);
        let provided = provided.map_or("", String::as_str).splitn(2, ',');
        for (position, text) in provided.enumerate() {
            if let Ok(ip) = text.parse::<IpAddr>()
                && external.contains(&ip)
                && !ips.contains(&ip)
            {
                ips.retain(|other| other.is_ipv4() != ip.is_ipv4());
                ips.insert(position.min(ips.len()), ip);
            }
        }
        ips
    }

    fn pod_cidrs(&self) -> Vec<IpNet> {
        let (all, single) = (&self.spec.pod_cidrs, &self.spec.pod_cidr);
        let all = if all.is_empty() {
            single.as_slice()
        } else {
            all
        };
        all.iter().filter_map(|cidr| cidr.parse().ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn node_ip_that_kubelet_provided_counts_if_the_cloud_confirms_it() {
        for (provided, expected) in [
            ("203.0.113.7", "203.0.113.7"),
            ("203.0.113.8", "10.0.0.2"),
            ("", "10.0.0.2"),
        ] {
            let node = json!({
                "metadata": { "annotations": { PROVIDED_NODE_IP_ANNOTATION: provided } },
                "status": { "addresses": [
                    { "type": "ExternalIP", "address": "203.0.113.7" },
                    { "type": "InternalIP", "address": "10.0.0.2" },
                ] },
            });
            let node: NodeObject = serde_json::from_value(node).unwrap();
            assert_eq!(
                node.to_observed_peer().addresses,
                [expected.parse::<IpAddr>().unwrap()]
            );
        }
    }
}
