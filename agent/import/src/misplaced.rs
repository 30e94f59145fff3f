//! Recognizes kubeadm fields that are in the wrong document or at the wrong indentation level.

use super::documents::{CLUSTER_KIND, INIT_KIND, JOIN_KIND};
use super::input::ValueOrigin;

/// The top-level fields of each kubeadm document kind.
const TOP_LEVEL_FIELDS: [(&str, &[&str]); 3] = [
    (
        CLUSTER_KIND,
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
        INIT_KIND,
        &[
            "bootstrapTokens",
            "localAPIEndpoint",
            "nodeRegistration",
            "patches",
            "skipPhases",
        ],
    ),
    (JOIN_KIND, &["controlPlane", "discovery"]),
];

/// Nested fields, by parent. They end up at the top level if their indentation is missing.
const NESTED_FIELDS: [(&str, &[&str]); 4] = [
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
pub(super) fn expected_parent_and_hint(
    origin: &ValueOrigin,
    name: &str,
) -> Option<(&'static str, &'static str)> {
    let ValueOrigin::File { kind, path, .. } = origin else {
        return None;
    };
    if path.segments().len() != 1 || !TOP_LEVEL_FIELDS.iter().any(|(known, _)| known == kind) {
        return None;
    }
    let owner = |table: &[(&'static str, &[&str])]| {
        let found = table.iter().find(|(_, fields)| fields.contains(&name));
        found.map(|(owner, _)| *owner)
    };
    let document = owner(&TOP_LEVEL_FIELDS).map(|owner| (owner, "move the field to that document"));
    document.or_else(|| {
        owner(&NESTED_FIELDS).map(|owner| {
            (
                owner,
                "indent the misplaced kubeadm field under its parent field",
            )
        })
    })
}
