//! Tables of the flags and fields that each Kubernetes version supports, and of those that the
//! agent manages.

use super::args::Program::{self, ApiServer, ControllerManager, Etcd, Kubelet, Scheduler};

/// The range of Kubernetes minor versions that support some flags. In other versions, the component
/// does not start with them.
pub(super) struct Gate {
    /// The components that have these flags.
    pub(super) programs: &'static [Program],
    /// The first minor version that supports the flags, or 0 if all earlier versions do.
    pub(super) since: u16,
    /// The first minor version that no longer supports the flags.
    pub(super) gone: u16,
    /// The flag names, without dashes.
    pub(super) flags: &'static [&'static str],
    /// The hint that is shown if a config uses one of the flags in an unsupported version.
    pub(super) instead: &'static str,
}

pub(super) const NEVER: u16 = u16::MAX;
pub(super) const KUBERNETES: &[Program] = &[ApiServer, ControllerManager, Scheduler, Kubelet];

/// The version limits for flags: first the removed flags, then the added flags, each sorted by
/// version.
#[rustfmt::skip]
pub(super) const GATES: &[Gate] = &[
    Gate { programs: &[ControllerManager], since: 0, gone: 22, instead: "remove the flag",
        flags: &["horizontal-pod-autoscaler-use-rest-clients"] },
    Gate { programs: &[Scheduler], since: 0, gone: 22, instead: "use a KubeSchedulerConfiguration and --config",
        flags: &["algorithm-provider", "hard-pod-affinity-symmetric-weight"] },
    Gate { programs: &[ApiServer, ControllerManager], since: 0, gone: 22, instead: "remove the flag",
        flags: &["ssh-user", "ssh-keyfile"] },
    Gate { programs: &[Kubelet], since: 0, gone: 22, instead: "remove the flag",
        flags: &["chaos-chance"] },
    Gate { programs: &[Kubelet], since: 0, gone: 23, instead: "remove the flag",
        flags: &["experimental-bootstrap-kubeconfig", "seccomp-profile-root"] },
    Gate { programs: &[Scheduler], since: 0, gone: 23, instead: "use a KubeSchedulerConfiguration and --config",
        flags: &["policy-config-file", "policy-configmap", "policy-configmap-namespace", "use-legacy-policy-config"] },
    Gate { programs: &[ApiServer], since: 0, gone: 24, instead: "the insecure port no longer exists; remove the flag",
        flags: &["address", "insecure-bind-address", "port", "insecure-port"] },
    Gate { programs: &[ApiServer], since: 0, gone: 24, instead: "remove the flag",
        flags: &["target-ram-mb", "experimental-encryption-provider-config"] },
    Gate { programs: &[ControllerManager, Scheduler], since: 0, gone: 24, instead: "use the flags bind-address and secure-port",
        flags: &["address", "port"] },
    Gate { programs: &[Kubelet], since: 0, gone: 24, instead: "dockershim no longer exists; remove the flag",
        flags: &["cni-conf-dir", "cni-bin-dir", "cni-cache-dir", "docker-endpoint", "image-pull-progress-deadline",
            "network-plugin-mtu", "experimental-dockershim-root-directory"] },
    Gate { programs: &[Kubelet], since: 0, gone: 24, instead: "remove the flag",
        flags: &["non-masquerade-cidr", "experimental-check-node-capabilities-before-mount", "really-crash-for-testing"] },
    Gate { programs: &[ControllerManager], since: 0, gone: 25, instead: "use the flag cluster-signing-duration",
        flags: &["experimental-cluster-signing-duration"] },
    Gate { programs: &[ControllerManager], since: 0, gone: 25, instead: "remove the flag",
        flags: &["deleting-pods-qps", "deleting-pods-burst"] },
    Gate { programs: &[Kubelet], since: 0, gone: 25, instead: "use the flag kernel-memcg-notification",
        flags: &["experimental-kernel-memcg-notification"] },
    Gate { programs: KUBERNETES, since: 0, gone: 26, instead: "logs always go to standard error; remove the flag",
        flags: &["logtostderr", "alsologtostderr", "stderrthreshold", "log-dir", "log-file", "log-file-max-size",
            "one-output", "skip-headers", "skip-log-headers", "add-dir-header", "log-backtrace-at"] },
    Gate { programs: &[Kubelet], since: 0, gone: 27, instead: "remove the flag",
        flags: &["master-service-namespace"] },
    Gate { programs: &[ControllerManager], since: 0, gone: 27, instead: "taint-based eviction is always on; remove the flag",
        flags: &["enable-taint-manager", "pod-eviction-timeout"] },
    Gate { programs: &[Scheduler], since: 0, gone: 28, instead: "use the flags leader-elect-resource-name and leader-elect-resource-namespace",
        flags: &["lock-object-name", "lock-object-namespace"] },
    Gate { programs: &[Kubelet], since: 0, gone: 31, instead: "remove the flag",
        flags: &["keep-terminated-pod-volumes"] },
    Gate { programs: &[ControllerManager], since: 0, gone: 31,
        instead: "use the flag horizontal-pod-autoscaler-downscale-stabilization",
        flags: &["horizontal-pod-autoscaler-downscale-delay"] },
    Gate { programs: &[ControllerManager], since: 0, gone: 31, instead: "remove the flag; it had no effect",
        flags: &["horizontal-pod-autoscaler-upscale-delay"] },
    Gate { programs: &[Kubelet], since: 0, gone: 32, instead: "remove the flag",
        flags: &["runonce"] },
    Gate { programs: &[ApiServer], since: 0, gone: 33, instead: "run an external cloud controller manager",
        flags: &["cloud-provider", "cloud-config"] },
    Gate { programs: &[Kubelet], since: 0, gone: 34, instead: "remove the flag",
        flags: &["cloud-config", "register-schedulable"] },
    Gate { programs: &[Kubelet], since: 0, gone: 37, instead: "remove the flag",
        flags: &["application-metrics-count-limit", "boot-id-file", "container-hints", "containerd",
            "containerd-namespace", "enable-load-reader", "event-storage-age-limit", "event-storage-event-limit",
            "global-housekeeping-interval", "log-cadvisor-usage", "machine-id-file", "storage-driver-buffer-duration",
            "storage-driver-db", "storage-driver-host", "storage-driver-password", "storage-driver-secure",
            "storage-driver-table", "storage-driver-user"] },
    Gate { programs: &[ControllerManager], since: 0, gone: 37, instead: "remove the flag",
        flags: &["concurrent-service-syncs"] },
    Gate { programs: &[ApiServer], since: 29, gone: NEVER, instead: "use the flag authorization-mode",
        flags: &["authorization-config"] },
    Gate { programs: &[ApiServer], since: 29, gone: NEVER, instead: "use the oidc-* flags",
        flags: &["authentication-config"] },
    Gate { programs: &[ApiServer, ControllerManager, Scheduler], since: 31, gone: NEVER, instead: "remove the flag",
        flags: &["emulated-version"] },
    Gate { programs: &[ApiServer], since: 32, gone: NEVER, instead: "remove the flag",
        flags: &["service-account-signing-endpoint"] },
    Gate { programs: &[ApiServer, ControllerManager, Scheduler], since: 35, gone: NEVER, instead: "remove the flag",
        flags: &["min-compatibility-version"] },
];

