//! Flag tables that apply only to new configs. Stored configs are not checked against these tables,
//! because earlier releases accepted the flags.

use super::args::ComponentKind::{ApiServer, ControllerManager, Etcd, Kubelet, Scheduler};
use super::flag_tables::{
    FlagVersionRange, KUBERNETES_COMPONENTS, MANAGED_CERTIFICATES_HINT, ManagedFlags,
    NEVER_REMOVED_MINOR,
};

const REMOVE_HINT: &str = "remove the flag";

/// More version limits for flags: first the removed flags, then the added flags, each sorted by
/// version.
#[rustfmt::skip]
pub(super) const MORE_FLAG_VERSION_RANGES: &[FlagVersionRange] = &[
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 21, hint: REMOVE_HINT,
        flags: &["enable-cadvisor-json-endpoints"] },
    FlagVersionRange { components: &[ApiServer], since: 0, removed: 22, hint: REMOVE_HINT,
        flags: &["kubelet-https"] },
    FlagVersionRange { components: &[Scheduler], since: 0, removed: 22, hint: "use a KubeSchedulerConfiguration and --config",
        flags: &["scheduler-name"] },
    FlagVersionRange { components: KUBERNETES_COMPONENTS, since: 0, removed: 24, hint: REMOVE_HINT,
        flags: &["experimental-logging-sanitization"] },
    FlagVersionRange { components: &[ApiServer], since: 0, removed: 24, hint: REMOVE_HINT,
        flags: &["enable-swagger-ui", "deserialization-cache-size"] },
    FlagVersionRange { components: &[ControllerManager], since: 0, removed: 24, hint: REMOVE_HINT,
        flags: &["deployment-controller-sync-period"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 24, hint: "dockershim no longer exists; remove the flag",
        flags: &["docker", "docker-only", "docker-root", "docker-env-metadata-whitelist", "docker-tls", "docker-tls-ca",
            "docker-tls-cert", "docker-tls-key"] },
    FlagVersionRange { components: &[ApiServer], since: 0, removed: 25, hint: "use the flag api-audiences",
        flags: &["service-account-api-audiences"] },
    FlagVersionRange { components: &[ControllerManager], since: 0, removed: 25, hint: REMOVE_HINT,
        flags: &["register-retry-count"] },
    FlagVersionRange { components: &[ApiServer], since: 0, removed: 26, hint: REMOVE_HINT,
        flags: &["identity-lease-duration-seconds", "identity-lease-renew-interval-seconds"] },
    FlagVersionRange { components: &[ApiServer], since: 0, removed: 27, hint: REMOVE_HINT,
        flags: &["master-service-namespace"] },
    FlagVersionRange { components: &[ControllerManager], since: 0, removed: 31, hint: REMOVE_HINT,
        flags: &["volume-host-cidr-denylist", "volume-host-allow-local-loopback"] },
    FlagVersionRange { components: &[Kubelet], since: 0, removed: 31, hint: REMOVE_HINT,
        flags: &["iptables-masquerade-bit", "iptables-drop-bit"] },
    // etcd 3.5 comes with Kubernetes 1.22 and etcd 3.6 with 1.34. The etcd in the OS image is newer
    // than both.
    FlagVersionRange { components: &[Etcd], since: 0, removed: 22, hint: "use the etcd flags log-level and logger",
        flags: &["debug", "log-output", "log-package-levels"] },
    FlagVersionRange { components: &[Etcd], since: 0, removed: 34, hint: "etcd's v2 API no longer exists; remove the flag",
        flags: &["enable-v2", "experimental-enable-v2v3", "proxy-failure-wait", "proxy-refresh-interval",
            "proxy-dial-timeout", "proxy-write-timeout", "proxy-read-timeout"] },

    FlagVersionRange { components: &[ApiServer], since: 21, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["allow-metric-labels", "disabled-metrics", "permit-address-sharing",
            "strict-transport-security-directives", "lease-reuse-duration-seconds"] },
    FlagVersionRange { components: &[Kubelet], since: 21, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["memory-manager-policy", "reserved-memory"] },
    FlagVersionRange { components: &[ApiServer], since: 22, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["tracing-config-file", "shutdown-send-retry-after"] },
    FlagVersionRange { components: &[Kubelet], since: 22, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["seccomp-default"] },
    FlagVersionRange { components: &[ApiServer], since: 25, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["aggregator-reject-forwarding-redirect"] },
    FlagVersionRange { components: &[Kubelet], since: 25, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["local-storage-capacity-isolation"] },
    FlagVersionRange { components: &[ApiServer], since: 26, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["encryption-provider-config-automatic-reload"] },
    FlagVersionRange { components: &[ControllerManager], since: 26, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["concurrent-horizontal-pod-autoscaler-syncs"] },
    FlagVersionRange { components: &[Kubelet], since: 26, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["topology-manager-policy-options"] },
    FlagVersionRange { components: &[ApiServer], since: 27, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["debug-socket-path", "shutdown-watch-termination-grace-period"] },
    FlagVersionRange { components: &[ApiServer], since: 28, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["peer-ca-file", "peer-advertise-ip", "peer-advertise-port"] },
    FlagVersionRange { components: &[ControllerManager], since: 28, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["concurrent-job-syncs", "concurrent-cron-job-syncs", "legacy-service-account-token-clean-up-period"] },
    FlagVersionRange { components: &[ApiServer], since: 29, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["allow-metric-labels-manifest"] },
    FlagVersionRange { components: &[ControllerManager], since: 30, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["disable-force-detach-on-timeout"] },
    FlagVersionRange { components: &[ApiServer], since: 31, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["disable-http2-serving", "storage-initialization-timeout"] },
    FlagVersionRange { components: &[Kubelet], since: 31, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["fail-cgroupv1"] },
    FlagVersionRange { components: &[ApiServer], since: 32, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["requestheader-uid-headers"] },
    FlagVersionRange { components: &[ControllerManager], since: 32, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["concurrent-daemonset-syncs"] },
    FlagVersionRange { components: &[ApiServer], since: 34, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["coordinated-leadership-lease-duration", "coordinated-leadership-renew-deadline",
            "coordinated-leadership-retry-period"] },
    FlagVersionRange { components: &[ApiServer], since: 36, removed: NEVER_REMOVED_MINOR, hint: REMOVE_HINT,
        flags: &["tls-curve-preferences"] },
];

/// Flags that the component does not accept together with flags that the agent sets.
#[rustfmt::skip]
pub(super) const FLAGS_CONFLICTING_WITH_MANAGED: &[ManagedFlags] = &[
    ManagedFlags { components: &[ControllerManager], hint: MANAGED_CERTIFICATES_HINT,
        flags: &["cluster-signing-kubelet-serving-cert-file", "cluster-signing-kubelet-serving-key-file",
            "cluster-signing-kubelet-client-cert-file", "cluster-signing-kubelet-client-key-file",
            "cluster-signing-kube-apiserver-client-cert-file", "cluster-signing-kube-apiserver-client-key-file",
            "cluster-signing-legacy-unknown-cert-file", "cluster-signing-legacy-unknown-key-file"] },
    ManagedFlags { components: &[ApiServer], hint: MANAGED_CERTIFICATES_HINT,
        flags: &["service-account-signing-endpoint"] },
];
