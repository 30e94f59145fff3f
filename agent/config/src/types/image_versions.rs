//! The Kubernetes and etcd versions that a machine runs from its OS image.

use super::KubernetesVersion;

/// The Kubernetes and etcd versions that a machine runs, chosen from those bundled in its OS image.
/// The Kubernetes components have different versions while a rollout upgrades them one after
/// another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunningComponentVersions {
    /// The version of kube-apiserver.
    pub api_server: KubernetesVersion,
    /// The version of the controller manager, the scheduler and the add-ons in the cluster.
    pub controllers: KubernetesVersion,
    /// The version of kubelet and kube-proxy.
    pub kubelet: KubernetesVersion,
    /// The newest Kubernetes version in the OS image. Older versions are stored in separate
    /// directories.
    pub newest: KubernetesVersion,
    /// The minor version of etcd that runs, for example 6 for etcd 3.6.
    pub etcd: u16,
    /// The newest etcd minor version in the OS image.
    pub newest_etcd: u16,
}