/// A restriction on a flag's value, which applies from some Kubernetes minor version on.
pub(super) struct ValueGate {
    pub(super) program: Program,
    pub(super) flag: &'static str,
    /// The first minor version to which the restriction applies.
    pub(super) gone: u16,
    pub(super) refused: fn(&str) -> bool,
    pub(super) message: &'static str,
    pub(super) instead: &'static str,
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
fn is_no_port_range(value: &str) -> bool {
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

fn is_false(value: &str) -> bool {
    matches!(value, "false" | "False" | "FALSE" | "f" | "F" | "0")
}

fn lacks_node_or_rbac(value: &str) -> bool {
    let has = |mode: &str| value.split(',').any(|word| word.trim() == mode);
    !has("Node") || !has("RBAC")
}

/// The restrictions on flag values.
pub(super) const VALUE_GATES: &[ValueGate] = &[
    ValueGate {
        program: ApiServer,
        flag: "insecure-port",
        gone: 20,
        refused: |value| value != "0",
        message: "insecure-port must be 0",
        instead: "the insecure port no longer exists; remove the flag",
    },
    ValueGate {
        program: ApiServer,
        flag: "anonymous-auth",
        gone: 20,
        refused: is_false,
        message: "kubelet's health probes are anonymous, so they would fail and kubelet would restart the API server",
        instead: "remove the flag; from v1.32 on it is supported, and the health endpoints stay open",
    },
    ValueGate {
        program: ApiServer,
        flag: "disable-admission-plugins",
        gone: 20,
        refused: has_node_restriction,
        message: "NodeRestriction is always enabled, and the API server does not start if a plugin is also disabled",
        instead: "remove NodeRestriction from the list; without it, any node could modify other nodes",
    },
    ValueGate {
        program: ApiServer,
        flag: "service-node-port-range",
        gone: 20,
        refused: is_no_port_range,
        message: "is not a valid port range",
        instead: "use a range such as 30000-32767",
    },
    ValueGate {
        program: ApiServer,
        flag: "authorization-mode",
        gone: 20,
        refused: lacks_node_or_rbac,
        message: "the modes must include Node and RBAC, which nodes, probes and the cluster's own objects depend on",
        instead: "use Node,RBAC and add any other modes to that list",
    },
    ValueGate {
        program: ControllerManager,
        flag: "node-cidr-mask-size",
        gone: 20,
        refused: |value| !value.parse::<u8>().is_ok_and(|length| length <= 128),
        message: "is not a valid prefix length",
        instead: "use a number such as 24",
    },
    ValueGate {
        program: ApiServer,
        flag: "enable-admission-plugins",
        gone: 25,
        refused: has_pod_security_policy,
        message: "PodSecurityPolicy no longer exists",
        instead: "use the PodSecurity admission plugin",
    },
    ValueGate {
        program: ApiServer,
        flag: "disable-admission-plugins",
        gone: 25,
        refused: has_pod_security_policy,
        message: "PodSecurityPolicy no longer exists",
        instead: "remove PodSecurityPolicy from the list",
    },
    ValueGate {
        program: ControllerManager,
        flag: "cloud-provider",
        gone: 32,
        refused: |value| !matches!(value, "" | "external"),
        message: "in-tree cloud controllers no longer exist",
        instead: "set the value to external, and run a separate cloud controller manager",
    },
    ValueGate {
        program: Kubelet,
        flag: "cloud-provider",
        gone: 31,
        refused: |value| !matches!(value, "" | "external"),
        message: "in-tree cloud providers no longer exist",
        instead: "set the value to external, and run a separate cloud controller manager",
    },
];

/// Flags that the agent sets and depends on, so that a config must not set them.
pub(super) struct Owned {
    pub(super) programs: &'static [Program],
    pub(super) flags: &'static [&'static str],
    /// The hint for the user: the config field to use instead, or the reason why the flag is fixed.
    pub(super) instead: &'static str,
}

pub(super) const CERTIFICATES: &str = "the agent manages certificates and kubeconfigs";

/// The flags that the agent manages, by component.
#[rustfmt::skip]
pub(super) const OWNED: &[Owned] = &[
    Owned { programs: &[ApiServer], instead: "the agent configures the etcd connection; for an external etcd, use cluster.etcd.external",
        flags: &["etcd-servers", "etcd-cafile", "etcd-certfile", "etcd-keyfile"] },
    Owned { programs: &[ApiServer], instead: CERTIFICATES,
        flags: &["client-ca-file", "tls-cert-file", "tls-private-key-file", "kubelet-client-certificate",
            "kubelet-client-key", "proxy-client-cert-file", "proxy-client-key-file", "requestheader-client-ca-file",
            "service-account-key-file", "service-account-signing-key-file"] },
    Owned { programs: &[ApiServer, ControllerManager], instead: "use cluster.networking.serviceSubnet",
        flags: &["service-cluster-ip-range"] },
    Owned { programs: &[ApiServer], instead: "use machine.nodeAddress or machine.kubelet.nodeIP",
        flags: &["advertise-address"] },
    Owned { programs: &[ApiServer], instead: "the API server always listens on port 6443",
        flags: &["secure-port"] },
    Owned { programs: &[ApiServer], instead: "the API server listens on all addresses, because other machines connect to it at the node IP",
        flags: &["bind-address"] },
    Owned { programs: &[ControllerManager, Scheduler], instead: "kubelet probes the component's health on its default port",
        flags: &["secure-port"] },
    Owned { programs: &[ApiServer], instead: "use encryptionKey in ClusterSecrets",
        flags: &["encryption-provider-config"] },
    Owned { programs: &[ControllerManager, Scheduler], instead: CERTIFICATES,
        flags: &["kubeconfig", "authentication-kubeconfig", "authorization-kubeconfig"] },
    Owned { programs: &[ControllerManager], instead: CERTIFICATES,
        flags: &["client-ca-file", "root-ca-file", "cluster-signing-cert-file", "cluster-signing-key-file",
            "service-account-private-key-file", "requestheader-client-ca-file"] },
    Owned { programs: &[ControllerManager], instead: "use cluster.networking.podSubnet",
        flags: &["cluster-cidr"] },
    Owned { programs: &[ControllerManager], instead: "use cluster.name",
        flags: &["cluster-name"] },
    Owned { programs: &[Etcd], instead: "the agent manages etcd membership",
        flags: &["name", "initial-cluster", "initial-cluster-state", "initial-cluster-token", "force-new-cluster",
            "discovery", "discovery-srv", "discovery-endpoints", "discovery-token", "config-file", "proxy",
            "strict-reconfig-check"] },
    Owned { programs: &[Etcd], instead: "etcd's data stays on its own partition",
        flags: &["data-dir", "wal-dir"] },
    Owned { programs: &[Etcd], instead: "use machine.nodeAddress or machine.kubelet.nodeIP",
        flags: &["listen-client-urls", "advertise-client-urls", "listen-peer-urls",
            "initial-advertise-peer-urls"] },
    Owned { programs: &[Etcd], instead: CERTIFICATES,
        flags: &["cert-file", "key-file", "trusted-ca-file", "client-cert-auth", "auto-tls", "peer-cert-file",
            "peer-key-file", "peer-trusted-ca-file", "peer-client-cert-auth", "peer-auto-tls"] },
    Owned { programs: &[Kubelet], instead: "use machine.kubelet.extraConfig",
        flags: &["config", "config-dir", "dynamic-config-dir"] },
    Owned { programs: &[Kubelet], instead: CERTIFICATES,
        flags: &["kubeconfig", "bootstrap-kubeconfig", "cert-dir", "client-ca-file", "tls-cert-file",
            "tls-private-key-file"] },
    Owned { programs: &[Kubelet], instead: "use machine.hostname",
        flags: &["hostname-override"] },
    Owned { programs: &[Kubelet], instead: "use machine.kubelet.nodeIP",
        flags: &["node-ip"] },
    Owned { programs: &[Kubelet], instead: "use machine.kubelet.nodeLabels",
        flags: &["node-labels"] },
    Owned { programs: &[Kubelet], instead: "use machine.kubelet.taints",
        flags: &["register-with-taints"] },
    Owned { programs: &[Kubelet], instead: "use machine.containerd.sandboxImage",
        flags: &["pod-infra-container-image"] },
    Owned { programs: &[Kubelet], instead: "containerd is the only supported container runtime",
        flags: &["container-runtime", "container-runtime-endpoint", "image-service-endpoint", "network-plugin",
            "cgroup-driver"] },
    Owned { programs: &[Kubelet], instead: "the agent relies on its own value to supervise kubelet",
        flags: &["root-dir", "pod-manifest-path", "manifest-url", "healthz-port", "healthz-bind-address",
            "rotate-certificates", "register-node"] },
    Owned { programs: &[Kubelet], instead: "use cluster.networking.dnsDomain",
        flags: &["cluster-domain"] },
];

/// The `KubeletConfiguration` fields that the agent manages, each with a hint for the user.
pub(super) const OWNED_FIELDS: &[(&[&str], &str)] = &[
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
    (&["authentication", "x509", "clientCAFile"], CERTIFICATES),
    (&["tlsCertFile"], CERTIFICATES),
    (&["tlsPrivateKeyFile"], CERTIFICATES),
    (&["rotateCertificates"], CERTIFICATES),
    (&["cgroupDriver"], "containerd is configured for the systemd cgroup driver"),
    (
        &["containerRuntimeEndpoint"],
        "containerd is the only supported container runtime",
    ),
    (&["imageServiceEndpoint"], "containerd is the only supported container runtime"),
    (&["healthzPort"], "the agent checks kubelet's health at a fixed address and port"),
    (
        &["healthzBindAddress"],
        "the agent checks kubelet's health at a fixed address and port",
    ),
    (&["clusterDomain"], "use cluster.networking.dnsDomain"),
    (&["registerWithTaints"], "use machine.kubelet.taints"),
    (&["registerNode"], "the agent waits for kubelet to register the node"),
];

/// `KubeletConfiguration` fields, by the minor version that added them. An older kubelet silently
/// ignores them. No field has ever been removed.
pub(super) const FIELDS_SINCE: &[(u16, &[&str])] = &[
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

/// Like `KUBELET_FIELDS_SINCE`, for fields that earlier agent releases did not check. Stored
/// configs are exempt.
pub(super) const LATER_FIELDS: &[(u16, &[&str])] = &[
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
