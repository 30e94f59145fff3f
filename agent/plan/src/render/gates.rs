//! The differences between Kubernetes minor versions that affect rendering, expressed as data.
//!
//! Each gate is the half-open range of 1.x minor versions in which a behavior applies. This is the
//! only place that compares minor versions: renderers check a gate by name.

use machine_config::KubernetesVersion;

/// The range of Kubernetes minor versions in which a behavior applies, from `from` (inclusive) to
/// `until` (exclusive).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MinorVersionRange {
    from: u16,
    until: u16,
}

const fn since(minor: u16) -> MinorVersionRange {
    MinorVersionRange {
        from: minor,
        until: u16::MAX,
    }
}

const fn until(minor: u16) -> MinorVersionRange {
    MinorVersionRange {
        from: 0,
        until: minor,
    }
}

const fn between(from: u16, until: u16) -> MinorVersionRange {
    MinorVersionRange { from, until }
}

impl MinorVersionRange {
    /// Whether the gate applies to this Kubernetes version.
    #[must_use]
    pub fn applies_to(self, version: KubernetesVersion) -> bool {
        (self.from..self.until).contains(&version.minor())
    }
}

// --- all control plane pods ---

/// kubeadm sorts the user's arguments together with its defaults by name. From 1.36 it sorts only
/// the defaults.
pub const KUBEADM_SORTS_USER_ARGS: MinorVersionRange = until(36);
/// Control plane pods run with the container runtime's default seccomp profile.
pub const SECCOMP_DEFAULT: MinorVersionRange = since(22);
/// Static pods set a numeric `priority` in addition to the priority class. Without it, kubelet
/// assumes priority 0 and stops the pod early in a shutdown. kubeadm sets it only from 1.27.
pub const STATIC_POD_NUMERIC_PRIORITY: MinorVersionRange = since(22);
/// Probes refer to their port by name instead of by number.
pub const NAMED_PROBE_PORT: MinorVersionRange = since(34);
/// Dual stack needs an alpha feature gate on every component. It is beta from 1.21.
pub const DUAL_STACK_IS_ALPHA: MinorVersionRange = until(21);

/// The node authorizer does not let a node read other Node objects (AuthorizeNodeWithSelectors).
pub const NODE_READS_ONLY_OWN_NODE_OBJECT: MinorVersionRange = since(32);

// --- kube-apiserver ---

/// The API server's `insecure-port` must be set to 0. kubeadm drops the flag in 1.22, and the
/// binary rejects it from 1.24.
pub const APISERVER_INSECURE_PORT: MinorVersionRange = until(22);
/// The API server accepts `authorization-config` as an alternative to `authorization-mode`.
pub const AUTHORIZATION_CONFIG: MinorVersionRange = since(29);

// --- kube-controller-manager ---

/// The controller manager's `port` flag must be set to 0. The flag was removed in 1.24.
pub const CONTROLLER_MANAGER_INSECURE_PORT: MinorVersionRange = until(23);
/// The controller manager's pod mounts the FlexVolume plugin directory.
pub const FLEXVOLUME_MOUNT: MinorVersionRange = until(36);

// --- kube-scheduler ---

/// The scheduler's `port` flag must be set to 0. The flag was removed in 1.24.
pub const SCHEDULER_INSECURE_PORT: MinorVersionRange = until(23);
/// The scheduler serves `/livez` and `/readyz`. Older versions serve only `/healthz`.
pub const SCHEDULER_LIVEZ: MinorVersionRange = since(32);

// --- etcd ---

/// etcd compares its data with its peers at startup, which is recommended for every etcd 3.5.
pub const ETCD_CORRUPT_CHECK: MinorVersionRange = since(22);
/// etcd reports progress on idle watches every 5 s, so that watch caches stay fresh.
pub const ETCD_WATCH_PROGRESS: MinorVersionRange = since(25);
/// etcd's probes use `/health` with query parameters, so that a NOSPACE alarm does not count as a
/// dead member.
pub const ETCD_HEALTH_PROBE_QUERY_PARAMS: MinorVersionRange = between(25, 31);
/// etcd's probes use `/livez` and `/readyz`.
pub const ETCD_LIVEZ: MinorVersionRange = since(31);

// --- kubelet ---

/// kubelet needs `container-runtime=remote`, because the default is Docker.
pub const KUBELET_REMOTE_RUNTIME_FLAG: MinorVersionRange = until(26);
/// kubelet gets the container runtime's socket as a flag. Later versions get it from the config
/// file.
pub const KUBELET_RUNTIME_ENDPOINT_FLAG: MinorVersionRange = until(34);
/// kubelet needs `pod-infra-container-image` to protect the sandbox image from garbage collection.
/// From 1.35 the binary rejects the flag, and the runtime pins the image itself.
pub const KUBELET_POD_INFRA_IMAGE: MinorVersionRange = until(35);
/// Graceful node shutdown is on by default.
pub const KUBELET_GRACEFUL_SHUTDOWN: MinorVersionRange = since(21);
/// kubelet's config has the `failCgroupV1` field.
pub const KUBELET_FAIL_CGROUP_V1: MinorVersionRange = since(31);
/// kubelet always accepts `imageMaximumGCAge`. Earlier versions exit if the field's feature gate is
/// disabled.
pub const KUBELET_IMAGE_MAXIMUM_AGE: MinorVersionRange = since(35);
/// kubelet's `node-ip` flag accepts one address of each IP family.
pub const KUBELET_DUAL_STACK_NODE_IP: MinorVersionRange = since(21);
/// A control plane's kubelet connects to the local API server instead of the cluster endpoint.
pub const KUBELET_LOCAL_API_SERVER: MinorVersionRange = since(33);

