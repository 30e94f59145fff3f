//! From kubeadm 1.20 alone.

use super::{CIS, Difference, EVERY_ETCD, FLEXVOLUMES, KUBELETS_SUITES, REPLACEABLE, TAINTS};

const ETCD_RUNS: &str = "flags and probes follow the etcd that runs, the OS image's own, which knows them; \
    they find corruption and keep watch caches fresh";

pub(crate) const V1_20: &[Difference] = &[
    Difference {
        reason: CIS,
        files: &["ConfigMap/kube-system/kubelet-config-1.20"],
        fields: KUBELETS_SUITES,
    },
    Difference {
        reason: "kubelets refuse the pod for good while the API does not know the storage of a node that has \
            just registered (kubernetes issue 99305); kubeadm's later patch releases of 1.20 and 1.21 leave \
            it out as well",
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
        reason: "systemd owns the cgroup tree here, and containerd is told the same; kubeadm 1.20 asks Docker \
            only",
        files: &["kubelet"],
        fields: &[("cgroupDriver", "", "systemd")],
    },
    Difference {
        reason: "as kubeadm itself does from 1.22: nodes of one cluster should agree",
        files: &["ConfigMap/kube-system/kubelet-config-1.20"],
        fields: &[("data.kubelet.cgroupDriver", "", "systemd")],
    },
    Difference {
        reason: "image garbage collection must not take the sandbox image, which is in no registry; kubeadm \
            says it for Docker only until 1.21",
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
        reason: "gone with 1.22; every control-plane node would have to write the one field, and kubeadm 1.20 \
            finds the endpoints in the pods' annotations",
        files: &["ConfigMap/kube-system/kubeadm-config"],
        fields: &[("data.ClusterStatus", "*", "")],
    },
    Difference {
        reason: "kubeadm has it from 1.37; an API server's client certificate without a group needs it, and it \
            must be there before such a certificate is used",
        files: &["ClusterRoleBinding//kubeadm:apiserver-kubelet-client"],
        fields: &[("(object)", "", "present")],
    },
    Difference {
        reason: "kubeadm makes them when certificates are uploaded and when it marks its node, of which it did \
            neither here",
        files: &[
            "Node//cp1",
            "Role/kube-system/kubeadm:kubeadm-certs",
            "RoleBinding/kube-system/kubeadm:kubeadm-certs",
        ],
        fields: &[("(object)", "", "present")],
    },
];
