//! Implements the Kubernetes version skew policy for kubelets and API servers.

/// Returns how many minor versions a kubelet may lag behind the API server: three, or two before
/// v1.25.
pub const fn max_kubelet_skew(kubelet: u16) -> u16 {
    if kubelet >= 25 { 3 } else { 2 }
}

/// Whether the kubelet's minor version is too old for the API server's.
pub const fn is_kubelet_too_old(api_server: u16, kubelet: u16) -> bool {
    api_server > kubelet + max_kubelet_skew(kubelet)
}

/// The facts about a node that the version skew check needs.
#[derive(Debug, Clone)]
pub struct NodeVersionInfo {
    /// The name of the Kubernetes node.
    pub name: String,
    /// The kubelet's minor version, if the node reports one.
    pub kubelet: Option<u16>,
    /// Whether the node is a control plane without a machined agent, which a rollout cannot
    /// upgrade.
    pub foreign_control_plane: bool,
}

/// Returns the reasons why the cluster's API servers cannot be upgraded to this minor version.
pub fn reasons_api_server_upgrade_is_blocked(
    api_server: u16,
    nodes: &[NodeVersionInfo],
) -> Vec<String> {
    let why = |node: &NodeVersionInfo| match node.kubelet {
        _ if node.foreign_control_plane => Some(format!(
            "control plane {} does not run the machined agent and cannot be upgraded: remove it from the cluster first",
            node.name
        )),
        Some(kubelet) if is_kubelet_too_old(api_server, kubelet) => Some(format!(
            "node {} runs kubelet v1.{kubelet}, which is too old for Kubernetes v1.{api_server}: \
             upgrade the node first, or run kubectl delete node {}",
            node.name, node.name
        )),
        _ => None,
    };
    nodes.iter().filter_map(why).collect()
}
