//! Checks kubeadm and Talos settings that cannot be imported unchanged: what is carried over, and
//! what is reported about the rest.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

mod support;

use machine_config::{MachineConfig, parse_and_validate};
use machine_import::{ImportError, ImportOptions, ImportedConfig, import_kubeadm, import_talos};
use support::{input_file, parse_options};

/// Returns kubeadm documents for one control plane, with `more` appended to the
/// `ClusterConfiguration`.
fn kubeadm_input(more: &str) -> String {
    format!(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\nnodeRegistration: {{name: cp1}}\n\
         localAPIEndpoint: {{advertiseAddress: 10.0.0.10}}\n---\n\
         apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nkubernetesVersion: v1.37.3\n{more}\n"
    )
}

/// Returns a Talos config for one control plane, with extra text in its `machine` and `cluster`
/// sections.
fn talos_input(machine: &str, cluster: &str) -> String {
    format!(
        "machine:\n  type: controlplane\n  network: {{hostname: cp1}}\n{machine}\ncluster:\n  clusterName: home\n  \
         controlPlane: {{endpoint: \"https://10.5.0.11:6443\"}}\n{cluster}\n"
    )
}

fn format_report(imported: &ImportedConfig) -> String {
    let all = imported.skipped.iter().chain(&imported.notes);
    all.map(|finding| format!("{finding}\n")).collect()
}

fn format_errors(error: &ImportError) -> String {
    let each = error.problems.iter();
    each.map(|finding| format!("{finding}\n")).collect()
}

type Import =
    fn(&[machine_import::InputFile], &ImportOptions) -> Result<ImportedConfig, ImportError>;

fn import_ok(import: Import, text: &str) -> (MachineConfig, String, String) {
    let imported = import(&[input_file("in.yaml", text)], &parse_options(""));
    let imported = imported.unwrap_or_else(|error| panic!("{}\n{text}", format_errors(&error)));
    let config = parse_and_validate(imported.config.as_bytes())
        .unwrap()
        .config;
    let report = format_report(&imported);
    (config, report, imported.config)
}

/// Imports `text`, and checks that the config contains each fragment of `has` and none of `lacks`,
/// and that the report contains each fragment of `reported`.
#[track_caller]
fn assert_imports(import: Import, text: &str, has: &[&str], lacks: &[&str], reported: &[&str]) {
    let (_, report, config) = import_ok(import, text);
    for part in has {
        assert!(
            config.contains(part),
            "the config lacks {part:?}\n{config}\n{report}"
        );
    }
    for part in lacks {
        assert!(
            !config.contains(part),
            "the config must not contain {part:?}\n{config}\n{report}"
        );
    }
    for part in reported {
        assert!(report.contains(part), "the report lacks {part:?}\n{report}");
    }
}

#[track_caller]
fn assert_rejected(import: Import, text: &str, reported: &[&str]) {
    let Err(error) = import(&[input_file("in.yaml", text)], &parse_options("")) else {
        panic!("the import succeeded, but must fail:\n{text}");
    };
    let report = format_errors(&error);
    for part in reported {
        assert!(report.contains(part), "the errors lack {part:?}\n{report}");
    }
}

#[test]
fn drops_cluster_dns_if_default_or_outside_the_service_subnet_but_keeps_link_local() {
    let kubelet = |addresses: &str| {
        kubeadm_input("")
            + &format!(
                "---\napiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nclusterDNS: [{addresses}]\n"
            )
    };
    let reported = ["10.43.0.10 is not in the service subnet 10.96.0.0/12"];
    assert_imports(
        import_kubeadm,
        &kubelet("10.43.0.10"),
        &[],
        &["clusterDNS"],
        &reported,
    );
    assert_imports(
        import_kubeadm,
        &kubelet("10.96.0.10"),
        &[],
        &["clusterDNS"],
        &[],
    );
    for kept in ["169.254.20.10", "10.96.0.53"] {
        assert_imports(
            import_kubeadm,
            &kubelet(kept),
            &["clusterDNS", kept],
            &[],
            &[],
        );
    }
    let dual = "networking: {podSubnet: \"10.244.0.0/16,fd00:1::/56\", serviceSubnet: \"10.96.0.0/16,fd00:2::/112\"}";
    let dual =
        kubelet("10.96.0.10, \"fd00:2::a\"").replace("v1.37.3\n", &format!("v1.37.3\n{dual}\n"));
    assert_imports(
        import_kubeadm,
        &dual,
        &[],
        &["clusterDNS"],
        &["only in the first service subnet"],
    );
    let both = kubelet("169.254.20.10, 10.43.0.10");
    assert_imports(
        import_kubeadm,
        &both,
        &["169.254.20.10"],
        &["10.43.0.10"],
        &reported,
    );
}

