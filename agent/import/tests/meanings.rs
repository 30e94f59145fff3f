//! Checks how the importer translates kubeadm settings that are outdated or expressed differently
//! than in a machine config.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

mod support;

use machine_import::{Words, kubeadm};
use support::{lines, machine, made, newest, source};

#[test]
fn the_taint_of_the_role_is_the_one_of_its_time() {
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
        let (config, told) = made(&machine(&taint("NoSchedule"), version), &newest());
        assert!(!config.contains("taints"), "{version}: {config}");
        assert!(!config.contains("allowScheduling"), "{version}: {config}");
        let name = "the default control plane taint, which the machine gets as node-role.kubernetes.io/control-plane";
        assert!(told.contains(name), "{version}: {told}");
    }
    let both = "taints: [{key: node-role.kubernetes.io/master, effect: NoSchedule}, \
                {key: node-role.kubernetes.io/control-plane, effect: NoSchedule}, {key: mine, effect: NoExecute}]";
    let (config, _) = made(&machine(both, "kubernetesVersion: v1.24.0"), &newest());
    assert!(
        config.contains("mine") && !config.contains("node-role"),
        "{config}"
    );
    // With a newer Kubernetes version or another effect, the taint is deliberate and is kept.
    let later = machine(&taint("NoSchedule"), "kubernetesVersion: v1.33.1");
    let softer = machine(&taint("PreferNoSchedule"), "kubernetesVersion: v1.18.0");
    for text in [later, softer] {
        let (config, _) = made(&text, &newest());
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
fn names_in_a_list_have_no_spaces() {
    let cluster = "apiServer:\n  extraArgs:\n    authorization-mode: Node, RBAC\n    enable-admission-plugins: >-\n      \
                   NodeRestriction,\n      ResourceQuota\n";
    let (config, told) = made(&machine("", cluster), &newest());
    for value in ["\"Node,RBAC\"", "\"NodeRestriction,ResourceQuota\""] {
        assert!(config.contains(value), "{config}");
    }
    assert_eq!(
        told.matches("is imported without the spaces around commas").count(),
        2,
        "{told}"
    );
}

#[test]
fn ranges_are_where_somebody_says_them() {
    let said = |cluster: &str| made(&machine("", cluster), &newest());
    let (config, told) = said(
        "apiServer: {extraArgs: {service-cluster-ip-range: 10.20.0.0/16}}\n\
         controllerManager: {extraArgs: {cluster-cidr: 10.30.0.0/16, service-cluster-ip-range: 10.20.0.0/16}}",
    );
    assert!(config.contains("podSubnet: \"10.30.0.0/16\""), "{config}");
    assert!(
        config.contains("serviceSubnet: \"10.20.0.0/16\""),
        "{config}"
    );
    assert!(!told.contains("range") && !told.contains("cidr"), "{told}");
    let (config, told) = said(
        "networking: {podSubnet: 10.40.0.0/16}\ncontrollerManager: {extraArgs: {cluster-cidr: 10.30.0.0/16}}",
    );
    assert!(config.contains("podSubnet: \"10.40.0.0/16\""), "{config}");
    assert!(
        told.contains("--cluster-cidr is managed by the agent"),
        "{told}"
    );
    let proxy = "---\napiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nclusterCIDR: 10.50.0.0/16";
    let (config, _) = said(proxy);
    assert!(config.contains("podSubnet: \"10.50.0.0/16\""), "{config}");
    assert!(!config.contains("clusterCIDR"), "{config}");
    // The default pod subnets have the same IP families as the service subnets.
    let (config, _) = said("networking: {serviceSubnet: \"fd00:20::/112\"}");
    assert!(
        config.contains("podSubnet: \"fd00:10:244::/56\""),
        "{config}"
    );
    let (config, _) = said("networking: {serviceSubnet: \"10.96.0.0/16,fd00:20::/112\"}");
    assert!(
        config.contains("\"10.244.0.0/16,fd00:10:244::/56\""),
        "{config}"
    );
}

#[test]
fn a_range_of_the_command_line_goes_before_the_file() {
    let cluster = "networking: {podSubnet: 10.244.0.0/24}\ncontrollerManager: {extraArgs: {node-cidr-mask-size: \"20\"}}";
    let text = machine("", cluster);
    let refused = kubeadm(&[source("in.yaml", &text)], &newest()).unwrap_err();
    let told = lines(&refused.problems);
    assert!(
        told.contains("smaller than the /20 that each node gets") && told.contains("pass --pod-subnet"),
        "{told}"
    );
    let words = Words {
        pod_subnet: Some("10.244.0.0/16".to_owned()),
        ..newest()
    };
    let (config, told) = made(&text, &words);
    assert!(config.contains("podSubnet: \"10.244.0.0/16\""), "{config}");
    assert!(
        told.contains("networking.podSubnet: is overridden by --pod-subnet"),
        "{told}"
    );
}

#[test]
fn what_a_program_reads_over_is_told() {
    let rest = "---\napiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nmetadata: {name: config}\n\
                maxPod: 50\nrunOnce: false\n---\napiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\n\
                annotations: {a: b}\nwinkernel: {enableDSR: false}\n";
    let (config, told) = made(&machine("", rest), &newest());
    for part in ["metadata", "maxPod", "annotations"] {
        assert!(!config.contains(part), "{part}: {config}");
        assert!(
            told.contains(&format!("Configuration.{part}: is not a kube")),
            "{part}: {told}"
        );
    }
    assert!(told.contains("did you mean maxPods?"), "{told}");
}

#[test]
fn a_field_of_another_document_is_told_where_it_belongs() {
    let text = machine(
        "",
        "featureGates: {PublicKeysECDSA: true}\nnodeRegistration: {name: x}",
    )
    .replace("\n---", "\ncontrolPlaneEndpoint: other.example\n---");
    let (config, told) = made(&text, &newest());
    assert!(config.contains("api.example:6443"), "{config}");
    let place = "InitConfiguration.controlPlaneEndpoint: is a field of ClusterConfiguration, and kubeadm ignores it at this position (move the field to that document)";
    assert!(told.contains(place), "{told}");
    assert!(
        told.contains("ClusterConfiguration.nodeRegistration: is a field of InitConfiguration"),
        "{told}"
    );
    assert!(
        !told.contains("ECDSA"),
        "machines always use ECDSA keys, so the gate must not be reported: {told}"
    );
}

#[test]
fn every_word_of_a_list_that_goes_is_told() {
    let cluster =
        "apiServer: {extraArgs: {feature-gates: \"TTLAfterFinished=true,RemoveSelfLink=false\"}}";
    let rest = "---\napiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nauthorization: {mode: RBAC}\n";
    let (config, told) = made(&machine("", &format!("{cluster}\n{rest}")), &newest());
    assert!(
        !config.contains("feature-gates") && !config.contains("authorization"),
        "{config}"
    );
    for part in [
        "gate TTLAfterFinished",
        "gate RemoveSelfLink",
        "authorization.mode: is not a valid kubelet authorization mode",
    ] {
        assert!(told.contains(part), "{told}");
    }
    assert!(!told.contains("the other values in the list are imported"), "{told}");
}

#[test]
fn ranges_end_where_their_prefix_does() {
    let cluster = "networking: {podSubnet: 10.200.0.1/20, serviceSubnet: 10.97.0.0/12}\n\
                   controllerManager: {extraArgs: {cluster-cidr: 10.200.0.1/20}}";
    let (config, told) = made(&machine("", cluster), &newest());
    for range in [
        "podSubnet: \"10.200.0.0/20\"",
        "serviceSubnet: \"10.96.0.0/12\"",
    ] {
        assert!(config.contains(range), "{config}");
    }
    assert!(
        told.contains("networking.podSubnet: is imported as 10.200.0.0/20"),
        "{told}"
    );
    assert!(!told.contains("cluster-cidr"), "{told}");
    // The octet 010 is ambiguous: it could be octal or decimal.
    let text = machine("", "networking: {podSubnet: 010.1.0.0/16}");
    kubeadm(&[source("in.yaml", &text)], &newest()).unwrap_err();
}

#[test]
fn pods_make_room_for_machines() {
    let cluster =
        "networking: {podSubnet: 192.168.0.0/16, serviceSubnet: '10.96.0.0/16,fd00:1::/112'}";
    let text = machine("", cluster).replace("api.example", "192.168.1.10");
    let by_flag = Words {
        endpoint: Some("192.168.1.10".to_owned()),
        ..newest()
    };
    for words in [newest(), by_flag] {
        let refused = kubeadm(&[source("in.yaml", &text)], &words).unwrap_err();
        let told = lines(&refused.problems);
        assert!(
            told.contains("or pass --pod-subnet") && !told.contains("pass --endpoint"),
            "{told}"
        );
    }
    let words = Words {
        pod_subnet: Some("10.244.0.0/16".to_owned()),
        ..newest()
    };
    // For the IP family that the option omits, pods get the built-in network's default subnet.
    let (config, _) = made(&text, &words);
    assert!(
        config.contains("podSubnet: \"10.244.0.0/16,fd00:10:244::/56\""),
        "{config}"
    );
}

#[test]
fn an_etcd_that_anybody_may_ask_is_refused_once() {
    let cluster = "etcd: {external: {endpoints: ['http://10.0.0.1:2379', 'http://10.0.0.2:2379']}}";
    let text = machine("", cluster);
    let refused = kubeadm(&[source("in.yaml", &text)], &newest()).unwrap_err();
    let told = lines(&refused.problems);
    assert!(
        told.lines().count() == 1 && told.contains("or remove etcd.external"),
        "{told}"
    );
}

#[test]
fn of_a_key_that_is_there_twice_the_last_counts() {
    let cluster = "clusterName: first\nnetworking: {podSubnet: 10.1.0.0/16, podSubnet: 10.2.0.0/16}\nclusterName: last";
    let (config, told) = made(&machine("", cluster), &newest());
    assert!(
        config.contains("name: last") && config.contains("10.2.0.0/16"),
        "{config}"
    );
    assert!(
        !config.contains("first") && !config.contains("10.1.0.0/16"),
        "{config}"
    );
    let line = "in.yaml:8:1 clusterName: is repeated on line 10, and kubeadm uses only that last value";
    assert!(told.contains(line), "{told}");
    assert!(
        told.contains("networking.podSubnet: is repeated on line"),
        "{told}"
    );
    // Two documents without a `---` between them are read as a single document of the last kind.
    let text = machine("", "").replace("\n---\n", "\n");
    let refused = kubeadm(&[source("in.yaml", &text)], &newest()).unwrap_err();
    assert!(lines(&refused.problems).contains("the machine's hostname is not set"));
}

#[test]
fn a_programs_document_with_kubeadms_version_is_read_over() {
    let kubelet =
        "---\napiVersion: kubeadm.k8s.io/v1beta3\nkind: KubeletConfiguration\nmaxPods: 50";
    let (config, told) = made(&machine("", kubelet), &newest());
    assert!(!config.contains("maxPods"), "{config}");
    assert!(
        told.contains("that uses it (change apiVersion to kubelet.config.k8s.io/v1beta1)"),
        "{told}"
    );
}

#[test]
fn a_field_without_its_indentation_is_told_where_it_belongs() {
    let text = machine("", "networking:\npodSubnet: 10.1.0.0/16")
        .replace("\n---", "\nadvertiseAddress: 10.0.0.10\n---");
    let (config, told) = made(&text, &newest());
    assert!(
        !config.contains("10.1.0.0") && !config.contains("10.0.0.10"),
        "{config}"
    );
    for place in [
        "ClusterConfiguration.podSubnet: is a field of networking, and kubeadm ignores it at this position (indent the field",
        "InitConfiguration.advertiseAddress: is a field of localAPIEndpoint",
    ] {
        assert!(told.contains(place), "{told}");
    }
}

#[test]
fn what_a_program_only_reads_is_of_the_old_machine() {
    let volume = |path: &str| {
        format!(
            "scheduler: {{extraVolumes: [{{name: own, hostPath: {path}, mountPath: {path}, readOnly: true}}]}}"
        )
    };
    for path in ["/etc/localtime", "/var/lib/scheduler/ca.crt"] {
        let (config, told) = made(&machine("", &volume(path)), &newest());
        assert!(!config.contains("extraVolumes"), "{config}");
        assert!(
            told.contains("extraVolumes[0]: mounts a file or directory that exists only on the original machine"),
            "{told}"
        );
    }
    let (config, _) = made(&machine("", &volume("/run/own")), &newest());
    assert!(config.contains("hostPath: \"/run/own\""), "{config}");
}

#[test]
fn images_of_the_same_registry_are_carried_over() {
    let cluster = "imageRepository: mirror.example/k8s\ndns: {imageRepository: mirror.example/k8s}\n\
                   etcd: {local: {imageRepository: other.example}}";
    let (config, told) = made(&machine("", cluster), &newest());
    assert!(config.contains("image: \"mirror.example/k8s\""), "{config}");
    assert!(!told.contains("dns.imageRepository"), "{told}");
    assert!(told.contains("etcd.local.imageRepository"), "{told}");
}

#[test]
fn no_proxy_is_no_mode_of_it() {
    let proxy = "---\napiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nmode: none";
    let (config, told) = made(&machine("", proxy), &newest());
    assert!(!config.contains("proxy"), "{config}");
    assert!(told.contains("cluster.proxy.enabled: false"), "{told}");
}

#[test]
fn what_is_wrong_with_a_word_is_told_of_that_word() {
    let cluster = "apiServer: {extraArgs: {anonymous-auth: 'false', authorization-mode: 'Node,RBAC', \
                   enable-admission-plugins: 'NodeRestriction,PodSecurityPolicy,AlwaysPullImages,Oops'}}";
    let (config, told) = made(&machine("", cluster), &newest());
    for kept in [
        "anonymous-auth",
        "authorization-mode",
        "value: NodeRestriction",
    ] {
        assert!(config.contains(kept), "{config}");
    }
    for fault in [
        "enable-admission-plugins: PodSecurityPolicy no longer exists",
        "enable-admission-plugins: AlwaysPullImages prevents",
        "enable-admission-plugins: Oops is not a known admission plugin",
    ] {
        assert!(told.contains(fault), "{told}");
    }
}

#[test]
fn what_the_agent_sets_is_asked_of_nobody() {
    let cluster = "apiServer:\n  extraArgs: {encryption-provider-config: /etc/kubernetes/enc/enc.yaml}\n  \
                   extraVolumes: [{name: enc, hostPath: /etc/kubernetes/enc, mountPath: /etc/kubernetes/enc, readOnly: true}]";
    let (_, told) = made(&machine("", cluster), &newest());
    assert!(
        told.contains("use encryptionKey in ClusterSecrets"),
        "{told}"
    );
    assert!(!told.contains("--file"), "{told}");
}

#[test]
fn an_issuer_that_is_nobody_is_none() {
    let cluster = "apiServer: {extraArgs: {anonymous-auth: \"false\", oidc-issuer-url: \"\"}}";
    let (_, told) = made(&machine("", cluster), &newest());
    assert_eq!(told, "", "{told}");
}

#[test]
fn a_folder_goes_with_the_one_file_that_is_read_in_it() {
    let volume = "extraVolumes: [{name: own, hostPath: /etc/own, mountPath: /etc/own}]";
    let cluster = format!(
        "apiServer: {{extraArgs: {{authentication-config: /etc/own/a.yaml}}, {volume}}}\n\
         etcd: {{local: {{{volume}}}}}"
    );
    let (config, told) = made(&machine("", &cluster), &newest());
    assert!(!config.contains("extraVolumes"), "{config}");
    assert!(told.contains("only for --authentication-config"), "{told}");
    // kubeadm has no `extraVolumes` field for etcd.
    assert!(told.contains("is not a known kubeadm field"), "{told}");
}
