//! Computes the labels, annotations and taints of this machine's Node object.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use machine_config::{
    ComponentSource, KubernetesVersion, MachineConfig, Taint, TaintEffect, WORKER_ROLE,
};

use super::gates;

/// The labels, annotations and taints that a Node object should have. The agent maintains all of
/// them, because kubelet sets its share only at first registration and may not set role labels at
/// all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeMarks {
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
#[serde(into = "Shown")]
pub struct NodeChange {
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
struct Shown {
    labels: Vec<(String, String)>,
    annotations: Vec<(String, String)>,
    taints: Vec<(String, String, String)>,
    unlabel: Vec<String>,
    unannotate: Vec<String>,
    untaint: Vec<(String, String)>,
}

impl From<NodeChange> for Shown {
    fn from(change: NodeChange) -> Self {
        let apart = |all: BTreeMap<String, Option<String>>| {
            let (set, gone): (Vec<_>, Vec<_>) =
                all.into_iter().partition(|(_, value)| value.is_some());
            let set = set
                .into_iter()
                .filter_map(|(key, value)| Some((key, value?)));
            (
                set.collect(),
                gone.into_iter().map(|(key, _)| key).collect(),
            )
        };
        let (labels, unlabel) = apart(change.labels);
        let (annotations, unannotate) = apart(change.annotations);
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
pub const FROM_CONFIG: &str = "machined/from-config";

/// The value of [`FROM_CONFIG_ANNOTATION`]: the keys of the node metadata that came from the
/// machine config.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FromConfig {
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

impl FromConfig {
    /// Parses the keys from a node's annotations. A missing or invalid annotation gives empty
    /// lists.
    #[must_use]
    pub fn read(annotations: &BTreeMap<String, String>) -> Self {
        let said = annotations.get(FROM_CONFIG);
        said.and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }
}

const ROLE: &str = "node-role.kubernetes.io/control-plane";
const OLD_ROLE: &str = "node-role.kubernetes.io/master";
/// The annotation with which a worker asks the control planes to set its role label. Its value is
/// the requested label value.
pub const ASKS_ROLE: &str = "machined/worker-role";
/// The value of [`WORKER_ROLE_ANNOTATION`] that requests removal of the role label. It is not a
/// valid label value, so it cannot be mistaken for one.
pub const NO_ROLE: &str = "-";
const NO_LOAD_BALANCER: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Returns the node's labels, annotations and taints: those that kubeadm sets for this role and
/// Kubernetes version, plus the user's.
#[must_use]
pub fn node_marks(config: &MachineConfig) -> NodeMarks {
    let version = *config.kubernetes_version();
    let mut labels = BTreeMap::new();
    if config.role().is_control_plane() {
        labels.insert(ROLE.to_owned(), String::new());
        if gates::MASTER_LABEL.holds(version) {
            labels.insert(OLD_ROLE.to_owned(), String::new());
        }
        if gates::EXCLUDE_FROM_LOAD_BALANCERS.holds(version) {
            labels.insert(NO_LOAD_BALANCER.to_owned(), String::new());
        }
    }
    labels.extend(config.kubelet().labels.clone());
    let mut annotations = config.kubelet().annotations.clone();
    if !config.role().is_control_plane()
        && let Some(value) = labels.remove(WORKER_ROLE)
    {
        annotations.insert(ASKS_ROLE.to_owned(), value);
    }
    let own = FromConfig {
        labels: config
            .kubelet()
            .labels
            .keys()
            .filter(|key| labels.contains_key(*key))
            .cloned()
            .collect(),
        annotations: annotations.keys().cloned().collect(),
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
    if own != FromConfig::default()
        && let Ok(text) = serde_json::to_string(&own)
    {
        annotations.insert(FROM_CONFIG.to_owned(), text);
    }
    let taints = taints(config);
    let named = |key: &&str| taints.iter().any(|taint| taint.key == *key);
    let untainted = if config.role().is_control_plane() {
        [OLD_ROLE, ROLE]
            .into_iter()
            .filter(|key| !named(key))
            .collect()
    } else {
        Vec::new()
    };
    NodeMarks {
        labels,
        annotations,
        taints,
        untainted,
    }
}

/// Returns the node's permanent taints. The node registers with them, so that no pod is scheduled
/// on a control plane before it is tainted.
pub(super) fn taints(config: &MachineConfig) -> Vec<Taint> {
    let version = *config.kubernetes_version();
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
pub const DNS_NOT_READY: &str = "machined/dns-not-ready";

/// Returns the taints with which a node registers. A schedulable control plane also gets
/// [`DNS_NOT_READY`]: a cluster's first node receives pods as soon as it is Ready, before DNS
/// works. Workers do not need it, because their pods use the control planes' CoreDNS meanwhile.
pub(super) fn first_taints(config: &MachineConfig) -> Vec<Taint> {
    let mut taints = taints(config);
    // The taint is safe only if everything that DNS needs tolerates all taints. This holds for the
    // bundled CoreDNS with the built-in network.
    if config.role().is_control_plane()
        && config.allow_scheduling_on_control_planes()
        && config.has_dns()
        && *config.component_source() == ComponentSource::Embedded
        && config.network_addon().is_built_in()
    {
        taints.push(Taint {
            key: DNS_NOT_READY.to_owned(),
            value: String::new(),
            effect: TaintEffect::NoSchedule,
        });
    }
    taints
}

/// Returns the keys of the taints that a control plane node has in this Kubernetes version.
pub(super) fn role_taint_keys(version: KubernetesVersion) -> impl Iterator<Item = &'static str> {
    [
        (gates::MASTER_TAINT, OLD_ROLE),
        (gates::CONTROL_PLANE_TAINT, ROLE),
    ]
    .into_iter()
    .filter(move |(gate, _)| gate.holds(version))
    .map(|(_, key)| key)
}

/// Returns the keys of the taints that pods on control planes must tolerate. The new key is
/// tolerated before nodes have it, and the old key for one version longer, because nodes are
/// upgraded one at a time.
pub(super) fn role_keys(version: KubernetesVersion) -> impl Iterator<Item = &'static str> {
    let old = gates::MASTER_TOLERATION.holds(version).then_some(OLD_ROLE);
    old.into_iter().chain([ROLE])
}

/// The labels in Kubernetes' own domains that a kubelet may set on its node. kubelet refuses to
/// start with any other label in those domains.
const ALLOWED: [&str; 10] = [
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
pub(super) fn kubelet_may_set(label: &str) -> bool {
    let Some((domain, _)) = label.split_once('/') else {
        return true;
    };
    let below = |parent: &str| {
        domain == parent
            || domain
                .strip_suffix(parent)
                .is_some_and(|rest| rest.ends_with('.'))
    };
    if !below("kubernetes.io") && !below("k8s.io") {
        return true;
    }
    below("kubelet.kubernetes.io") || below("node.kubernetes.io") || ALLOWED.contains(&label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kubelet_may_not_set_role_labels() {
        for allowed in [
            "tier",
            "example.org/x",
            "node.kubernetes.io/kind",
            "mykubernetes.io/x",
        ] {
            assert!(kubelet_may_set(allowed), "{allowed}");
        }
        assert!(kubelet_may_set("topology.kubernetes.io/zone"));
        for refused in [
            ROLE,
            OLD_ROLE,
            "node-restriction.kubernetes.io/x",
            "x.k8s.io/y",
        ] {
            assert!(!kubelet_may_set(refused), "{refused}");
        }
    }
}
