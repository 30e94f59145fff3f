//! The intended differences between our rendered output and kubeadm's, each with its reason.

pub(crate) mod addons;
mod since_1_35;
mod v1_20;

pub(crate) use since_1_35::SINCE_1_35;
pub(crate) use v1_20::V1_20;

/// Fields that differ for one reason.
pub(crate) struct Difference {
    pub(crate) reason: &'static str,
    /// The files and objects that differ. Every field must differ in all of them.
    pub(crate) files: &'static [&'static str],
    /// The path, kubeadm's value and our value. `""` means unset and `*` means any value. `{}` is
    /// replaced by the first word of the file name, and `{version}` by the Kubernetes version.
    pub(crate) fields: &'static [(&'static str, &'static str, &'static str)],
}

/// One field in one file.
#[derive(Debug)]
pub(crate) struct Row {
    file: &'static str,
    path: String,
    values: [String; 2],
}

impl Difference {
    pub(crate) fn rows(&self, version: &str) -> Vec<Row> {
        assert!(
            self.reason.len() > 20,
            "the reason is too short to explain the difference: {}",
            self.reason
        );
        let mut rows = Vec::new();
        for file in self.files {
            let component = file.split(' ').next().unwrap();
            let fill = |text: &str| text.replace("{}", component).replace("{version}", version);
            rows.extend(self.fields.iter().map(|(path, kubeadm, ours)| Row {
                file,
                path: fill(path),
                values: [fill(kubeadm), fill(ours)],
            }));
        }
        rows
    }
}

impl Row {
    /// Whether this row matches the file, the field path and both values (kubeadm's and ours).
    pub(crate) fn explains(&self, file: &str, path: &str, values: [Option<&str>; 2]) -> bool {
        let matches = |(row, value): (&String, Option<&str>)| match row.as_str() {
            "*" => value.is_some(),
            "" => value.is_none(),
            row => value == Some(row),
        };
        file == self.file && path == self.path && self.values.iter().zip(values).all(matches)
    }
}

const KUBERNETES: &[&str] = &[
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];
const PODS: &[&str] = &[
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];
const EVERY_POD: &[&str] = &[
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "etcd from a registry",
    "kube-apiserver from a registry",
    "kube-controller-manager from a registry",
    "kube-scheduler from a registry",
];
const EVERY_ETCD: &[&str] = &["etcd", "etcd from a registry"];

const FLEXVOLUMES: &str = "/usr is read-only, so flexvolume drivers cannot be installed there";
const TAINTS: &str = "kubeadm sets the taint in a full init but not in this phase alone; no pod \
                      may ever be scheduled on a new control plane before it is tainted";
const REPLACEABLE: &str = "this annotation lets kubeadm replace the configuration at its next \
                           upgrade, but the agent manages the configuration";
const CIS: &str = "the CIS benchmark requires it, and it has no drawback";
const IMAGE: &str = "the pod runs the OS image's own verified binary from the host's /usr";

/// The cipher suites in the kubelet ConfigMap, whose name depends on the version.
const KUBELET_CIPHER_SUITES: &[(&str, &str, &str)] = &[
    ("data.kubelet.tlsCipherSuites[0]", "", "*"),
    ("data.kubelet.tlsCipherSuites[1]", "", "*"),
    ("data.kubelet.tlsCipherSuites[2]", "", "*"),
    ("data.kubelet.tlsCipherSuites[3]", "", "*"),
    ("data.kubelet.tlsCipherSuites[4]", "", "*"),
    ("data.kubelet.tlsCipherSuites[5]", "", "*"),
];

