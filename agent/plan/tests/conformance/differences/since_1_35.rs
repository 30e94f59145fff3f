//! From kubeadm 1.35 and later.

use super::{CIS, Difference, EVERY_ETCD, FLEXVOLUMES, KUBELETS_SUITES, REPLACEABLE, TAINTS};

const GRACE: &str =
    "pods end in order when a machine goes down, the control plane and the network last";
const CGROUPS: &str =
    "the kubelet's default from 1.35, said plainly: older kubelets of the cluster do the same";

const LEARNERS: &str =
    "a member without a vote is not ready, and kubelet would end a learner that waits for its own";

pub(crate) const SINCE_1_35: &[Difference] = &[
    Difference {
        reason: CIS,
        files: &["ConfigMap/kube-system/kubelet-config"],
        fields: KUBELETS_SUITES,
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
        reason: "a control plane that joins by kubeadm makes keys like ours",
        files: &["ConfigMap/kube-system/kubeadm-config"],
        fields: &[(
            "data.ClusterConfiguration.encryptionAlgorithm",
            "RSA-2048",
            "ECDSA-P256",
        )],
    },
    Difference {
        reason: "kubeadm's defaults, which it takes where nothing is said",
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
        reason: "control planes have their authorities from their documents; keys of authorities are not put \
            into the cluster",
        files: &["Secret/kube-system/kubeadm-certs"],
        fields: &[("(object)", "present", "")],
    },
    Difference {
        reason: "the built-in network makes routes to the pods of all nodes, of which a kubelet may read its own \
            alone from 1.32",
        files: &[
            "ClusterRole//machined:read-nodes",
            "ClusterRoleBinding//machined:read-nodes",
        ],
        fields: &[("(object)", "", "present")],
    },
];