// --- objects in the cluster ---

/// The names of the kubelet's ConfigMap and its Role include the minor version.
pub const KUBELET_CONFIG_MAP_NAME_HAS_MINOR: MinorVersionRange = until(24);
/// The admin kubeconfig uses the group `kubeadm:cluster-admins`, which needs a ClusterRoleBinding.
pub const CLUSTER_ADMINS_GROUP: MinorVersionRange = since(29);
/// kubeadm's config uses the API version `kubeadm.k8s.io/v1beta2`.
pub const KUBEADM_V1BETA2: MinorVersionRange = until(22);
/// kubeadm's config uses the API version `kubeadm.k8s.io/v1beta3`.
pub const KUBEADM_V1BETA3: MinorVersionRange = between(22, 31);
/// kubeadm's config uses the API version `kubeadm.k8s.io/v1beta4`, in which extra arguments are
/// lists.
pub const KUBEADM_V1BETA4: MinorVersionRange = since(31);
/// The CoreDNS image is at `coredns/coredns` in the registry, instead of at the top level.
pub const COREDNS_NESTED_IMAGE_PATH: MinorVersionRange = since(21);
/// CoreDNS's ClusterRole allows it to read EndpointSlices.
pub const COREDNS_ENDPOINT_SLICES: MinorVersionRange = since(21);
/// CoreDNS replicas use pod anti-affinity to run on different nodes.
pub const COREDNS_ANTI_AFFINITY: MinorVersionRange = since(25);
/// CoreDNS does not cache cluster names, because it already has more recent data for them in
/// memory.
pub const COREDNS_SKIPS_CLUSTER_CACHE: MinorVersionRange = since(32);
/// A Service can prefer endpoints on the client's own node (PreferSameTrafficDistribution is
/// enabled).
pub const SERVICE_PREFER_SAME_NODE: MinorVersionRange = since(34);
/// A DaemonSet can start a new pod before it stops the old pod (DaemonSetUpdateSurge is enabled).
pub const DAEMON_SET_SURGE: MinorVersionRange = since(22);

// --- labels and taints of control plane nodes ---

/// Control plane nodes have the label `node-role.kubernetes.io/master`.
pub const MASTER_LABEL: MinorVersionRange = until(24);
/// Control plane nodes have the taint `node-role.kubernetes.io/master`.
pub const MASTER_TAINT: MinorVersionRange = until(25);
/// Before 1.26, pods that must run on control planes tolerate the `node-role.kubernetes.io/master` taint.
pub const MASTER_TOLERATION: MinorVersionRange = until(26);
/// Control plane nodes have the taint `node-role.kubernetes.io/control-plane`.
pub const CONTROL_PLANE_TAINT: MinorVersionRange = since(24);
/// Control plane nodes have the label that excludes them from external load balancers.
pub const EXCLUDE_FROM_LOAD_BALANCERS: MinorVersionRange = since(21);

#[cfg(test)]
mod tests {
    use super::*;

    fn v(minor: u16) -> KubernetesVersion {
        format!("v1.{minor}.0").parse().unwrap()
    }

    #[test]
    fn version_gate_includes_its_start_and_excludes_its_end() {
        assert!(!ETCD_HEALTH_PROBE_QUERY_PARAMS.applies_to(v(24)));
        assert!(ETCD_HEALTH_PROBE_QUERY_PARAMS.applies_to(v(25)));
        assert!(ETCD_HEALTH_PROBE_QUERY_PARAMS.applies_to(v(30)));
        assert!(!ETCD_HEALTH_PROBE_QUERY_PARAMS.applies_to(v(31)));
    }

    #[test]
    fn every_minor_version_has_one_kubeadm_api_version_and_a_master_or_control_plane_taint() {
        for minor in KubernetesVersion::OLDEST_ACCEPTED_MINOR..=KubernetesVersion::NEWEST_MINOR {
            let formats = [KUBEADM_V1BETA2, KUBEADM_V1BETA3, KUBEADM_V1BETA4];
            assert_eq!(
                formats
                    .iter()
                    .filter(|gate| gate.applies_to(v(minor)))
                    .count(),
                1
            );
            assert!(MASTER_TAINT.applies_to(v(minor)) || CONTROL_PLANE_TAINT.applies_to(v(minor)));
        }
    }
}
