//! Intended differences from kubeadm 1.35 and later.

use super::{CIS, Difference, EVERY_ETCD, FLEXVOLUMES, KUBELET_CIPHER_SUITES, REPLACEABLE, TAINTS};

const GRACE: &str =
    "pods stop gracefully when a machine shuts down, with control plane and network pods last";
const CGROUPS: &str = "sets the kubelet's default since 1.35 explicitly, so that older kubelets in the cluster behave the same";

const LEARNERS: &str =
    "an etcd learner is not ready, so the kubelet would kill it while it waits for promotion";

pub(crate) const SINCE_1_35: &[Difference] = &[
    Difference {
        reason: CIS,
        files: &["ConfigMap/kube-system/kubelet-config"],
        fields: KUBELET_CIPHER_SUITES,
    },
    Difference {
        reason: LEARNERS,
        files: EVERY_ETCD,
        fields: &[(
            "spec.containers[etcd].startupProbe.httpGet.path",
            "/readyz",
            "/livez",
        )],
    },
    Difference {
        reason: TAINTS,
        files: &["kubelet flags"],
        fields: &[(
            "[register-with-taints]",
            "",
            "node-role.kubernetes.io/control-plane:NoSchedule",
        )],
    },
    Difference {
        reason: GRACE,
        files: &["kubelet"],
        fields: &[
            ("shutdownGracePeriod", "", "30s"),
            ("shutdownGracePeriodCriticalPods", "", "10s"),
        ],
    },
    Difference {
        reason: GRACE,
        files: &["ConfigMap/kube-system/kubelet-config"],
        fields: &[
            ("data.kubelet.shutdownGracePeriod", "", "30s"),
            ("data.kubelet.shutdownGracePeriodCriticalPods", "", "10s"),
        ],
    },
    Difference {
        reason: "unused images are deleted before they fill the state partition, which also holds logs and pod volumes",
        files: &["kubelet"],
        fields: &[("imageMaximumGCAge", "", "336h")],
    },
    Difference {
        reason: CGROUPS,
        files: &["kubelet"],
        fields: &[("failCgroupV1", "", "true")],
    },
    Difference {
        reason: CGROUPS,
        files: &["ConfigMap/kube-system/kubelet-config"],
        fields: &[("data.kubelet.failCgroupV1", "", "true")],
    },
    Difference {
        reason: FLEXVOLUMES,
        files: &["ConfigMap/kube-system/kubelet-config"],
        fields: &[(
            "data.kubelet.volumePluginDir",
            "",
            "/var/lib/kubelet/volumeplugins",
        )],
    },
    Difference {
        reason: REPLACEABLE,
        files: &["ConfigMap/kube-system/kubelet-config"],
        fields: &[(
            "metadata.annotations.kubeadm.kubernetes.io/component-config.hash",
            "*",
            "",
        )],
    },
    Difference {
        reason: "a control plane that joins with kubeadm must generate the same type of keys as ours",
        files: &["ConfigMap/kube-system/kubeadm-config"],
        fields: &[(
            "data.ClusterConfiguration.encryptionAlgorithm",
            "RSA-2048",
            "ECDSA-P256",
        )],
    },
    Difference {
        reason: "these are kubeadm's defaults, which it uses if the fields are unset",
        files: &["ConfigMap/kube-system/kubeadm-config"],
        fields: &[
            (
                "data.ClusterConfiguration.caCertificateValidityPeriod",
                "87600h0m0s",
                "",
            ),
            (
                "data.ClusterConfiguration.certificateValidityPeriod",
                "8760h0m0s",
                "",
            ),
        ],
    },
    Difference {
        reason: "control planes get their CAs from their config documents, so CA private keys are not stored in the cluster",
        files: &["Secret/kube-system/kubeadm-certs"],
        fields: &[("(object)", "present", "")],
    },
    Difference {
        reason: "the built-in network adds routes to the pods of all nodes, but since 1.32 a kubelet may read only its own node",
        files: &[
            "ClusterRole//machined:read-nodes",
            "ClusterRoleBinding//machined:read-nodes",
        ],
        fields: &[("(object)", "", "present")],
    },
];
