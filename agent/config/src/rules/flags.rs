//! Flag tables that were added after the first releases. Stored configs are not checked against
//! them.

use super::args::Program::{ApiServer, ControllerManager, Etcd, Kubelet, Scheduler};
use super::gates::{CERTIFICATES, Gate, KUBERNETES, NEVER, Owned};

const REMOVE: &str = "remove the flag";

/// More version limits for flags: first the removed flags, then the added flags, each sorted by
/// version.
#[rustfmt::skip]
pub(super) const LATER_GATES: &[Gate] = &[
    Gate { programs: &[Kubelet], since: 0, gone: 21, instead: REMOVE,
        flags: &["enable-cadvisor-json-endpoints"] },
    Gate { programs: &[ApiServer], since: 0, gone: 22, instead: REMOVE,
        flags: &["kubelet-https"] },
    Gate { programs: &[Scheduler], since: 0, gone: 22, instead: "use a KubeSchedulerConfiguration and --config",
        flags: &["scheduler-name"] },
    Gate { programs: KUBERNETES, since: 0, gone: 24, instead: REMOVE,
        flags: &["experimental-logging-sanitization"] },
    Gate { programs: &[ApiServer], since: 0, gone: 24, instead: REMOVE,
        flags: &["enable-swagger-ui", "deserialization-cache-size"] },
    Gate { programs: &[ControllerManager], since: 0, gone: 24, instead: REMOVE,
        flags: &["deployment-controller-sync-period"] },
    Gate { programs: &[Kubelet], since: 0, gone: 24, instead: "dockershim no longer exists; remove the flag",
        flags: &["docker", "docker-only", "docker-root", "docker-env-metadata-whitelist", "docker-tls", "docker-tls-ca",
            "docker-tls-cert", "docker-tls-key"] },
    Gate { programs: &[ApiServer], since: 0, gone: 25, instead: "use the flag api-audiences",
        flags: &["service-account-api-audiences"] },
    Gate { programs: &[ControllerManager], since: 0, gone: 25, instead: REMOVE,
        flags: &["register-retry-count"] },
    Gate { programs: &[ApiServer], since: 0, gone: 26, instead: REMOVE,
        flags: &["identity-lease-duration-seconds", "identity-lease-renew-interval-seconds"] },
    Gate { programs: &[ApiServer], since: 0, gone: 27, instead: REMOVE,
        flags: &["master-service-namespace"] },
    Gate { programs: &[ControllerManager], since: 0, gone: 31, instead: REMOVE,
        flags: &["volume-host-cidr-denylist", "volume-host-allow-local-loopback"] },
    Gate { programs: &[Kubelet], since: 0, gone: 31, instead: REMOVE,
        flags: &["iptables-masquerade-bit", "iptables-drop-bit"] },
    // etcd 3.5 comes with Kubernetes 1.22 and etcd 3.6 with 1.34. The etcd in the OS image is newer
    // than both.
    Gate { programs: &[Etcd], since: 0, gone: 22, instead: "use the flags log-level and logger",
        flags: &["debug", "log-output", "log-package-levels"] },
    Gate { programs: &[Etcd], since: 0, gone: 34, instead: "etcd's v2 API no longer exists; remove the flag",
        flags: &["enable-v2", "experimental-enable-v2v3", "proxy-failure-wait", "proxy-refresh-interval",
            "proxy-dial-timeout", "proxy-write-timeout", "proxy-read-timeout"] },

    Gate { programs: &[ApiServer], since: 21, gone: NEVER, instead: REMOVE,
        flags: &["allow-metric-labels", "disabled-metrics", "permit-address-sharing",
            "strict-transport-security-directives", "lease-reuse-duration-seconds"] },
    Gate { programs: &[Kubelet], since: 21, gone: NEVER, instead: REMOVE,
        flags: &["memory-manager-policy", "reserved-memory"] },
    Gate { programs: &[ApiServer], since: 22, gone: NEVER, instead: REMOVE,
        flags: &["tracing-config-file", "shutdown-send-retry-after"] },
    Gate { programs: &[Kubelet], since: 22, gone: NEVER, instead: REMOVE,
        flags: &["seccomp-default"] },
    Gate { programs: &[ApiServer], since: 25, gone: NEVER, instead: REMOVE,
        flags: &["aggregator-reject-forwarding-redirect"] },
    Gate { programs: &[Kubelet], since: 25, gone: NEVER, instead: REMOVE,
        flags: &["local-storage-capacity-isolation"] },
    Gate { programs: &[ApiServer], since: 26, gone: NEVER, instead: REMOVE,
        flags: &["encryption-provider-config-automatic-reload"] },
    Gate { programs: &[ControllerManager], since: 26, gone: NEVER, instead: REMOVE,
        flags: &["concurrent-horizontal-pod-autoscaler-syncs"] },
    Gate { programs: &[Kubelet], since: 26, gone: NEVER, instead: REMOVE,
        flags: &["topology-manager-policy-options"] },
    Gate { programs: &[ApiServer], since: 27, gone: NEVER, instead: REMOVE,
        flags: &["debug-socket-path", "shutdown-watch-termination-grace-period"] },
    Gate { programs: &[ApiServer], since: 28, gone: NEVER, instead: REMOVE,
        flags: &["peer-ca-file", "peer-advertise-ip", "peer-advertise-port"] },
    Gate { programs: &[ControllerManager], since: 28, gone: NEVER, instead: REMOVE,
        flags: &["concurrent-job-syncs", "concurrent-cron-job-syncs", "legacy-service-account-token-clean-up-period"] },
    Gate { programs: &[ApiServer], since: 29, gone: NEVER, instead: REMOVE,
        flags: &["allow-metric-labels-manifest"] },
    Gate { programs: &[ControllerManager], since: 30, gone: NEVER, instead: REMOVE,
        flags: &["disable-force-detach-on-timeout"] },
    Gate { programs: &[ApiServer], since: 31, gone: NEVER, instead: REMOVE,
        flags: &["disable-http2-serving", "storage-initialization-timeout"] },
    Gate { programs: &[Kubelet], since: 31, gone: NEVER, instead: REMOVE,
        flags: &["fail-cgroupv1"] },
    Gate { programs: &[ApiServer], since: 32, gone: NEVER, instead: REMOVE,
        flags: &["requestheader-uid-headers"] },
    Gate { programs: &[ControllerManager], since: 32, gone: NEVER, instead: REMOVE,
        flags: &["concurrent-daemonset-syncs"] },
    Gate { programs: &[ApiServer], since: 34, gone: NEVER, instead: REMOVE,
        flags: &["coordinated-leadership-lease-duration", "coordinated-leadership-renew-deadline",
            "coordinated-leadership-retry-period"] },
    Gate { programs: &[ApiServer], since: 36, gone: NEVER, instead: REMOVE,
        flags: &["tls-curve-preferences"] },
];

/// Flags that the component does not accept together with flags that the agent sets.
#[rustfmt::skip]
pub(super) const LATER_OWNED: &[Owned] = &[
    Owned { programs: &[ControllerManager], instead: CERTIFICATES,
        flags: &["cluster-signing-kubelet-serving-cert-file", "cluster-signing-kubelet-serving-key-file",
            "cluster-signing-kubelet-client-cert-file", "cluster-signing-kubelet-client-key-file",
            "cluster-signing-kube-apiserver-client-cert-file", "cluster-signing-kube-apiserver-client-key-file",
            "cluster-signing-legacy-unknown-cert-file", "cluster-signing-legacy-unknown-key-file"] },
    Owned { programs: &[ApiServer], instead: CERTIFICATES,
        flags: &["service-account-signing-endpoint"] },
];
