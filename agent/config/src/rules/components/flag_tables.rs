//! Tables of the flags and fields that each Kubernetes version supports, and of those that the
//! agent manages.

use super::args::ComponentKind::{self, ApiServer, ControllerManager, Etcd, Kubelet, Scheduler};

/// The range of Kubernetes minor versions that support some flags. In other versions, the component
/// does not start with them.
pub(super) struct FlagVersionRange {
    /// The components that have these flags.
    pub(super) components: &'static [ComponentKind],
    /// The first minor version that supports the flags, or 0 if all earlier versions do.
    pub(super) since: u16,
    /// The first minor version that no longer supports the flags.
    pub(super) removed: u16,
    /// The flag names, without dashes.
    pub(super) flags: &'static [&'static str],
    /// The hint that is shown if a config uses one of the flags in an unsupported version.
    pub(super) hint: &'static str,
}

pub(super) const NEVER_REMOVED_MINOR: u16 = u16::MAX;
pub(super) const KUBERNETES_COMPONENTS: &[ComponentKind] =
    &[ApiServer, ControllerManager, Scheduler, Kubelet];

/// The version limits for flags: first the removed flags, then the added flags, each sorted by
/// version.
#[rustfmt::skip]
pub(super) const FLAG_VERSIONS: &[FlagVersionRange] = &[
    FlagVersionRange { components: &[ControllerManager], since: 0, removed: 22, hint: "remove the flag",
        flags: &["horizontal-pod-autoscaler-use-rest-clients"] },
    FlagVersionRange { components: &[Scheduler], since: 0, removed: 22, hint: "use a KubeSchedulerConfiguration and --config",
        flags: &["algorithm-provider", "hard-pod-affinity-symmetric-weight"] },
    FlagVersionRange { components: &[ApiServer, ControllerManager], since: 0, removed: 22, hint: "remove the flag",
        flags: &["ssh-user", "ssh-keyfile"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 22, hint: "remove the flag",
        flags: &["chaos-chance"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 23, hint: "remove the flag",
        flags: &["experimental-bootstrap-kubeconfig", "seccomp-profile-root"] },
    FlagVersionRange { components: &[Scheduler], since: 0, removed: 23, hint: "use a KubeSchedulerConfiguration and --config",
        flags: &["policy-config-file", "policy-configmap", "policy-configmap-namespace", "use-legacy-policy-config"] },
    FlagVersionRange { components: &[ApiServer], since: 0, removed: 24, hint: "the API server's insecure port no longer exists; remove the flag",
        flags: &["address", "insecure-bind-address", "port", "insecure-port"] },
    FlagVersionRange { components: &[ApiServer], since: 0, removed: 24, hint: "remove the flag",
        flags: &["target-ram-mb", "experimental-encryption-provider-config"] },
    FlagVersionRange { components: &[ControllerManager, Scheduler], since: 0, removed: 24, hint: "use the flags bind-address and secure-port",
        flags: &["address", "port"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 24, hint: "dockershim no longer exists; remove the flag",
        flags: &["cni-conf-dir", "cni-bin-dir", "cni-cache-dir", "docker-endpoint", "image-pull-progress-deadline",
            "network-plugin-mtu", "experimental-dockershim-root-directory"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 24, hint: "remove the flag",
        flags: &["non-masquerade-cidr", "experimental-check-node-capabilities-before-mount", "really-crash-for-testing"] },
    FlagVersionRange { components: &[ControllerManager], since: 0, removed: 25, hint: "use the flag cluster-signing-duration",
        flags: &["experimental-cluster-signing-duration"] },
    FlagVersionRange { components: &[ControllerManager], since: 0, removed: 25, hint: "remove the flag",
        flags: &["deleting-pods-qps", "deleting-pods-burst"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 25, hint: "use the flag kernel-memcg-notification",
        flags: &["experimental-kernel-memcg-notification"] },
    FlagVersionRange { components: KUBERNETES_COMPONENTS, since: 0, removed: 26, hint: "Kubernetes components always log to standard error; remove the flag",
        flags: &["logtostderr", "alsologtostderr", "stderrthreshold", "log-dir", "log-file", "log-file-max-size",
            "one-output", "skip-headers", "skip-log-headers", "add-dir-header", "log-backtrace-at"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 27, hint: "remove the flag",
        flags: &["master-service-namespace"] },
    FlagVersionRange { components: &[ControllerManager], since: 0, removed: 27, hint: "taint-based eviction is always on; remove the flag",
        flags: &["enable-taint-manager", "pod-eviction-timeout"] },
    FlagVersionRange { components: &[Scheduler], since: 0, removed: 28, hint: "use the flags leader-elect-resource-name and leader-elect-resource-namespace",
        flags: &["lock-object-name", "lock-object-namespace"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 31, hint: "remove the flag",
        flags: &["keep-terminated-pod-volumes"] },
    FlagVersionRange { components: &[ControllerManager], since: 0, removed: 31,
        hint: "use the flag horizontal-pod-autoscaler-downscale-stabilization",
        flags: &["horizontal-pod-autoscaler-downscale-delay"] },
    FlagVersionRange { components: &[ControllerManager], since: 0, removed: 31, hint: "remove the flag; the autoscaler's upscale delay had no effect",
        flags: &["horizontal-pod-autoscaler-upscale-delay"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 32, hint: "remove the flag",
        flags: &["runonce"] },
    FlagVersionRange { components: &[ApiServer], since: 0, removed: 33, hint: "run an external cloud controller manager",
        flags: &["cloud-provider", "cloud-config"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 34, hint: "remove the flag",
        flags: &["cloud-config", "register-schedulable"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 37, hint: "remove the flag",
        flags: &["application-metrics-count-limit", "boot-id-file", "container-hints", "containerd",
            "containerd-namespace", "enable-load-reader", "event-storage-age-limit", "event-storage-event-limit",
            "global-housekeeping-interval", "log-cadvisor-usage", "machine-id-file", "storage-driver-buffer-duration",
            "storage-driver-db", "storage-driver-host", "storage-driver-password", "storage-driver-secure",
            "storage-driver-table", "storage-driver-user"] },
    FlagVersionRange { components: &[ControllerManager], since: 0, removed: 37, hint: "remove the flag",
        flags: &["concurrent-service-syncs"] },
    FlagVersionRange { components: &[ApiServer], since: 29, removed: NEVER_REMOVED_MINOR, hint: "use the flag authorization-mode instead of authorization-config",
        flags: &["authorization-config"] },
    FlagVersionRange { components: &[ApiServer], since: 29, removed: NEVER_REMOVED_MINOR, hint: "use the oidc-* flags",
        flags: &["authentication-config"] },
    FlagVersionRange { components: &[ApiServer, ControllerManager, Scheduler], since: 31, removed: NEVER_REMOVED_MINOR, hint: "remove the flag",
        flags: &["emulated-version"] },
    FlagVersionRange { components: &[ApiServer], since: 32, removed: NEVER_REMOVED_MINOR, hint: "remove the flag",
        flags: &["service-account-signing-endpoint"] },
    FlagVersionRange { components: &[ApiServer, ControllerManager, Scheduler], since: 35, removed: NEVER_REMOVED_MINOR, hint: "remove the flag",
        flags: &["min-compatibility-version"] },
];

/// A restriction on a flag's value, which applies from some Kubernetes minor version on.
pub(super) struct FlagValueRule {
    pub(super) component: ComponentKind,
    pub(super) flag: &'static str,
    /// The first minor version to which the restriction applies.
    pub(super) since: u16,
    pub(super) is_rejected: fn(&str) -> bool,
    pub(super) message: &'static str,
    pub(super) hint: &'static str,
}

fn has_pod_security_policy(value: &str) -> bool {
    value
        .split(',')
        .any(|plugin| plugin.trim() == "PodSecurityPolicy")
}

fn has_node_restriction(value: &str) -> bool {
    value
        .split(',')
        .any(|plugin| plugin.trim() == "NodeRestriction")
}

/// Whether `value` is not a port range that the API server accepts: `30000-32767`, `30000+2767` or
/// a single port.
fn is_invalid_port_range(value: &str) -> bool {
    let port = |text: &str| text.trim().parse::<u16>().ok().filter(|port| *port > 0);
    let (first, last) = match (value.split_once('-'), value.split_once('+')) {
        (Some((first, last)), _) => (port(first), port(last)),
        (None, Some((first, more))) => {
            let first = port(first);
            let more = more.trim().parse::<u16>().ok();
            (
                first,
                first
                    .zip(more)
                    .and_then(|(first, more)| first.checked_add(more)),
            )
        }
        (None, None) => (port(value), port(value)),
    };
    first.zip(last).is_none_or(|(first, last)| first > last)
}

pub(super) fn is_false_flag_value(value: &str) -> bool {
    matches!(value, "false" | "False" | "FALSE" | "f" | "F" | "0")
}

fn lacks_node_or_rbac(value: &str) -> bool {
    let has = |mode: &str| value.split(',').any(|word| word.trim() == mode);
    !has("Node") || !has("RBAC")
}

/// The restrictions on flag values.
pub(super) const FLAG_VALUE_RULES: &[FlagValueRule] = &[
    FlagValueRule {
        component: ApiServer,
        flag: "insecure-port",
        since: 20,
        is_rejected: |value| value != "0",
        message: "insecure-port must be 0",
        hint: "the API server's insecure port no longer exists; remove the flag",
    },
    FlagValueRule {
        component: ApiServer,
        flag: "anonymous-auth",
        since: 20,
        is_rejected: is_false_flag_value,
        message: "kubelet's health probes are anonymous, so they would fail and kubelet would \
                  restart the API server if anonymous-auth is false",
        hint: "remove the flag; from v1.32 on anonymous-auth=false is supported, and the health endpoints stay open",
    },
    FlagValueRule {
        component: ApiServer,
        flag: "disable-admission-plugins",
        since: 20,
        is_rejected: has_node_restriction,
        message: "NodeRestriction is always enabled, and the API server does not start if an enabled admission plugin is also disabled",
        hint: "remove NodeRestriction from the list; without it, any node could modify other nodes",
    },
    FlagValueRule {
        component: ApiServer,
        flag: "service-node-port-range",
        since: 20,
        is_rejected: is_invalid_port_range,
        message: "is not a valid port range for NodePort Services",
        hint: "use a NodePort range such as 30000-32767",
    },
    FlagValueRule {
        component: ApiServer,
        flag: "authorization-mode",
        since: 20,
        is_rejected: lacks_node_or_rbac,
        message: "the authorization modes must include Node and RBAC, which nodes, probes and the cluster's own objects depend on",
        hint: "use Node,RBAC and add any other authorization modes to that list",
    },
    FlagValueRule {
        component: ControllerManager,
        flag: "node-cidr-mask-size",
        since: 20,
        is_rejected: |value| !value.parse::<u8>().is_ok_and(|length| length <= 128),
        message: "must be a number from 0 to 128: the prefix length of each node's pod CIDR",
        hint: "use a prefix length such as 24",
    },
    FlagValueRule {
        component: ApiServer,
        flag: "enable-admission-plugins",
        since: 25,
        is_rejected: has_pod_security_policy,
        message: "PodSecurityPolicy no longer exists",
        hint: "use the PodSecurity admission plugin",
    },
    FlagValueRule {
        component: ApiServer,
        flag: "disable-admission-plugins",
        since: 25,
        is_rejected: has_pod_security_policy,
        message: "PodSecurityPolicy no longer exists",
        hint: "remove PodSecurityPolicy from the list of disabled admission plugins",
    },
    FlagValueRule {
        component: ControllerManager,
        flag: "cloud-provider",
        since: 32,
        is_rejected: |value| !matches!(value, "" | "external"),
        message: "in-tree cloud controllers no longer exist",
        hint: "set cloud-provider to external, and run a separate cloud controller manager",
    },
    FlagValueRule {
        component: Kubelet,
        flag: "cloud-provider",
        since: 31,
        is_rejected: |value| !matches!(value, "" | "external"),
        message: "in-tree cloud providers no longer exist",
        hint: "set cloud-provider to external, and run a separate cloud controller manager",
    },
];

/// Flags that the agent sets and depends on, so that a config must not set them.
pub(super) struct ManagedFlags {
    pub(super) components: &'static [ComponentKind],
    pub(super) flags: &'static [&'static str],
    /// The hint for the user: the config field to use instead, or the reason why the flag is fixed.
    pub(super) hint: &'static str,
}

pub(super) const MANAGED_CERTIFICATES_HINT: &str = "the agent manages certificates and kubeconfigs";

/// The flags that the agent manages, by component.
#[rustfmt::skip]
pub(super) const MANAGED_FLAGS: &[ManagedFlags] = &[
    ManagedFlags { components: &[ApiServer], hint: "the agent configures the etcd connection; for an external etcd, use cluster.etcd.external",
        flags: &["etcd-servers", "etcd-cafile", "etcd-certfile", "etcd-keyfile"] },
    ManagedFlags { components: &[ApiServer], hint: MANAGED_CERTIFICATES_HINT,
        flags: &["client-ca-file", "tls-cert-file", "tls-private-key-file", "kubelet-client-certificate",
            "kubelet-client-key", "proxy-client-cert-file", "proxy-client-key-file", "requestheader-client-ca-file",
            "service-account-key-file", "service-account-signing-key-file"] },
    ManagedFlags { components: &[ApiServer, ControllerManager], hint: "use cluster.networking.serviceSubnet",
        flags: &["service-cluster-ip-range"] },
    ManagedFlags { components: &[ApiServer], hint: "use machine.nodeAddress or machine.kubelet.nodeIP",
        flags: &["advertise-address"] },
    ManagedFlags { components: &[ApiServer], hint: "the API server always listens on port 6443",
        flags: &["secure-port"] },
    ManagedFlags { components: &[ApiServer], hint: "the API server listens on all addresses, because other machines connect to it at the node IP",
        flags: &["bind-address"] },
    ManagedFlags { components: &[ControllerManager, Scheduler], hint: "kubelet probes the health of the controller manager and the scheduler on their default ports",
        flags: &["secure-port"] },
    ManagedFlags { components: &[ApiServer], hint: "use encryptionKey in ClusterSecrets",
        flags: &["encryption-provider-config"] },
    ManagedFlags { components: &[ControllerManager, Scheduler], hint: MANAGED_CERTIFICATES_HINT,
        flags: &["kubeconfig", "authentication-kubeconfig", "authorization-kubeconfig"] },
    ManagedFlags { components: &[ControllerManager], hint: MANAGED_CERTIFICATES_HINT,
        flags: &["client-ca-file", "root-ca-file", "cluster-signing-cert-file", "cluster-signing-key-file",
            "service-account-private-key-file", "requestheader-client-ca-file"] },
    ManagedFlags { components: &[ControllerManager], hint: "use cluster.networking.podSubnet",
        flags: &["cluster-cidr"] },
    ManagedFlags { components: &[ControllerManager], hint: "use cluster.name",
        flags: &["cluster-name"] },
    ManagedFlags { components: &[Etcd], hint: "the agent manages etcd membership",
        flags: &["name", "initial-cluster", "initial-cluster-state", "initial-cluster-token", "force-new-cluster",
            "discovery", "discovery-srv", "discovery-endpoints", "discovery-token", "config-file", "proxy",
            "strict-reconfig-check"] },
    ManagedFlags { components: &[Etcd], hint: "etcd's data stays on its own partition",
        flags: &["data-dir", "wal-dir"] },
    ManagedFlags { components: &[Etcd], hint: "use machine.nodeAddress or machine.kubelet.nodeIP",
        flags: &["listen-client-urls", "advertise-client-urls", "listen-peer-urls",
            "initial-advertise-peer-urls"] },
    ManagedFlags { components: &[Etcd], hint: MANAGED_CERTIFICATES_HINT,
        flags: &["cert-file", "key-file", "trusted-ca-file", "client-cert-auth", "auto-tls", "peer-cert-file",
            "peer-key-file", "peer-trusted-ca-file", "peer-client-cert-auth", "peer-auto-tls"] },
    ManagedFlags { components: &[Kubelet], hint: "use machine.kubelet.extraConfig",
        flags: &["config", "config-dir", "dynamic-config-dir"] },
    ManagedFlags { components: &[Kubelet], hint: MANAGED_CERTIFICATES_HINT,
        flags: &["kubeconfig", "bootstrap-kubeconfig", "cert-dir", "client-ca-file", "tls-cert-file",
            "tls-private-key-file"] },
    ManagedFlags { components: &[Kubelet], hint: "use machine.hostname",
        flags: &["hostname-override"] },
    ManagedFlags { components: &[Kubelet], hint: "use machine.kubelet.nodeIP",
        flags: &["node-ip"] },
    ManagedFlags { components: &[Kubelet], hint: "use machine.kubelet.nodeLabels",
        flags: &["node-labels"] },
    ManagedFlags { components: &[Kubelet], hint: "use machine.kubelet.taints",
        flags: &["register-with-taints"] },
    ManagedFlags { components: &[Kubelet], hint: "use machine.containerd.sandboxImage",
        flags: &["pod-infra-container-image"] },
    ManagedFlags { components: &[Kubelet], hint: "containerd is the only supported container runtime",
        flags: &["container-runtime", "container-runtime-endpoint", "image-service-endpoint", "network-plugin",
            "cgroup-driver"] },
    ManagedFlags { components: &[Kubelet], hint: "the agent relies on its own value of this flag to supervise kubelet",
        flags: &["root-dir", "pod-manifest-path", "manifest-url", "healthz-port", "healthz-bind-address",
            "rotate-certificates", "register-node"] },
    ManagedFlags { components: &[Kubelet], hint: "use cluster.networking.dnsDomain",
        flags: &["cluster-domain"] },
];

/// The `KubeletConfiguration` fields that the agent manages, each with a hint for the user.
pub(super) const MANAGED_KUBELET_FIELDS: &[(&[&str], &str)] = &[
    (
        &["apiVersion"],
        "apiVersion is always kubelet.config.k8s.io/v1beta1",
    ),
    (&["kind"], "kind is always KubeletConfiguration"),
    (
        &["staticPodPath"],
        "the agent writes static pod manifests to a fixed directory",
    ),
    (
        &["staticPodURL"],
        "the agent writes static pod manifests to a fixed directory",
    ),
    (
        &["authentication", "x509", "clientCAFile"],
        MANAGED_CERTIFICATES_HINT,
    ),
    (&["tlsCertFile"], MANAGED_CERTIFICATES_HINT),
    (&["tlsPrivateKeyFile"], MANAGED_CERTIFICATES_HINT),
    (&["rotateCertificates"], MANAGED_CERTIFICATES_HINT),
    (
        &["cgroupDriver"],
        "containerd is configured for the systemd cgroup driver",
    ),
    (
        &["containerRuntimeEndpoint"],
        "containerd is the only supported container runtime",
    ),
    (
        &["imageServiceEndpoint"],
        "containerd is the only supported container runtime",
    ),
    (
        &["healthzPort"],
        "the agent checks kubelet's health at a fixed address and port",
    ),
    (
        &["healthzBindAddress"],
        "the agent checks kubelet's health at a fixed address and port",
    ),
    (&["clusterDomain"], "use cluster.networking.dnsDomain"),
    (&["registerWithTaints"], "use machine.kubelet.taints"),
    (
        &["registerNode"],
        "the agent waits for kubelet to register the node, so registerNode cannot be changed",
    ),
];

/// `KubeletConfiguration` fields, by the minor version that added them. An older kubelet silently
/// ignores them. No field has ever been removed.
pub(super) const KUBELET_FIELDS_BY_FIRST_MINOR: &[(u16, &[&str])] = &[
    (21, &["memoryManagerPolicy", "reservedMemory"]),
    (22, &["seccompDefault"]),
    (25, &["tracing", "localStorageCapacityIsolation"]),
    (27, &["maxParallelImagePulls"]),
    (29, &["imageMaximumGCAge"]),
    (30, &["podLogsDir"]),
    (31, &["failCgroupV1"]),
    (32, &["crashLoopBackOff", "singleProcessOOMKill"]),
    (
        33,
        &["userNamespaces", "imagePullCredentialsVerificationPolicy"],
    ),
    (36, &["tlsCurvePreferences", "memoryReservationPolicy"]),
];

/// Like `KUBELET_FIELDS_BY_FIRST_MINOR`, for fields that earlier agent releases did not check. Stored
/// configs are exempt.
pub(super) const NEW_CONFIG_KUBELET_FIELDS_BY_FIRST_MINOR: &[(u16, &[&str])] = &[
    (21, &["enableDebugFlagsHandler", "enableProfilingHandler"]),
    (
        22,
        &[
            "memorySwap",
            "memoryThrottlingFactor",
            "cpuManagerPolicyOptions",
            "shutdownGracePeriodByPodPriority",
        ],
    ),
    (26, &["topologyManagerPolicyOptions"]),
    (27, &["enableSystemLogQuery"]),
    (
        30,
        &["containerLogMaxWorkers", "containerLogMonitorInterval"],
    ),
    (
        33,
        &[
            "mergeDefaultEvictionSettings",
            "preloadedImagesVerificationAllowlist",
        ],
    ),
];
