//! Keeps the cluster's DNS available during a drain.
//!
//! kubeadm starts both CoreDNS pods on the first control plane, without a PodDisruptionBudget, so a
//! drain would evict both at once.

use machine_cluster::kube_objects::name_of;

use super::{
    ClusterWorkloads, WorkloadFinding, is_allowed, is_ready, is_terminating, namespace_of, node_of,
    workload_of,
};

/// The reason to delay a drain that would evict all ready DNS pods.
#[derive(Debug)]
pub(crate) struct DnsHandover {
    /// The pod in `kube-system` to evict now, unless a replacement is already starting.
    pub(crate) evict: Option<String>,
    pub(crate) finding: WorkloadFinding,
}

impl ClusterWorkloads {
    /// Returns `None` if another Node has a ready DNS pod, or if there is only one DNS pod.
    pub(crate) fn dns_handover(&self, old_node: &str, allowed: &[String]) -> Option<DnsHandover> {
        let is_dns = |pod: &&serde_json::Value| {
            namespace_of(pod) == "kube-system" && pod["metadata"]["labels"]["k8s-app"] == "kube-dns"
        };
        let mut here = self.movable_pods(old_node);
        here.retain(|pod| is_dns(pod) && is_ready(pod));
        let workload = workload_of(here.first()?);
        let others = || {
            let pods = self.pods.iter().filter(is_dns);
            pods.filter(|pod| node_of(pod) != old_node || is_terminating(pod))
        };
        let is_moving = others().next().is_some();
        let is_served = others().any(|pod| is_ready(pod) && !is_terminating(pod));
        if is_served || is_allowed(&workload, allowed) || (here.len() < 2 && !is_moving) {
            return None;
        }
        Some(DnsHandover {
            evict: here
                .get(1)
                .filter(|_| !is_moving)
                .map(|pod| name_of(pod).to_owned()),
            finding: WorkloadFinding {
                message: format!("{workload} has no ready pod on another Node yet"),
                workload: Some(workload),
            },
        })
    }
}
