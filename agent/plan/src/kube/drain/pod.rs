//! The facts about a pod that a drain needs.

use std::fmt;
use std::time::Duration;

/// Identifies one pod. A StatefulSet's replacement has the same name, but another UID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodId {
    pub namespace: String,
    pub name: String,
    /// The pod's `metadata.uid`.
    pub uid: String,
}

impl fmt::Display for PodId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// A pod on the node that is being drained.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodePod {
    pub id: PodId,
    /// The kind of the pod's controller, such as `ReplicaSet`.
    pub controller: Option<String>,
    /// Whether this is a mirror pod, which represents a static pod in the API server.
    pub mirror: bool,
    /// Whether the phase is `Succeeded` or `Failed`.
    pub finished: bool,
    /// Whether the pod has a deletion timestamp.
    pub terminating: bool,
    /// The pod's termination grace period.
    pub grace: Duration,
    /// Whether the scheduler may place the pod on a cordoned node.
    pub tolerates_cordon: bool,
    /// Whether the pod has an `emptyDir` volume.
    pub empty_dir: bool,
}

impl NodePod {
    /// Whether a drain evicts this pod. Static pods and DaemonSet pods belong to the node.
    pub fn should_evict(&self) -> bool {
        !self.mirror && !self.finished && self.controller.as_deref() != Some("DaemonSet")
    }
}

/// Returns warnings that list the pods that a drain harms: pods without a controller, pods with
/// `emptyDir` data, and pods whose grace period is shortened. `kubectl drain` refuses the first two
/// kinds without a flag.
pub fn drain_warnings(pods: &[NodePod], max_grace: Duration) -> Vec<String> {
    const PODS_PER_LINE: usize = 10;
    let lines = |problem: &str, applies: &dyn Fn(&NodePod) -> bool| {
        let affected = pods.iter().filter(|pod| pod.should_evict() && applies(pod));
        let names: Vec<_> = affected.map(|pod| pod.id.to_string()).collect();
        let line = |names: &[String]| format!("{problem}: {}", names.join(", "));
        names.chunks(PODS_PER_LINE).map(line).collect::<Vec<_>>()
    };
    let shortened_grace = format!(
        "pods whose grace period is shortened to {} s",
        max_grace.as_secs()
    );
    [
        lines(
            "the drain evicts pods without a controller, which are not recreated",
            &|pod| pod.controller.is_none(),
        ),
        lines(
            "the drain evicts pods that lose their emptyDir data",
            &|pod| pod.empty_dir,
        ),
        lines(&shortened_grace, &|pod| pod.grace > max_grace),
    ]
    .concat()
}