#[test]
fn kubeadm_v1beta4_extra_args_list_accepts_old_style_maps_and_flag_strings() {
    let more = "apiServer:\n  timeoutForControlPlane: 6m0s\n  extraArgs:\n\
                \x20   - profiling: \"false\"\n      v: \"2\"\n    - --max-requests-inflight=800\n";
    let text = kubeadm_input(more).replace(
        "{name: cp1}",
        "{name: cp1}\ntimeouts: {controlPlaneComponentHealthCheck: 10m0s}",
    );
    assert_imports(
        import_kubeadm,
        &text,
        &[
            "timeoutForControlPlane: \"10m0s\"",
            "name: profiling",
            "name: \"v\"",
            "name: max-requests-inflight",
        ],
        &["6m0s"],
        &[
            "has no name and value",
            "timeoutForControlPlane: this API server startup timeout is overridden by the value in timeouts",
        ],
    );
    let none = "apiServer: {extraArgs: [{name: profiling}]}\n";
    assert_rejected(
        import_kubeadm,
        &kubeadm_input(none),
        &["set the name and value fields"],
    );
}

#[test]
fn kubeadm_config_inside_cloud_init_is_rejected_with_a_hint() {
    let inside = "#cloud-config\nwrite_files:\n  - path: /etc/kubeadm.yaml\n    content: |\n      \
                  apiVersion: kubeadm.k8s.io/v1beta4\n      kind: InitConfiguration\n";
    assert_rejected(
        import_kubeadm,
        inside,
        &[
            "is a cloud-init config",
            "save the kubeadm config from the cloud-init write_files entry",
        ],
    );
}

#[test]
fn invalid_entry_in_a_list_flag_is_dropped_and_the_others_are_kept() {
    let args = "apiServer:\n  extraArgs:\n\
                \x20   - {name: enable-admission-plugins, value: \"NodeRestriction,PodNodeSelector,AlwaysPullImages\"}\n\
                \x20   - {name: feature-gates, value: \"ImageVolume=true,AdvancedAuditing=true,NoSuchGate=true\"}\n\
                \x20   - {name: authorization-mode, value: \"RBAC,Webhook\"}\n";
    assert_imports(
        import_kubeadm,
        &kubeadm_input(args),
        &[
            "\"NodeRestriction,PodNodeSelector\"",
            "\"ImageVolume=true\"",
        ],
        &[
            "AlwaysPullImages",
            "AdvancedAuditing",
            "NoSuchGate",
            "authorization-mode",
        ],
        &[
            "AlwaysPullImages prevents",
            "gate AdvancedAuditing",
            "gate NoSuchGate",
            "the other values in the list are imported",
        ],
    );
}

#[test]
fn audit_log_volume_is_imported_as_directory_or_create() {
    let audit = |kind: &str, mount: &str| {
        kubeadm_input(&format!(
            "apiServer:\n  extraArgs: [{{name: audit-log-path, value: /var/log/audit/audit.log}}]\n  \
             extraVolumes: [{{name: audit, hostPath: {mount}, mountPath: {mount}, pathType: {kind}}}]\n"
        ))
    };
    let kept = [
        "audit-log-path",
        "/var/log/audit/audit.log",
        "hostPath: \"/var/log/audit\"",
        "DirectoryOrCreate",
    ];
    assert_imports(
        import_kubeadm,
        &audit("Directory", "/var/log/audit"),
        &kept,
        &[],
        &["is created if it is missing"],
    );
    assert_imports(
        import_kubeadm,
        &audit("File", "/var/log/audit/audit.log"),
        &kept,
        &[],
        &["is created if it is missing"],
    );
    let (_, report, _) = import_ok(import_kubeadm, &audit("Directory", "/var/log/audit"));
    assert!(!report.contains("--file"), "{report}");
}

#[test]
fn extra_volume_is_dropped_for_a_ca_certs_path_and_renamed_if_the_agent_uses_its_name() {
    let volume = |name: &str, path: &str| {
        kubeadm_input(&format!(
            "controllerManager:\n  extraVolumes: [{{name: {name}, hostPath: {path}, mountPath: {path}}}]\n"
        ))
    };
    for path in [
        "/usr/share/ca-certificates",
        "/usr/local/share/ca-certificates",
    ] {
        assert_imports(
            import_kubeadm,
            &volume("own", path),
            &[],
            &["extraVolumes"],
            &["machine.trustedCAs"],
        );
    }
    for name in ["flexvolume-dir", "ca-certs"] {
        let own = format!("name: own-{name}");
        assert_imports(
            import_kubeadm,
            &volume(name, "/var/lib/mine"),
            &[&own],
            &[],
            &["the agent already has a volume"],
        );
    }
    assert_imports(
        import_kubeadm,
        &volume("ca-certs", "/etc/ssl/certs"),
        &[],
        &["extraVolumes"],
        &["already mounts a volume at this path"],
    );
}

