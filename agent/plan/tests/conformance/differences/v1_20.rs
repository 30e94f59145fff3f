//! Intended differences that apply only to kubeadm 1.20.

use super::{CIS, Difference, EVERY_ETCD, FLEXVOLUMES, KUBELET_CIPHER_SUITES, REPLACEABLE, TAINTS};

const ETCD_RUNS: &str = "flags and probes match the newer etcd in the OS image; they detect corruption and keep watch caches fresh";

pub(crate) const V1_20: &[Difference] = &[
    Difference {
        reason: CIS,
        files: &["ConfigMap/kube-system/kubelet-config-1.20"],
        fields: KUBELET_CIPHER_SUITES,
    },
    Difference {
        reason: "the kubelet rejects the pod permanently if the API does not yet know the storage of a \
         newly registered node (Kubernetes issue 99305); later patch releases of kubeadm 1.20 and \
         1.21 also omit the request",
        files: EVERY_ETCD,
        fields: &[(
            "spec.containers[etcd].resources.requests.ephemeral-storage",
            "100Mi",
            "",
        )],
    },
    Difference {
        reason: ETCD_RUNS,
        files: &["etcd"],
        fields: &[
            (
                "spec.containers[etcd].command[feature-gates]",
                "",
                "InitialCorruptCheck=true",
            ),
            (
                "spec.containers[etcd].command[watch-progress-notify-interval]",
                "",
                "5s",
            ),
            (
                "spec.containers[etcd].livenessProbe.httpGet.path",
                "/health",
                "/livez",
            ),
            (
                "spec.containers[etcd].startupProbe.httpGet.path",
                "/health",
                "/livez",
            ),
            (
                "spec.containers[etcd].readinessProbe.failureThreshold",
                "",
                "3",
            ),
            (
                "spec.containers[etcd].readinessProbe.httpGet.host",
                "",
                "127.0.0.1",
            ),
            (
                "spec.containers[etcd].readinessProbe.httpGet.path",
                "",
                "/readyz",
            ),
            (
                "spec.containers[etcd].readinessProbe.httpGet.port",
                "",
                "2381",
            ),
            (
                "spec.containers[etcd].readinessProbe.httpGet.scheme",
                "",
                "HTTP",
            ),
            (
                "spec.containers[etcd].readinessProbe.periodSeconds",
                "",
                "1",
            ),
            (
                "spec.containers[etcd].readinessProbe.timeoutSeconds",
                "",
                "15",
            ),
        ],
    },
    Difference {
        reason: FLEXVOLUMES,
        files: &["ConfigMap/kube-system/kubelet-config-1.20"],
        fields: &[(
            "data.kubelet.volumePluginDir",
            "",
            "/var/lib/kubelet/volumeplugins",
        )],
    },
    Difference {
        reason: "systemd owns the cgroup tree, and containerd is configured to match; kubeadm 1.20 detects the driver only for Docker",
        files: &["kubelet"],
        fields: &[("cgroupDriver", "", "systemd")],
    },
    Difference {
        reason: "kubeadm does the same since 1.22, because all nodes of a cluster should use the same driver",
        files: &["ConfigMap/kube-system/kubelet-config-1.20"],
        fields: &[("data.kubelet.cgroupDriver", "", "systemd")],
    },
    Difference {
        reason: "image garbage collection must not delete the sandbox image, which is not in any \
                 registry; until 1.21 kubeadm sets this flag only for Docker",
        files: &["kubelet flags"],
        fields: &[(
            "[pod-infra-container-image]",
            "",
            "localhost/machined/embedded:1",
        )],
    },
    Difference {
        reason: TAINTS,
        files: &["kubelet flags"],
        fields: &[(
            "[register-with-taints]",
            "",
            "node-role.kubernetes.io/master:NoSchedule",
        )],
    },
    Difference {
        reason: REPLACEABLE,
        files: &["ConfigMap/kube-system/kubelet-config-1.20"],
        fields: &[(
            "metadata.annotations.kubeadm.kubernetes.io/component-config.hash",
            "*",
            "",
        )],
    },
    Difference {
        reason: "removed in 1.22; every control plane would have to write the same field, and \
                 kubeadm 1.20 finds the endpoints in the pods' annotations",
        files: &["ConfigMap/kube-system/kubeadm-config"],
        fields: &[("data.ClusterStatus", "*", "")],
    },
    Difference {
        reason: "kubeadm creates it since 1.37; an API server client certificate without a group \
                 needs the binding, which must exist before such a certificate is used",
        files: &["ClusterRoleBinding//kubeadm:apiserver-kubelet-client"],
        fields: &[("(object)", "", "present")],
    },
    Difference {
        reason: "kubeadm creates these objects when it uploads certificates and marks its node, \
                 and it did neither when the fixtures were recorded",
        files: &[
            "Node//cp1",
            "Role/kube-system/kubeadm:kubeadm-certs",
            "RoleBinding/kube-system/kubeadm:kubeadm-certs",
        ],
        fields: &[("(object)", "", "present")],
    },
];
