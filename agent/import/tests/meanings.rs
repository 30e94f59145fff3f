//! Checks how the importer translates kubeadm settings that are outdated or expressed differently
//! than in a machine config.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

mod support;

use machine_import::{ImportOptions, import_kubeadm};
use support::{
    control_plane_input, format_findings, import_ok, input_file, newest_version_options,
};

#[test]
fn legacy_master_taint_becomes_the_default_control_plane_taint() {
    let taint = |effect: &str| {
        format!("taints: [{{key: node-role.kubernetes.io/master, effect: {effect}}}]")
    };
    // kubeadm 1.18 prints this taint by default, so the user did not choose it. CoreDNS tolerates
    // only the newer taint.
    for version in [
        "kubernetesVersion: v1.18.0",
        "kubernetesVersion: stable-1.21",
        "",
    ] {
        let (config, report) = import_ok(
            &control_plane_input(&taint("NoSchedule"), version),
            &newest_version_options(),
        );
        assert!(!config.contains("taints"), "{version}: {config}");
        assert!(!config.contains("allowScheduling"), "{version}: {config}");
        let name = "the default control plane taint, which the machine gets as node-role.kubernetes.io/control-plane";
        assert!(report.contains(name), "{version}: {report}");
    }
    let both = "taints: [{key: node-role.kubernetes.io/master, effect: NoSchedule}, \
                {key: node-role.kubernetes.io/control-plane, effect: NoSchedule}, {key: mine, effect: NoExecute}]";
    let (config, _) = import_ok(
        &control_plane_input(both, "kubernetesVersion: v1.24.0"),
        &newest_version_options(),
    );
    assert!(
        config.contains("mine") && !config.contains("node-role"),
        "{config}"
    );
    // With a newer Kubernetes version or another effect, the taint is deliberate and is kept.
    let later = control_plane_input(&taint("NoSchedule"), "kubernetesVersion: v1.33.1");
    let softer = control_plane_input(&taint("PreferNoSchedule"), "kubernetesVersion: v1.18.0");
    for text in [later, softer] {
        let (config, _) = import_ok(&text, &newest_version_options());
        assert!(
            config.contains("node-role.kubernetes.io/master"),
            "{config}"
        );
        assert!(
            config.contains("allowSchedulingOnControlPlanes: true"),
            "{config}"
        );
    }
}

#[test]
fn spaces_are_removed_from_comma_separated_flag_values() {
    let cluster = "apiServer:\n  extraArgs:\n    authorization-mode: Node, RBAC\n    enable-admission-plugins: >-\n      \
                   NodeRestriction,\n      ResourceQuota\n";
    let (config, report) = import_ok(&control_plane_input("", cluster), &newest_version_options());
    for value in ["\"Node,RBAC\"", "\"NodeRestriction,ResourceQuota\""] {
        assert!(config.contains(value), "{config}");
    }
    assert_eq!(
        report
            .matches("is imported without the spaces around commas")
            .count(),
        2,
        "{report}"
    );
}

#[test]
fn unset_pod_and_service_subnets_are_taken_from_cidr_flags_or_kube_proxy_config() {
    let import_cluster =
        |cluster: &str| import_ok(&control_plane_input("", cluster), &newest_version_options());
    let (config, report) = import_cluster(
        "apiServer: {extraArgs: {service-cluster-ip-range: 10.20.0.0/16}}\n\
         controllerManager: {extraArgs: {cluster-cidr: 10.30.0.0/16, service-cluster-ip-range: 10.20.0.0/16}}",
    );
    assert!(config.contains("podSubnet: \"10.30.0.0/16\""), "{config}");
    assert!(
        config.contains("serviceSubnet: \"10.20.0.0/16\""),
        "{config}"
    );
    assert!(
        !report.contains("range") && !report.contains("cidr"),
        "{report}"
    );
    let (config, report) = import_cluster(
        "networking: {podSubnet: 10.40.0.0/16}\ncontrollerManager: {extraArgs: {cluster-cidr: 10.30.0.0/16}}",
    );
    assert!(config.contains("podSubnet: \"10.40.0.0/16\""), "{config}");
    assert!(
        report.contains("--cluster-cidr is managed by the agent"),
        "{report}"
    );
    let proxy = "---\napiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nclusterCIDR: 10.50.0.0/16";
    let (config, _) = import_cluster(proxy);
    assert!(config.contains("podSubnet: \"10.50.0.0/16\""), "{config}");
    assert!(!config.contains("clusterCIDR"), "{config}");
    // The default pod subnets have the same IP families as the service subnets.
    let (config, _) = import_cluster("networking: {serviceSubnet: \"fd00:20::/112\"}");
    assert!(
        config.contains("podSubnet: \"fd00:10:244::/56\""),
        "{config}"
    );
    let (config, _) = import_cluster("networking: {serviceSubnet: \"10.96.0.0/16,fd00:20::/112\"}");
    assert!(
        config.contains("\"10.244.0.0/16,fd00:10:244::/56\""),
        "{config}"
    );
}

