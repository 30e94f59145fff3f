//! Labels and taints of the node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use machine_config::{
    ComponentSource, KubernetesVersion, MachineConfig, Taint, TaintEffect, WORKER_ROLE,
};

use super::gates;

/// What should be on the Node object. The kubelet sets its part only when it first registers and
/// may not set role labels at all, so the agent sees to all of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeMarks {
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Annotations.
    pub annotations: BTreeMap<String, String>,
    /// Taints.
    pub taints: Vec<Taint>,
    /// Keys of the role's taints that it does not have, though an earlier version or config may have given it one.
    pub untainted: Vec<&'static str>,
}

/// What to change of a node; all else of it stays.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(into = "Shown")]
pub struct NodeChange {
    /// Labels to set, and without a value to take away.
    pub labels: BTreeMap<String, Option<String>>,
    /// Annotations, likewise.
    pub annotations: BTreeMap<String, Option<String>>,
    /// Taints to have: key, value, effect.
    pub taints: Vec<(String, String, String)>,
    /// Taints to take away: key, effect.
    pub untaint: Vec<(String, String)>,
}

/// A change as `plan` shows it: what is set as pairs, and what goes by its keys.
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

/// The annotation that lists what a node has by its machine's config: that goes with the config, and all else stays.
pub const FROM_CONFIG: &str = "machined/from-config";

/// What it says.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FromConfig {
    /// Keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<String>,
    /// Keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub annotations: Vec<String>,
    /// Keys and effects.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub taints: Vec<(String, String)>,
}

impl FromConfig {
    /// By a node's annotations. What is not understood lists nothing.
    #[must_use]
    pub fn read(annotations: &BTreeMap<String, String>) -> Self {
        let said = annotations.get(FROM_CONFIG);
        said.and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }
}

const ROLE: &str = "node-role.kubernetes.io/control-plane";
const OLD_ROLE: &str = "node-role.kubernetes.io/master";
/// By which a worker asks the control planes for the label of its role, with the label's value.
pub const ASKS_ROLE: &str = "machined/worker-role";
/// What it says there when it is to have that label no longer: no label has such a value.
pub const NO_ROLE: &str = "-";
const NO_LOAD_BALANCER: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The labels and taints that kubeadm of the version gives a node of the role, and the user's.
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
        // A worker registers with them, and may not change them later.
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

/// The taints a node keeps. It registers with them, so that no pod gets onto a control plane before it is marked.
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

/// Keeps workloads off a new node until its CoreDNS answers. kubelet registers the node with it, and the agent takes
/// it away.
pub const DNS_NOT_READY: &str = "machined/dns-not-ready";

/// The taints a node registers with. The first node of a cluster gets its first pods in the second in which it is Ready,
/// when nothing resolves names yet; a worker's pods ask the control planes' CoreDNS meanwhile.
pub(super) fn first_taints(config: &MachineConfig) -> Vec<Taint> {
    let mut taints = taints(config);
    // Only what tolerates every taint may be needed for it: the CoreDNS of the image, and the built-in network.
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

/// The taints of a control-plane node in this version.
pub(super) fn role_taint_keys(version: KubernetesVersion) -> impl Iterator<Item = &'static str> {
    [
        (gates::MASTER_TAINT, OLD_ROLE),
        (gates::CONTROL_PLANE_TAINT, ROLE),
    ]
    .into_iter()
    .filter(move |(gate, _)| gate.holds(version))
    .map(|(_, key)| key)
}

/// The taints that what must run on such a node tolerates: the later one ahead of its time, and the old one for a
/// version longer, as nodes lose it one by one.
pub(super) fn role_keys(version: KubernetesVersion) -> impl Iterator<Item = &'static str> {
    let old = gates::MASTER_TOLERATION.holds(version).then_some(OLD_ROLE);
    old.into_iter().chain([ROLE])
}

/// Labels below Kubernetes' own domains that a kubelet may set on its node; it refuses to start
/// with any other of them.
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
