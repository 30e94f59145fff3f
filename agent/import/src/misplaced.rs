//! Fields of kubeadm's that people write where it does not look for them.

use super::documents::{CLUSTER, INIT, JOIN};
use super::input::Origin;

/// Top fields of kubeadm's documents.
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

/// Fields of top fields: without their indentation they are beside it.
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

/// Of which document, or of which field, a top field of this name is, and how it gets there.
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
    let document = owner(&TOP).map(|owner| (owner, "move it there"));
    document.or_else(|| owner(&BELOW).map(|owner| (owner, "indent it, below that")))
}