#[test]
fn pod_subnet_option_overrides_the_kubeadm_file() {
    let cluster = "networking: {podSubnet: 10.244.0.0/24}\ncontrollerManager: {extraArgs: {node-cidr-mask-size: \"20\"}}";
    let text = control_plane_input("", cluster);
    let error =
        import_kubeadm(&[input_file("in.yaml", &text)], &newest_version_options()).unwrap_err();
    let report = format_findings(&error.problems);
    assert!(
        report.contains("smaller than the /20 that each node gets")
            && report.contains("pass --pod-subnet"),
        "{report}"
    );
    let options = ImportOptions {
        pod_subnet: Some("10.244.0.0/16".to_owned()),
        ..newest_version_options()
    };
    let (config, report) = import_ok(&text, &options);
    assert!(config.contains("podSubnet: \"10.244.0.0/16\""), "{config}");
    assert!(
        report
            .contains("networking.podSubnet: the value in the file is overridden by --pod-subnet"),
        "{report}"
    );
}

#[test]
fn unknown_kubelet_and_kube_proxy_fields_are_dropped_and_reported() {
    let rest = "---\napiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nmetadata: {name: config}\n\
                maxPod: 50\nrunOnce: false\n---\napiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\n\
                annotations: {a: b}\nwinkernel: {enableDSR: false}\n";
    let (config, report) = import_ok(&control_plane_input("", rest), &newest_version_options());
    for part in ["metadata", "maxPod", "annotations"] {
        assert!(!config.contains(part), "{part}: {config}");
        assert!(
            report.contains(&format!("Configuration.{part}: is not a kube")),
            "{part}: {report}"
        );
    }
    assert!(report.contains("did you mean maxPods?"), "{report}");
}

#[test]
fn field_in_the_wrong_kubeadm_document_is_ignored_and_report_names_the_right_document() {
    let text = control_plane_input(
        "",
        "featureGates: {PublicKeysECDSA: true}\nnodeRegistration: {name: x}",
    )
    .replace("\n---", "\ncontrolPlaneEndpoint: other.example\n---");
    let (config, report) = import_ok(&text, &newest_version_options());
    assert!(config.contains("api.example:6443"), "{config}");
    let place = "InitConfiguration.controlPlaneEndpoint: is a field of ClusterConfiguration, and \
                 kubeadm ignores it at this position (move the field to that document)";
    assert!(report.contains(place), "{report}");
    assert!(
        report.contains("ClusterConfiguration.nodeRegistration: is a field of InitConfiguration"),
        "{report}"
    );
    assert!(
        !report.contains("ECDSA"),
        "machines always use ECDSA keys, so the gate must not be reported: {report}"
    );
}

#[test]
fn feature_gates_flag_with_only_invalid_gates_is_dropped_and_each_gate_is_reported() {
    let cluster =
        "apiServer: {extraArgs: {feature-gates: \"TTLAfterFinished=true,RemoveSelfLink=false\"}}";
    let rest = "---\napiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nauthorization: {mode: RBAC}\n";
    let (config, report) = import_ok(
        &control_plane_input("", &format!("{cluster}\n{rest}")),
        &newest_version_options(),
    );
    assert!(
        !config.contains("feature-gates") && !config.contains("authorization"),
        "{config}"
    );
    for part in [
        "gate TTLAfterFinished",
        "gate RemoveSelfLink",
        "authorization.mode: is not a valid kubelet authorization mode",
    ] {
        assert!(report.contains(part), "{report}");
    }
    assert!(
        !report.contains("the other values in the list are imported"),
        "{report}"
    );
}

#[test]
fn host_bits_are_cleared_from_imported_subnets() {
    let cluster = "networking: {podSubnet: 10.200.0.1/20, serviceSubnet: 10.97.0.0/12}\n\
                   controllerManager: {extraArgs: {cluster-cidr: 10.200.0.1/20}}";
    let (config, report) = import_ok(&control_plane_input("", cluster), &newest_version_options());
    for range in [
        "podSubnet: \"10.200.0.0/20\"",
        "serviceSubnet: \"10.96.0.0/12\"",
    ] {
        assert!(config.contains(range), "{config}");
    }
    assert!(
        report.contains("networking.podSubnet: the subnet is imported as 10.200.0.0/20"),
        "{report}"
    );
    assert!(!report.contains("cluster-cidr"), "{report}");
    // The octet 010 is ambiguous: it could be octal or decimal.
    let text = control_plane_input("", "networking: {podSubnet: 010.1.0.0/16}");
    import_kubeadm(&[input_file("in.yaml", &text)], &newest_version_options()).unwrap_err();
}