#[test]
fn imports_kubeadm_config_maps_as_printed_by_kubectl() {
    let cluster = "apiVersion: v1\ndata:\n  ClusterConfiguration: |\n    apiVersion: kubeadm.k8s.io/v1beta4\n    \
                   kind: ClusterConfiguration\n    clusterName: lab\n    kubernetesVersion: v1.37.3\n    \
                   controlPlaneEndpoint: api.example\n    oops: 1\nkind: ConfigMap\nmetadata: {name: kubeadm-config}\n";
    let kubelet = "apiVersion: v1\ndata:\n  kubelet: \"apiVersion: kubelet.config.k8s.io/v1beta1\\nkind: KubeletConfiguration\\nmaxPods: 50\\n\"\n\
                   kind: ConfigMap\nmetadata: {name: kubelet-config}\n";
    let init = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\nnodeRegistration: {name: cp1}\n";
    let all = format!("{init}---\n{cluster}---\n{kubelet}");
    let place = "in.yaml:13:5 ClusterConfiguration.oops";
    assert_imports(
        import_kubeadm,
        &all,
        &["name: lab", "maxPods: 50"],
        &[],
        &[place],
    );
    let indented = |text: &str| text.replace('\n', "\n    ");
    let list = format!(
        "{init}---\napiVersion: v1\nkind: List\nitems:\n  - {}\n  - {}\n",
        indented(cluster.trim_end()),
        indented(kubelet.trim_end())
    );
    assert_imports(
        import_kubeadm,
        &list,
        &["name: lab", "maxPods: 50"],
        &[],
        &["ClusterConfiguration.oops"],
    );
}

#[test]
fn imports_scheduler_config_and_audit_policy_documents_from_the_input() {
    let args = "scheduler:\n  extraArgs: [{name: config, value: /etc/kubernetes/scheduler.yaml}]\n";
    let text = kubeadm_input(args)
        + "---\napiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n\
           profiles: [{schedulerName: mine}]\n---\napiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n";
    let has = ["config: |", "schedulerName: mine", "auditPolicy: |"];
    assert_imports(
        import_kubeadm,
        &text,
        &has,
        &["scheduler.yaml"],
        &["the KubeSchedulerConfiguration document in the input is used"],
    );
}

#[test]
fn talos_device_selector_imports_exact_mac_or_physical_but_rejects_a_mac_wildcard() {
    let interfaces = |selector: &str, rest: &str| {
        talos_input("", "").replace(
            "network: {hostname: cp1}",
            &format!(
                "network: {{hostname: cp1, interfaces: [{{deviceSelector: {{{selector}}}, \
                 {rest}}}]}}"
            ),
        )
    };
    let fixed = "addresses: [10.5.0.11/24], routes: [{gateway: 10.5.0.1}]";
    assert_rejected(
        import_talos,
        &interfaces("hardwareAddr: \"00:50:56:*\"", fixed),
        &[
            "in.yaml:3:",
            "this NIC selector is not supported",
            "hardwareAddr",
        ],
    );
    let both = "driver: virtio_net, hardwareAddr: \"52:54:00:12:34:56\"";
    let has = ["hardwareAddress: \"52:54:00:12:34:56\"", "10.5.0.11/24"];
    assert_imports(
        import_talos,
        &interfaces(both, fixed),
        &has,
        &["virtio_net"],
        &["deviceSelector.driver"],
    );
    assert_imports(
        import_talos,
        &interfaces("physical: true", "dhcp: true"),
        &["name: \"e*\"", "dhcp: true"],
        &[],
        &[],
    );
}

#[test]
fn talos_import_keeps_an_addressless_vlan_and_the_endpoints_vip_and_reports_other_vips() {
    let network = "  kernel: {}\n".to_owned();
    let interfaces = "interfaces: [{interface: eth0, addresses: [10.5.0.11/24], vlans: [{vlanId: 70, dhcp: false}]}, \
                      {interface: eth1, dhcp: true, vip: {ip: 10.9.0.9}}, {interface: eth2, dhcp: true, vip: {ip: 10.9.0.10}}], \
                      extraHostEntries: [{ip: 10.9.0.10, aliases: [k8s.lan]}]";
    let text = talos_input(&network, "")
        .replace(
            "{hostname: cp1}",
            &format!("{{hostname: cp1, {interfaces}}}"),
        )
        .replace("10.5.0.11:6443", "k8s.lan:6443");
    assert_imports(
        import_talos,
        &text,
        &[
            "10.5.0.11/24",
            "id: 70",
            "virtualIP:\n    address: \"10.9.0.10\"",
        ],
        &[],
        &["is an additional virtual IP"],
    );
}

