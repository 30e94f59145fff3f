use super::KubernetesVersion;

/// Which versions a machine runs, of those that its image has. They differ while a rollout raises them one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageVersions {
    /// The API server's.
    pub api_server: KubernetesVersion,
    /// That of controller manager and scheduler, and of what is kept in the cluster.
    pub controllers: KubernetesVersion,
    /// That of kubelet and kube-proxy.
    pub kubelet: KubernetesVersion,
    /// The image's newest Kubernetes. Older ones have folders of their own.
    pub newest: KubernetesVersion,
    /// The minor of etcd 3.
    pub etcd: u16,
    /// The image's newest one.
    pub newest_etcd: u16,
}
