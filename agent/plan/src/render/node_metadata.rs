//! Computes the labels, annotations and taints of this machine's Node object.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use machine_config::{
    ComponentImageSource, KubernetesVersion, MachineConfig, Taint, TaintEffect, WORKER_ROLE_LABEL,
};

use super::gates;
use crate::extensions::{EXTENSION_LABEL_PREFIX, ExtensionFacts, MISSING_EXTENSION_TAINT};
use crate::network::tunnel::TUNNEL_KEY_ANNOTATION;

/// The labels, annotations and taints that a Node object should have. The agent maintains all of
/// them, because kubelet sets its share only at first registration and may not set role labels at
/// all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeMetadata {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub taints: Vec<Taint>,
    /// The keys of the control plane taints that the node must not have, although an earlier
    /// version or config may have added them.
    pub untainted: Vec<&'static str>,
}

/// A patch to a node's labels, annotations and taints. Anything that it does not mention stays
/// unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(into = "SerializedNodeChange")]
pub struct NodePatch {
    /// The labels to set, or to remove if the value is `None`.
    pub labels: BTreeMap<String, Option<String>>,
    /// The annotations to set, or to remove if the value is `None`.
    pub annotations: BTreeMap<String, Option<String>>,
    /// The taints to add, as key, value and effect.
    pub taints: Vec<(String, String, String)>,
    /// The taints to remove, as key and effect.
    pub untaint: Vec<(String, String)>,
}

/// The form in which `machinectl plan` prints a [`NodePatch`]: additions as pairs, and removals as
/// keys.
#[derive(Serialize)]
struct SerializedNodeChange {
    labels: Vec<(String, String)>,
    annotations: Vec<(String, String)>,
    taints: Vec<(String, String, String)>,
    unlabel: Vec<String>,
    unannotate: Vec<String>,
    untaint: Vec<(String, String)>,
}

impl From<NodePatch> for SerializedNodeChange {
    fn from(change: NodePatch) -> Self {
        let split = |all: BTreeMap<String, Option<String>>| {
            let (set, removed): (Vec<_>, Vec<_>) =
                all.into_iter().partition(|(_, value)| value.is_some());
            let set = set
                .into_iter()
                .filter_map(|(key, value)| Some((key, value?)));
            (
                set.collect(),
                removed.into_iter().map(|(key, _)| key).collect(),
            )
        };
        let (labels, unlabel) = split(change.labels);
        let (annotations, unannotate) = split(change.annotations);
        Self {
            labels,
            annotations,
            taints: change.taints,
            unlabel,
            unannotate,
            untaint: change.untaint,
        }
    }
}

/// The annotation that lists the labels, annotations and taints that came from the machine config.
/// Only these are removed when the config no longer has them.
pub const MANAGED_KEYS_ANNOTATION: &str = "machined/from-config";

/// The value of [`MANAGED_KEYS_ANNOTATION`]: the keys of the node metadata that came from the
/// machine config.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigManagedKeys {
    /// The keys of the labels that the config set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<String>,
    /// The keys of the annotations that the config set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub annotations: Vec<String>,
    /// The key and effect of each taint that the config set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub taints: Vec<(String, String)>,
}

impl ConfigManagedKeys {
    /// Parses the keys from a node's annotations. A missing or invalid annotation gives empty
    /// lists.
    #[must_use]
    pub fn from_annotations(annotations: &BTreeMap<String, String>) -> Self {
        let annotation = annotations.get(MANAGED_KEYS_ANNOTATION);
        annotation
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }
}

