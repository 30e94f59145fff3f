//! The components that a config can pass extra settings to.

use std::fmt;

/// Identifies a component that accepts extra arguments and related settings from the config.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ComponentKind {
    /// The container runtime. Runs on every Kubernetes node.
    Containerd,
    /// Runs on every Kubernetes node.
    Kubelet,
    /// Runs on machines that host an etcd member.
    Etcd,
    /// kube-apiserver, which runs on control planes.
    ApiServer,
    /// kube-controller-manager, which runs on control planes.
    ControllerManager,
    /// kube-scheduler, which runs on control planes.
    Scheduler,
}

impl ComponentKind {
    /// Every configurable component.
    pub const ALL: [Self; 6] = [
        Self::Containerd,
        Self::Kubelet,
        Self::Etcd,
        Self::ApiServer,
        Self::ControllerManager,
        Self::Scheduler,
    ];

    /// Returns the name of the component's binary, such as `kube-apiserver`.
    #[must_use]
    pub const fn binary_name(self) -> &'static str {
        match self {
            Self::Containerd => "containerd",
            Self::Kubelet => "kubelet",
            Self::Etcd => "etcd",
            Self::ApiServer => "kube-apiserver",
            Self::ControllerManager => "kube-controller-manager",
            Self::Scheduler => "kube-scheduler",
        }
    }

    /// Returns the path of the component's config section, such as `cluster.apiServer`.
    #[must_use]
    pub const fn config_section_path(self) -> &'static str {
        match self {
            Self::Containerd => "machine.containerd",
            Self::Kubelet => "machine.kubelet",
            Self::Etcd => "cluster.etcd",
            Self::ApiServer => "cluster.apiServer",
            Self::ControllerManager => "cluster.controllerManager",
            Self::Scheduler => "cluster.scheduler",
        }
    }
}

impl fmt::Display for ComponentKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.binary_name())
    }
}
