//! Kubernetes' version skew policy.

/// By how many minors a kubelet may be behind an API server: by two while it is older than 1.25.
pub const fn behind(kubelet: u16) -> u16 {
    if kubelet >= 25 { 3 } else { 2 }
}

/// Whether an API server no longer takes a kubelet.
pub const fn leaves_behind(api_server: u16, kubelet: u16) -> bool {
    api_server > kubelet + behind(kubelet)
}

/// A node, as far as the policy cares.
#[derive(Debug, Clone)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its kubelet's minor, where it says one.
    pub kubelet: Option<u16>,
    /// Whether it is a control plane that no agent of ours could raise.
    pub foreign_control_plane: bool,
}

/// Why the cluster's API servers cannot go to this minor.
pub fn against(api_server: u16, nodes: &[Node]) -> Vec<String> {
    let why = |node: &Node| match node.kubelet {
        _ if node.foreign_control_plane => Some(format!(
            "the control plane {} has no agent, and would stay behind: take it out of the cluster first",
            node.name
        )),
        Some(kubelet) if leaves_behind(api_server, kubelet) => Some(format!(
            "node {} has kubelet v1.{kubelet}, which Kubernetes v1.{api_server} does not take: raise it first, or kubectl delete node {}",
            node.name, node.name
        )),
        _ => None,
    };
    nodes.iter().filter_map(why).collect()
}