const CONTROL_PLANE_ROLE: &str = "node-role.kubernetes.io/control-plane";
const LEGACY_MASTER_ROLE: &str = "node-role.kubernetes.io/master";
/// The annotation with which a worker asks the control planes to set its role label. Its value is
/// the requested label value.
pub const WORKER_ROLE_ANNOTATION: &str = "machined/worker-role";
/// The value of [`WORKER_ROLE_ANNOTATION`] that requests removal of the role label. It is not a
/// valid label value, so it cannot be mistaken for one.
pub const REMOVE_WORKER_ROLE_SENTINEL: &str = "-";
/// The label that makes MetalLB and cloud load balancers skip a node.
pub const EXCLUDE_FROM_LB_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Returns the node's labels, annotations and taints: those that kubeadm sets for this role and
/// Kubernetes version, plus the user's and the extensions'.
#[must_use]
pub fn desired_node_metadata(config: &MachineConfig, extensions: &ExtensionFacts) -> NodeMetadata {
    let version = *config.effective_kubernetes_version();
    let mut labels = BTreeMap::new();
    if config.role().is_control_plane() {
        labels.insert(CONTROL_PLANE_ROLE.to_owned(), String::new());
        if gates::MASTER_LABEL.applies_to(version) {
            labels.insert(LEGACY_MASTER_ROLE.to_owned(), String::new());
        }
        if gates::EXCLUDE_FROM_LOAD_BALANCERS.applies_to(version)
            && config.exclude_control_planes_from_load_balancers()
        {
            labels.insert(EXCLUDE_FROM_LB_LABEL.to_owned(), String::new());
        }
    }
    let mut managed_labels = config.kubelet().labels.clone();
    for (name, version) in &extensions.versions {
        managed_labels.insert(format!("{EXTENSION_LABEL_PREFIX}{name}"), version.clone());
    }
    labels.extend(managed_labels.clone());
    let mut annotations = config.kubelet().annotations.clone();
    if extensions.is_incomplete {
        annotations.insert(MISSING_EXTENSION_TAINT.to_owned(), String::new());
    }
    if !config.role().is_control_plane()
        && let Some(value) = labels.remove(WORKER_ROLE_LABEL)
    {
        annotations.insert(WORKER_ROLE_ANNOTATION.to_owned(), value);
    }
    // The `node` stage supplies the tunnel key. Listing the annotation as managed makes even an agent
    // without tunnel support remove a stale key after an OS rollback.
    annotations.remove(TUNNEL_KEY_ANNOTATION);
    let tunnel_key = config
        .uses_pod_tunnel()
        .then(|| TUNNEL_KEY_ANNOTATION.to_owned());
    let managed = ConfigManagedKeys {
        labels: managed_labels
            .keys()
            .filter(|key| labels.contains_key(*key))
            .cloned()
            .collect(),
        annotations: annotations.keys().cloned().chain(tunnel_key).collect(),
        // A worker registers with its taints and is not allowed to change them later, so they are
        // not tracked.
        taints: if config.role().is_control_plane() {
            config
                .kubelet()
                .taints
                .iter()
                .map(|taint| (taint.key.clone(), taint.effect.to_string()))
                .collect()
        } else {
            Vec::new()
        },
    };
    if managed != ConfigManagedKeys::default()
        && let Ok(text) = serde_json::to_string(&managed)
    {
        annotations.insert(MANAGED_KEYS_ANNOTATION.to_owned(), text);
    }
    let taints = permanent_taints(config);
    let has_taint = |key: &&str| taints.iter().any(|taint| taint.key == *key);
    let untainted = if config.role().is_control_plane() {
        [LEGACY_MASTER_ROLE, CONTROL_PLANE_ROLE]
            .into_iter()
            .filter(|key| !has_taint(key))
            .collect()
    } else {
        Vec::new()
    };
    NodeMetadata {
        labels,
        annotations,
        taints,
        untainted,
    }
}

/// Returns the node's permanent taints. The node registers with them, so that no pod is scheduled
/// on a control plane before it is tainted.
pub(super) fn permanent_taints(config: &MachineConfig) -> Vec<Taint> {
    let version = *config.effective_kubernetes_version();
    let mut taints = config.kubelet().taints.clone();
    if !config.role().is_control_plane() || config.allow_scheduling_on_control_planes() {
        return taints;
    }
    for key in role_taint_keys(version) {
        if !taints.iter().any(|taint| taint.key == key) {
            taints.push(Taint {
                key: key.to_owned(),
                value: String::new(),
                effect: TaintEffect::NoSchedule,
            });
        }
    }
    taints
}