#[test]
fn endpoint_inside_the_pod_subnet_is_rejected_with_a_hint_to_pass_pod_subnet() {
    let cluster =
        "networking: {podSubnet: 192.168.0.0/16, serviceSubnet: '10.96.0.0/16,fd00:1::/112'}";
    let text = control_plane_input("", cluster).replace("api.example", "192.168.1.10");
    let by_flag = ImportOptions {
        endpoint: Some("192.168.1.10".to_owned()),
        ..newest_version_options()
    };
    for options in [newest_version_options(), by_flag] {
        let error = import_kubeadm(&[input_file("in.yaml", &text)], &options).unwrap_err();
        let report = format_findings(&error.problems);
        assert!(
            report.contains("or pass --pod-subnet") && !report.contains("pass --endpoint"),
            "{report}"
        );
    }
    let options = ImportOptions {
        pod_subnet: Some("10.244.0.0/16".to_owned()),
        ..newest_version_options()
    };
    // For the IP family that the option omits, pods get the built-in network's default subnet.
    let (config, _) = import_ok(&text, &options);
    assert!(
        config.contains("podSubnet: \"10.244.0.0/16,fd00:10:244::/56\""),
        "{config}"
    );
}

#[test]
fn external_etcd_without_tls_is_rejected_with_a_single_error() {
    let cluster = "etcd: {external: {endpoints: ['http://10.0.0.1:2379', 'http://10.0.0.2:2379']}}";
    let text = control_plane_input("", cluster);
    let error =
        import_kubeadm(&[input_file("in.yaml", &text)], &newest_version_options()).unwrap_err();
    let report = format_findings(&error.problems);
    assert!(
        report.lines().count() == 1 && report.contains("or remove etcd.external"),
        "{report}"
    );
}

#[test]
fn last_value_of_a_duplicate_yaml_key_is_imported() {
    let cluster = "clusterName: first\nnetworking: {podSubnet: 10.1.0.0/16, podSubnet: 10.2.0.0/16}\nclusterName: last";
    let (config, report) = import_ok(&control_plane_input("", cluster), &newest_version_options());
    assert!(
        config.contains("name: last") && config.contains("10.2.0.0/16"),
        "{config}"
    );
    assert!(
        !config.contains("first") && !config.contains("10.1.0.0/16"),
        "{config}"
    );
    let line = "in.yaml:8:1 clusterName: the key is repeated on line 10, and kubeadm uses only that last value";
    assert!(report.contains(line), "{report}");
    assert!(
        report.contains("networking.podSubnet: the key is repeated on line"),
        "{report}"
    );
    // Two documents without a `---` between them are read as a single document of the last kind.
    let text = control_plane_input("", "").replace("\n---\n", "\n");
    let error =
        import_kubeadm(&[input_file("in.yaml", &text)], &newest_version_options()).unwrap_err();
    assert!(format_findings(&error.problems).contains("the machine's hostname is not set"));
}

#[test]
fn kubelet_config_with_the_kubeadm_api_version_is_skipped_and_reported() {
    let kubelet =
        "---\napiVersion: kubeadm.k8s.io/v1beta3\nkind: KubeletConfiguration\nmaxPods: 50";
    let (config, report) = import_ok(&control_plane_input("", kubelet), &newest_version_options());
    assert!(!config.contains("maxPods"), "{config}");
    assert!(
        report.contains("that uses it (change apiVersion to kubelet.config.k8s.io/v1beta1)"),
        "{report}"
    );
}

#[test]
fn unindented_kubeadm_field_is_reported_with_its_correct_parent() {
    let text = control_plane_input("", "networking:\npodSubnet: 10.1.0.0/16")
        .replace("\n---", "\nadvertiseAddress: 10.0.0.10\n---");
    let (config, report) = import_ok(&text, &newest_version_options());
    assert!(
        !config.contains("10.1.0.0") && !config.contains("10.0.0.10"),
        "{config}"
    );
    for place in [
        "ClusterConfiguration.podSubnet: is a field of networking, and kubeadm ignores it at this \
         position (indent the misplaced kubeadm field",
        "InitConfiguration.advertiseAddress: is a field of localAPIEndpoint",
    ] {
        assert!(report.contains(place), "{report}");
    }
}