/// Differences in every Kubernetes version.
pub(crate) const ALL_VERSIONS: &[Difference] = &[
    Difference {
        reason: CIS,
        files: &[
            "kube-apiserver",
            "kube-controller-manager",
            "kube-scheduler",
            "kube-apiserver from a registry",
            "kube-controller-manager from a registry",
            "kube-scheduler from a registry",
        ],
        fields: &[("spec.containers[{}].command[profiling]", "", "false")],
    },
    Difference {
        reason: CIS,
        files: &["kube-apiserver", "kube-apiserver from a registry"],
        fields: &[("spec.containers[{}].command[tls-cipher-suites]", "", "*")],
    },
    Difference {
        reason: CIS,
        files: &["kubelet"],
        fields: &[
            ("tlsCipherSuites[0]", "", "*"),
            ("tlsCipherSuites[1]", "", "*"),
            ("tlsCipherSuites[2]", "", "*"),
            ("tlsCipherSuites[3]", "", "*"),
            ("tlsCipherSuites[4]", "", "*"),
            ("tlsCipherSuites[5]", "", "*"),
        ],
    },
    Difference {
        reason: "an upgraded kubelet must not treat an unchanged manifest as a new pod",
        files: EVERY_POD,
        fields: &[("metadata.uid", "", "*")],
    },
    Difference {
        reason: IMAGE,
        files: KUBERNETES,
        fields: &[
            (
                "spec.containers[{}].command[]",
                "{}",
                "/usr/lib/kubernetes/bin/{}",
            ),
            (
                "spec.containers[{}].image",
                "REGISTRY/{}:v{version}",
                "localhost/machined/embedded:1",
            ),
        ],
    },
    Difference {
        reason: IMAGE,
        files: &["etcd"],
        fields: &[
            ("spec.containers[etcd].command[]", "etcd", "/usr/bin/etcd"),
            (
                "spec.containers[etcd].image",
                "*",
                "localhost/machined/embedded:1",
            ),
        ],
    },
    Difference {
        reason: "the image ships with the OS and is not in any registry",
        files: PODS,
        fields: &[(
            "spec.containers[{}].imagePullPolicy",
            "IfNotPresent",
            "Never",
        )],
    },
    Difference {
        reason: "mounts the OS image's binaries and libraries, which are verified and read-only",
        files: PODS,
        fields: &[
            (
                "spec.containers[{}].volumeMounts[usr].mountPath",
                "",
                "/usr",
            ),
            ("spec.containers[{}].volumeMounts[usr].name", "", "usr"),
            ("spec.containers[{}].volumeMounts[usr].readOnly", "", "true"),
            ("spec.volumes[usr].hostPath.path", "", "/usr"),
            ("spec.volumes[usr].hostPath.type", "", "Directory"),
            ("spec.volumes[usr].name", "", "usr"),
        ],
    },
    Difference {
        reason: "members of two clusters with the same names and addresses must not mix",
        files: EVERY_ETCD,
        fields: &[(
            "spec.containers[etcd].command[initial-cluster-token]",
            "",
            "3f0c1d2e4b5a69788796a5b4c3d2e1f0",
        )],
    },
    Difference {
        reason: "the config determines the node's address, which the kubelet would otherwise guess",
        files: &["kubelet flags"],
        fields: &[("[node-ip]", "", "192.0.2.10")],
    },
    Difference {
        reason: "the controller manager signs with exactly one certificate, and ca.crt has two during a CA rotation",
        files: &[
            "kube-controller-manager",
            "kube-controller-manager from a registry",
        ],
        fields: &[(
            "spec.containers[kube-controller-manager].command[cluster-signing-cert-file]",
            "/etc/kubernetes/pki/ca.crt",
            "/etc/kubernetes/pki/ca-signing.crt",
        )],
    },
    Difference {
        reason: FLEXVOLUMES,
        files: &["kubelet"],
        fields: &[("volumePluginDir", "", "/var/lib/kubelet/volumeplugins")],
    },
    Difference {
        reason: "kubeadm does the same if systemd-resolved runs, but it did not run where the fixtures were recorded",
        files: &["kubelet"],
        fields: &[("resolvConf", "", "/run/systemd/resolve/resolv.conf")],
    },
];

/// Differences in the versions whose controller manager supports flexvolumes.
pub(crate) const UNTIL_1_35: &[Difference] = &[Difference {
    reason: FLEXVOLUMES,
    files: &[
        "kube-controller-manager",
        "kube-controller-manager from a registry",
    ],
    fields: &[
        (
            "spec.containers[kube-controller-manager].command[flex-volume-plugin-dir]",
            "",
            "/var/lib/kubelet/volumeplugins",
        ),
        (
            "spec.containers[kube-controller-manager].volumeMounts[flexvolume-dir].mountPath",
            "/usr/libexec/kubernetes/kubelet-plugins/volume/exec",
            "/var/lib/kubelet/volumeplugins",
        ),
        (
            "spec.volumes[flexvolume-dir].hostPath.path",
            "/usr/libexec/kubernetes/kubelet-plugins/volume/exec",
            "/var/lib/kubelet/volumeplugins",
        ),
    ],
}];