#[test]
fn talos_machine_type_is_required_and_sets_the_role() {
    let of =
        |kind: &str| talos_input("", "").replace("type: controlplane", &format!("type: {kind}"));
    assert_imports(
        import_talos,
        &of("Controlplane"),
        &["role: controlplane"],
        &[],
        &[],
    );
    assert_rejected(
        import_talos,
        &of("control-plane"),
        &["use controlplane or worker"],
    );
    assert_rejected(
        import_talos,
        &talos_input("", "").replace("  type: controlplane\n", ""),
        &["machine.type"],
    );
}

#[test]
fn talos_endpoint_url_without_a_port_is_imported_with_port_443() {
    let text = talos_input("", "").replace("10.5.0.11:6443", "k8s.example.com");
    assert_imports(import_talos, &text, &["k8s.example.com:443"], &[], &["443"]);
}

#[test]
fn talos_import_keeps_volumes_and_kubeprism_but_reports_time_and_disk_type_settings() {
    let server = "  apiServer:\n    image: registry.k8s.io/kube-apiserver:v1.37.1\n    \
                  extraVolumes: [{hostPath: /var/log/audit, mountPath: /var/log/audit}]\n    \
                  extraArgs: {service-account-issuer: [\"https://a.lan\", \"https://b.lan\"]}\n";
    let has = ["name: \"var-log-audit\"", "https://a.lan", "https://b.lan"];
    let (_, _, config) = import_ok(import_talos, &talos_input("", server));
    let has: Vec<_> = has
        .iter()
        .map(|part| part.replace("\"var-log-audit\"", "var-log-audit"))
        .collect();
    for part in has {
        assert!(config.contains(&part), "{part}\n{config}");
    }
    let machine = "  kubelet: {nodeIP: {validSubnets: [10.0.0.0/8, \"!10.0.0.3/32\"]}}\n  \
                   time: {disabled: true, bootTimeout: 2m}\n  install: {diskSelector: {type: nvme, busPath: x, serial: S1}}\n  \
                   features: {kubePrism: {enabled: true, port: 7445}}\n  nodeAnnotations: {example.com/rack: a}\n  \
                   files: [{op: create, path: /etc/cri/conf.d/20-customization.part, content: x}]\n";
    assert_imports(
        import_talos,
        &talos_input(machine, "  externalCloudProvider: {enabled: true}\n"),
        &[
            "10.0.0.0/8",
            "nodeLoadBalancer: true",
            "example.com/rack",
            "serial: S1",
        ],
        &["10.0.0.3"],
        &[
            "!10.0.0.3/32 excludes a subnet",
            "time.disabled: time sync cannot be disabled",
            "time.bootTimeout: the time sync boot timeout does not apply: booting does not wait",
            "diskSelector.type: the install disk cannot be selected",
            "diskSelector.busPath: the install disk cannot be selected",
            "machine.containerd.extraConfig",
            "machine.cloudProvider: external",
        ],
    );
}

#[test]
fn imported_talos_worker_inherits_the_existing_cluster_settings() {
    let first = talos_input("", "  proxy: {disabled: true}\n").replace(
        "network: {hostname: cp1}",
        "network: {hostname: cp1, interfaces: [{interface: eth0, dhcp: true, vip: {ip: \
         10.5.0.11}}]}",
    );
    let (first, _, text) = import_ok(import_talos, &first);
    let options = ImportOptions {
        existing_config: Some(("home/cp1.yaml".to_owned(), machine_pki::Secret::new(text))),
        ..parse_options("")
    };
    let worker = "machine: {type: worker, network: {hostname: w1}}\n\
                  cluster: {controlPlane: {endpoint: \"https://10.5.0.11:6443\"}}\n";
    let worker = import_talos(&[input_file("w1.yaml", worker)], &options);
    let worker = worker.unwrap_or_else(|error| panic!("{}", format_errors(&error)));
    let worker = parse_and_validate(worker.config.as_bytes()).unwrap().config;
    assert_eq!(
        machine_config::mismatched_cluster_settings(&first, &worker),
        []
    );
}

#[test]
fn import_rejects_a_file_that_is_already_a_machined_config() {
    let own = "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {role: worker, hostname: w1}\ncluster: {}\n";
    for import in [import_talos as Import, import_kubeadm] {
        assert_rejected(
            import,
            own,
            &["is already a machined config", "machinectl validate"],
        );
    }
}
