//! Intended differences from kubeadm in CoreDNS and kube-proxy.

use super::{Difference, REPLACEABLE};

pub(crate) const ALL_VERSIONS: &[Difference] = &[
    Difference {
        reason: REPLACEABLE,
        files: &["ConfigMap/kube-system/kube-proxy"],
        fields: &[(
            "metadata.annotations.kubeadm.kubernetes.io/component-config.hash",
            "*",
            "",
        )],
    },
    Difference {
        reason: "kube-proxy reads its configuration only at startup, so a changed configuration must replace the pods",
        files: &["DaemonSet/kube-system/kube-proxy"],
        fields: &[(
            "spec.template.metadata.annotations.machined/configuration",
            "",
            "*",
        )],
    },
    Difference {
        reason: "kubeadm detects an edited Corefile by comparing it during an upgrade; here an \
                 annotation marks the objects that users may edit",
        files: &[
            "ConfigMap/kube-system/coredns",
            "Service/kube-system/kube-dns",
        ],
        fields: &[("metadata.annotations.machined/if-changed", "", "keep")],
    },
    Difference {
        reason: "server-side apply records ownership of an object only if at least one field is applied",
        files: &[
            "ServiceAccount/kube-system/coredns",
            "ServiceAccount/kube-system/kube-proxy",
        ],
        fields: &[("metadata.labels.k8s-app", "", "*")],
    },
];

pub(crate) const UNTIL_1_36: &[Difference] = &[Difference {
    reason: "sets the default explicitly, as kubeadm does since 1.37",
    files: &["ConfigMap/kube-system/kube-proxy"],
    fields: &[("data.config.conf.mode", "", "iptables")],
}];

pub(crate) const V1_20: &[Difference] = &[
    Difference {
        reason: "all runtimes treat both spellings alike, and Pod Security accepts only this one",
        files: &["Deployment/kube-system/coredns"],
        fields: &[(
            "spec.template.spec.containers[coredns].securityContext.capabilities.drop[0]",
            "all",
            "ALL",
        )],
    },
    Difference {
        reason: "nothing selects by this label, and the value matches later versions of kubeadm",
        files: &["Service/kube-system/kube-dns"],
        fields: &[("metadata.labels.kubernetes.io/name", "KubeDNS", "CoreDNS")],
    },
];

pub(crate) const SINCE_1_35: &[Difference] = &[
    Difference {
        reason: "equivalent, because the second toleration matches every taint",
        files: &["DaemonSet/kube-system/kube-proxy"],
        fields: &[
            (
                "spec.template.spec.tolerations[0].key",
                "",
                "CriticalAddonsOnly",
            ),
            ("spec.template.spec.tolerations[1].operator", "", "Exists"),
        ],
    },
    Difference {
        reason: "the probes refer to the same ports by number, as they do in every version",
        files: &["Deployment/kube-system/coredns"],
        fields: &[
            (
                "spec.template.spec.containers[coredns].livenessProbe.httpGet.port",
                "liveness-probe",
                "8080",
            ),
            (
                "spec.template.spec.containers[coredns].readinessProbe.httpGet.port",
                "readiness-probe",
                "8181",
            ),
            (
                "spec.template.spec.containers[coredns].ports[liveness-probe].containerPort",
                "8080",
                "",
            ),
            (
                "spec.template.spec.containers[coredns].ports[liveness-probe].name",
                "liveness-probe",
                "",
            ),
            (
                "spec.template.spec.containers[coredns].ports[liveness-probe].protocol",
                "TCP",
                "",
            ),
            (
                "spec.template.spec.containers[coredns].ports[readiness-probe].containerPort",
                "8181",
                "",
            ),
            (
                "spec.template.spec.containers[coredns].ports[readiness-probe].name",
                "readiness-probe",
                "",
            ),
            (
                "spec.template.spec.containers[coredns].ports[readiness-probe].protocol",
                "TCP",
                "",
            ),
        ],
    },
];
