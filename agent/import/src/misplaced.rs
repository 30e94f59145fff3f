//! Recognizes kubeadm fields that are in the wrong document or at the wrong indentation level.

use super::documents::{CLUSTER, INIT, JOIN};
use super::input::Origin;

/// The top-level fields of each kubeadm document kind.
const TOP: [(&str, &[&str]); 3] = [
    (
        CLUSTER,
        &[
            "apiServer",
            "clusterName",
            "controlPlaneEndpoint",
            "controllerManager",
            "dns",
            "etcd",
            "featureGates",
            "imageRepository",
            "kubernetesVersion",
            "networking",
            "proxy",
            "scheduler",
        ],
    ),
    (
        INIT,
        &[
            "bootstrapTokens",
            "localAPIEndpoint",
            "nodeRegistration",
            "patches",
            "skipPhases",
        ],
    ),
    (JOIN, &["controlPlane", "discovery"]),
];

/// Nested fields, by parent. They end up at the top level if their indentation is missing.
const BELOW: [(&str, &[&str]); 4] = [
    ("apiServer", &["certSANs", "timeoutForControlPlane"]),
    ("localAPIEndpoint", &["advertiseAddress", "bindPort"]),
    ("networking", &["dnsDomain", "podSubnet", "serviceSubnet"]),
    (
        "nodeRegistration",
        &[
            "criSocket",
            "ignorePreflightErrors",
            "imagePullPolicy",
            "kubeletExtraArgs",
            "taints",
        ],
    ),
];

/// For a misplaced top-level field, returns the document kind or parent field that it belongs to,
/// and a hint.
pub(super) fn belongs(origin: &Origin, name: &str) -> Option<(&'static str, &'static str)> {
    let Origin::Written { kind, path, .. } = origin else {
        return None;
    };
    if path.steps().len() != 1 || !TOP.iter().any(|(known, _)| known == kind) {
        return None;
    }
    let owner = |table: &[(&'static str, &[&str])]| {
        let found = table.iter().find(|(_, fields)| fields.contains(&name));
        found.map(|(owner, _)| *owner)
    };
    let document = owner(&TOP).map(|owner| (owner, "move the field to that document"));
    document.or_else(|| owner(&BELOW).map(|owner| (owner, "indent the field under that parent")))
}