/// The taint that keeps workloads off a new node until its CoreDNS responds. kubelet registers the
/// node with it, and the agent removes it.
pub const DNS_NOT_READY_TAINT: &str = "machined/dns-not-ready";

/// Returns the taints with which a node registers. A schedulable control plane also gets
/// [`DNS_NOT_READY_TAINT`]: a cluster's first node receives pods as soon as it is Ready, before DNS
/// works. Workers do not need it, because their pods use the control planes' CoreDNS meanwhile.
pub(super) fn registration_taints(config: &MachineConfig) -> Vec<Taint> {
    let mut taints = permanent_taints(config);
    // The taint is safe only if everything that DNS needs tolerates all taints. This holds for the
    // bundled CoreDNS with the built-in network.
    if config.role().is_control_plane()
        && config.allow_scheduling_on_control_planes()
        && config.installs_coredns()
        && *config.control_plane_image_source() == ComponentImageSource::Embedded
        && config.network_addon().is_built_in()
    {
        taints.push(Taint {
            key: DNS_NOT_READY_TAINT.to_owned(),
            value: String::new(),
            effect: TaintEffect::NoSchedule,
        });
    }
    taints
}

/// Returns the keys of the taints that a control plane node has in this Kubernetes version.
pub(super) fn role_taint_keys(version: KubernetesVersion) -> impl Iterator<Item = &'static str> {
    [
        (gates::MASTER_TAINT, LEGACY_MASTER_ROLE),
        (gates::CONTROL_PLANE_TAINT, CONTROL_PLANE_ROLE),
    ]
    .into_iter()
    .filter(move |(gate, _)| gate.applies_to(version))
    .map(|(_, key)| key)
}

/// Returns the keys of the taints that pods on control planes must tolerate. The new key is
/// tolerated before nodes have it, and the old key for one version longer, because nodes are
/// upgraded one at a time.
pub(super) fn role_toleration_keys(
    version: KubernetesVersion,
) -> impl Iterator<Item = &'static str> {
    let old = gates::MASTER_TOLERATION
        .applies_to(version)
        .then_some(LEGACY_MASTER_ROLE);
    old.into_iter().chain([CONTROL_PLANE_ROLE])
}

/// The labels in Kubernetes' own domains that a kubelet may set on its node. kubelet refuses to
/// start with any other label in those domains.
const KUBELET_ALLOWED_LABELS: [&str; 10] = [
    "kubernetes.io/hostname",
    "kubernetes.io/arch",
    "kubernetes.io/os",
    "beta.kubernetes.io/instance-type",
    "node.kubernetes.io/instance-type",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
    "beta.kubernetes.io/os",
];

/// Whether the kubelet may register its node with this label.
pub(super) fn kubelet_may_set_label(label: &str) -> bool {
    let Some((domain, _)) = label.split_once('/') else {
        return true;
    };
    let is_in_domain = |parent: &str| {
        domain == parent
            || domain
                .strip_suffix(parent)
                .is_some_and(|rest| rest.ends_with('.'))
    };
    if !is_in_domain("kubernetes.io") && !is_in_domain("k8s.io") {
        return true;
    }
    is_in_domain("kubelet.kubernetes.io")
        || is_in_domain("node.kubernetes.io")
        || KUBELET_ALLOWED_LABELS.contains(&label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubelet_may_set_custom_and_topology_labels_but_not_role_or_other_reserved_labels() {
        for allowed in [
            "tier",
            "example.org/x",
            "node.kubernetes.io/kind",
            "mykubernetes.io/x",
        ] {
            assert!(kubelet_may_set_label(allowed), "{allowed}");
        }
        assert!(kubelet_may_set_label("topology.kubernetes.io/zone"));
        for refused in [
            CONTROL_PLANE_ROLE,
            LEGACY_MASTER_ROLE,
            "node-restriction.kubernetes.io/x",
            "x.k8s.io/y",
        ] {
            assert!(!kubelet_may_set_label(refused), "{refused}");
        }
    }
}