#[test]
fn read_only_extra_volume_is_dropped_under_etc_or_var_lib_but_kept_under_run() {
    let volume = |path: &str| {
        format!(
            "scheduler: {{extraVolumes: [{{name: own, hostPath: {path}, mountPath: {path}, readOnly: true}}]}}"
        )
    };
    for path in ["/etc/localtime", "/var/lib/scheduler/ca.crt"] {
        let (config, report) = import_ok(
            &control_plane_input("", &volume(path)),
            &newest_version_options(),
        );
        assert!(!config.contains("extraVolumes"), "{config}");
        assert!(
            report.contains(
                "extraVolumes[0]: mounts a file or directory that exists only on the original \
                 machine"
            ),
            "{report}"
        );
    }
    let (config, _) = import_ok(
        &control_plane_input("", &volume("/run/own")),
        &newest_version_options(),
    );
    assert!(config.contains("hostPath: \"/run/own\""), "{config}");
}

#[test]
fn dns_or_etcd_image_repository_is_reported_only_if_it_differs_from_the_clusters() {
    let cluster = "imageRepository: mirror.example/k8s\ndns: {imageRepository: mirror.example/k8s}\n\
                   etcd: {local: {imageRepository: other.example}}";
    let (config, report) = import_ok(&control_plane_input("", cluster), &newest_version_options());
    assert!(config.contains("image: \"mirror.example/k8s\""), "{config}");
    assert!(!report.contains("dns.imageRepository"), "{report}");
    assert!(report.contains("etcd.local.imageRepository"), "{report}");
}

#[test]
fn kube_proxy_mode_none_is_dropped_with_a_hint_to_disable_the_proxy() {
    let proxy = "---\napiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nmode: none";
    let (config, report) = import_ok(&control_plane_input("", proxy), &newest_version_options());
    assert!(!config.contains("proxy"), "{config}");
    assert!(report.contains("cluster.proxy.enabled: false"), "{report}");
}

#[test]
fn each_invalid_admission_plugin_is_reported_with_its_own_reason() {
    let cluster = "apiServer: {extraArgs: {anonymous-auth: 'false', authorization-mode: 'Node,RBAC', \
                   enable-admission-plugins: 'NodeRestriction,PodSecurityPolicy,AlwaysPullImages,Oops'}}";
    let (config, report) = import_ok(&control_plane_input("", cluster), &newest_version_options());
    for kept in [
        "anonymous-auth",
        "authorization-mode",
        "value: NodeRestriction",
    ] {
        assert!(config.contains(kept), "{config}");
    }
    for fault in [
        "enable-admission-plugins: PodSecurityPolicy no longer exists",
        "enable-admission-plugins: the admission plugin AlwaysPullImages prevents",
        "enable-admission-plugins: Oops is not a known admission plugin",
    ] {
        assert!(report.contains(fault), "{report}");
    }
}

#[test]
fn encryption_provider_config_report_suggests_encryption_key_not_the_file_option() {
    let cluster = "apiServer:\n  extraArgs: {encryption-provider-config: /etc/kubernetes/enc/enc.yaml}\n  \
                   extraVolumes: [{name: enc, hostPath: /etc/kubernetes/enc, mountPath: /etc/kubernetes/enc, readOnly: true}]";
    let (_, report) = import_ok(&control_plane_input("", cluster), &newest_version_options());
    assert!(
        report.contains("use encryptionKey in ClusterSecrets"),
        "{report}"
    );
    assert!(!report.contains("--file"), "{report}");
}

#[test]
fn empty_oidc_issuer_url_does_not_conflict_with_anonymous_auth_false() {
    let cluster = "apiServer: {extraArgs: {anonymous-auth: \"false\", oidc-issuer-url: \"\"}}";
    let (_, report) = import_ok(&control_plane_input("", cluster), &newest_version_options());
    assert_eq!(report, "", "{report}");
}

#[test]
fn extra_volume_is_dropped_if_the_only_flag_that_uses_it_is_dropped() {
    let volume = "extraVolumes: [{name: own, hostPath: /etc/own, mountPath: /etc/own}]";
    let cluster = format!(
        "apiServer: {{extraArgs: {{authentication-config: /etc/own/a.yaml}}, {volume}}}\n\
         etcd: {{local: {{{volume}}}}}"
    );
    let (config, report) = import_ok(
        &control_plane_input("", &cluster),
        &newest_version_options(),
    );
    assert!(!config.contains("extraVolumes"), "{config}");
    assert!(
        report.contains("only for the argument --authentication-config"),
        "{report}"
    );
    // kubeadm has no `extraVolumes` field for etcd.
    assert!(report.contains("is not a known kubeadm field"), "{report}");
}
