//! Checks kubeadm and Talos settings that cannot be imported unchanged: what is carried over, and
//! what is reported about the rest.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

mod support;

use machine_config::{MachineConfig, read};
use machine_import::{Imported, Refused, Words, kubeadm, talos};
use support::{source, words};

/// Returns kubeadm documents for one control plane, with `more` appended to the
/// `ClusterConfiguration`.
fn of_kubeadm(more: &str) -> String {
    format!(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\nnodeRegistration: {{name: cp1}}\n\
         localAPIEndpoint: {{advertiseAddress: 10.0.0.10}}\n---\n\
         apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nkubernetesVersion: v1.37.3\n{more}\n"
    )
}

/// Returns a Talos config for one control plane, with extra text in its `machine` and `cluster`
/// sections.
fn of_talos(machine: &str, cluster: &str) -> String {
    format!(
        "machine:\n  type: controlplane\n  network: {{hostname: cp1}}\n{machine}\ncluster:\n  clusterName: home\n  \
         controlPlane: {{endpoint: \"https://10.5.0.11:6443\"}}\n{cluster}\n"
    )
}

fn said(made: &Imported) -> String {
    let all = made.left.iter().chain(&made.notes);
    all.map(|finding| format!("{finding}\n")).collect()
}

fn refusal(refused: &Refused) -> String {
    let each = refused.problems.iter();
    each.map(|finding| format!("{finding}\n")).collect()
}

type Import = fn(&[machine_import::Source], &Words) -> Result<Imported, Refused>;

fn made(import: Import, text: &str) -> (MachineConfig, String, String) {
    let made = import(&[source("in.yaml", text)], &words(""));
    let made = made.unwrap_or_else(|refused| panic!("{}\n{text}", refusal(&refused)));
    let config = read(made.config.as_bytes()).unwrap().config;
    let said = said(&made);
    (config, said, made.config)
}

/// Imports `text`, and checks that the config contains each fragment of `has` and none of `lacks`,
/// and that the report contains each fragment of `reported`.
#[track_caller]
fn becomes(import: Import, text: &str, has: &[&str], lacks: &[&str], told: &[&str]) {
    let (_, said, config) = made(import, text);
    for part in has {
        assert!(config.contains(part), "the config lacks {part:?}\n{config}\n{said}");
    }
    for part in lacks {
        assert!(!config.contains(part), "the config must not contain {part:?}\n{config}\n{said}");
    }
    for part in told {
        assert!(said.contains(part), "the report lacks {part:?}\n{said}");
    }
}

#[track_caller]
fn refused(import: Import, text: &str, told: &[&str]) {
    let Err(refused) = import(&[source("in.yaml", text)], &words("")) else {
        panic!("the import succeeded, but must fail:\n{text}");
    };
    let said = refusal(&refused);
    for part in told {
        assert!(said.contains(part), "the errors lack {part:?}\n{said}");
    }
}

#[test]
fn pods_ask_only_whom_the_cluster_has_for_names() {
    let kubelet = |addresses: &str| {
        of_kubeadm("")
            + &format!(
                "---\napiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nclusterDNS: [{addresses}]\n"
            )
    };
    let told = ["10.43.0.10 is not in the service subnet 10.96.0.0/12"];
    becomes(kubeadm, &kubelet("10.43.0.10"), &[], &["clusterDNS"], &told);
    becomes(kubeadm, &kubelet("10.96.0.10"), &[], &["clusterDNS"], &[]);
    for kept in ["169.254.20.10", "10.96.0.53"] {
        becomes(kubeadm, &kubelet(kept), &["clusterDNS", kept], &[], &[]);
    }
    let dual = "networking: {podSubnet: \"10.244.0.0/16,fd00:1::/56\", serviceSubnet: \"10.96.0.0/16,fd00:2::/112\"}";
    let dual =
        kubelet("10.96.0.10, \"fd00:2::a\"").replace("v1.37.3\n", &format!("v1.37.3\n{dual}\n"));
    becomes(
        kubeadm,
        &dual,
        &[],
        &["clusterDNS"],
        &["only in the first service subnet"],
    );
    let both = kubelet("169.254.20.10, 10.43.0.10");
    becomes(kubeadm, &both, &["169.254.20.10"], &["10.43.0.10"], &told);
}

#[test]
fn arguments_half_moved_to_the_newer_version_are_read() {
    let more = "apiServer:\n  timeoutForControlPlane: 6m0s\n  extraArgs:\n\
                \x20   - profiling: \"false\"\n      v: \"2\"\n    - --max-requests-inflight=800\n";
    let text = of_kubeadm(more).replace(
        "{name: cp1}",
        "{name: cp1}\ntimeouts: {controlPlaneComponentHealthCheck: 10m0s}",
    );
    becomes(
        kubeadm,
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
            "timeoutForControlPlane: is overridden by the value in timeouts",
        ],
    );
    let none = "apiServer: {extraArgs: [{name: profiling}]}\n";
    refused(
        kubeadm,
        &of_kubeadm(none),
        &["set the name and value fields"],
    );
}

#[test]
fn kubeadms_documents_inside_of_others_are_pointed_at() {
    let inside = "#cloud-config\nwrite_files:\n  - path: /etc/kubeadm.yaml\n    content: |\n      \
                  apiVersion: kubeadm.k8s.io/v1beta4\n      kind: InitConfiguration\n";
    refused(
        kubeadm,
        inside,
        &["is a cloud-init config", "save the kubeadm config from the cloud-init write_files entry"],
    );
}

#[test]
fn a_bad_word_does_not_take_its_list_with_it() {
    let args = "apiServer:\n  extraArgs:\n\
                \x20   - {name: enable-admission-plugins, value: \"NodeRestriction,PodNodeSelector,AlwaysPullImages\"}\n\
                \x20   - {name: feature-gates, value: \"ImageVolume=true,AdvancedAuditing=true,NoSuchGate=true\"}\n\
                \x20   - {name: authorization-mode, value: \"RBAC,Webhook\"}\n";
    becomes(
        kubeadm,
        &of_kubeadm(args),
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
fn what_a_program_writes_is_not_brought() {
    let audit = |kind: &str, mount: &str| {
        of_kubeadm(&format!(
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
    becomes(
        kubeadm,
        &audit("Directory", "/var/log/audit"),
        &kept,
        &[],
        &["is created if it is missing"],
    );
    becomes(
        kubeadm,
        &audit("File", "/var/log/audit/audit.log"),
        &kept,
        &[],
        &["is created if it is missing"],
    );
    let (_, said, _) = made(kubeadm, &audit("Directory", "/var/log/audit"));
    assert!(!said.contains("--file"), "{said}");
}

#[test]
fn volumes_that_no_pod_starts_with_are_left() {
    let volume = |name: &str, path: &str| {
        of_kubeadm(&format!(
            "controllerManager:\n  extraVolumes: [{{name: {name}, hostPath: {path}, mountPath: {path}}}]\n"
        ))
    };
    for path in [
        "/usr/share/ca-certificates",
        "/usr/local/share/ca-certificates",
    ] {
        becomes(
            kubeadm,
            &volume("own", path),
            &[],
            &["extraVolumes"],
            &["machine.trustedCAs"],
        );
    }
    for name in ["flexvolume-dir", "ca-certs"] {
        let own = format!("name: own-{name}");
        becomes(
            kubeadm,
            &volume(name, "/var/lib/mine"),
            &[&own],
            &[],
            &["the agent already has a volume"],
        );
    }
    becomes(
        kubeadm,
        &volume("ca-certs", "/etc/ssl/certs"),
        &[],
        &["extraVolumes"],
        &["already mounts a volume at this path"],
    );
}

#[test]
fn config_maps_are_read_as_kubectl_prints_them() {
    let cluster = "apiVersion: v1\ndata:\n  ClusterConfiguration: |\n    apiVersion: kubeadm.k8s.io/v1beta4\n    \
                   kind: ClusterConfiguration\n    clusterName: lab\n    kubernetesVersion: v1.37.3\n    \
                   controlPlaneEndpoint: api.example\n    oops: 1\nkind: ConfigMap\nmetadata: {name: kubeadm-config}\n";
    let kubelet = "apiVersion: v1\ndata:\n  kubelet: \"apiVersion: kubelet.config.k8s.io/v1beta1\\nkind: KubeletConfiguration\\nmaxPods: 50\\n\"\n\
                   kind: ConfigMap\nmetadata: {name: kubelet-config}\n";
    let init = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\nnodeRegistration: {name: cp1}\n";
    let all = format!("{init}---\n{cluster}---\n{kubelet}");
    let place = "in.yaml:13:5 ClusterConfiguration.oops";
    becomes(kubeadm, &all, &["name: lab", "maxPods: 50"], &[], &[place]);
    let indented = |text: &str| text.replace('\n', "\n    ");
    let list = format!(
        "{init}---\napiVersion: v1\nkind: List\nitems:\n  - {}\n  - {}\n",
        indented(cluster.trim_end()),
        indented(kubelet.trim_end())
    );
    becomes(
        kubeadm,
        &list,
        &["name: lab", "maxPods: 50"],
        &[],
        &["ClusterConfiguration.oops"],
    );
}

#[test]
fn files_of_programs_may_be_documents_of_the_input() {
    let args = "scheduler:\n  extraArgs: [{name: config, value: /etc/kubernetes/scheduler.yaml}]\n";
    let text = of_kubeadm(args)
        + "---\napiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n\
           profiles: [{schedulerName: mine}]\n---\napiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n";
    let has = ["config: |", "schedulerName: mine", "auditPolicy: |"];
    becomes(
        kubeadm,
        &text,
        &has,
        &["scheduler.yaml"],
        &["the KubeSchedulerConfiguration document in the input is used"],
    );
}

#[test]
fn a_card_that_nobody_can_name_is_no_machine_without_a_network() {
    let interfaces = |selector: &str, rest: &str| {
        of_talos("", "").replace(
            "network: {hostname: cp1}",
            &format!("network: {{hostname: cp1, interfaces: [{{deviceSelector: {{{selector}}}, {rest}}}]}}"),
        )
    };
    let fixed = "addresses: [10.5.0.11/24], routes: [{gateway: 10.5.0.1}]";
    refused(
        talos,
        &interfaces("hardwareAddr: \"00:50:56:*\"", fixed),
        &["in.yaml:3:", "this NIC selector is not supported", "hardwareAddr"],
    );
    let both = "driver: virtio_net, hardwareAddr: \"52:54:00:12:34:56\"";
    let has = ["hardwareAddress: \"52:54:00:12:34:56\"", "10.5.0.11/24"];
    becomes(
        talos,
        &interfaces(both, fixed),
        &has,
        &["virtio_net"],
        &["deviceSelector.driver"],
    );
    becomes(
        talos,
        &interfaces("physical: true", "dhcp: true"),
        &["name: \"e*\"", "dhcp: true"],
        &[],
        &[],
    );
}

#[test]
fn what_pods_have_of_a_card_costs_no_machine_its_network() {
    let network = "  kernel: {}\n".to_owned();
    let interfaces = "interfaces: [{interface: eth0, addresses: [10.5.0.11/24], vlans: [{vlanId: 70, dhcp: false}]}, \
                      {interface: eth1, dhcp: true, vip: {ip: 10.9.0.9}}, {interface: eth2, dhcp: true, vip: {ip: 10.9.0.10}}], \
                      extraHostEntries: [{ip: 10.9.0.10, aliases: [k8s.lan]}]";
    let text = of_talos(&network, "")
        .replace(
            "{hostname: cp1}",
            &format!("{{hostname: cp1, {interfaces}}}"),
        )
        .replace("10.5.0.11:6443", "k8s.lan:6443");
    becomes(
        talos,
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
fn a_machine_is_what_its_type_says() {
    let of = |kind: &str| of_talos("", "").replace("type: controlplane", &format!("type: {kind}"));
    becomes(
        talos,
        &of("Controlplane"),
        &["role: controlplane"],
        &[],
        &[],
    );
    refused(
        talos,
        &of("control-plane"),
        &["use controlplane or worker"],
    );
    refused(
        talos,
        &of_talos("", "").replace("  type: controlplane\n", ""),
        &["machine.type"],
    );
}

#[test]
fn a_url_has_its_own_port() {
    let text = of_talos("", "").replace("10.5.0.11:6443", "k8s.example.com");
    becomes(talos, &text, &["k8s.example.com:443"], &[], &["443"]);
}

#[test]
fn talos_settings_come_along_or_are_told_of() {
    let server = "  apiServer:\n    image: registry.k8s.io/kube-apiserver:v1.37.1\n    \
                  extraVolumes: [{hostPath: /var/log/audit, mountPath: /var/log/audit}]\n    \
                  extraArgs: {service-account-issuer: [\"https://a.lan\", \"https://b.lan\"]}\n";
    let has = ["name: \"var-log-audit\"", "https://a.lan", "https://b.lan"];
    let (_, _, config) = made(talos, &of_talos("", server));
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
    becomes(
        talos,
        &of_talos(machine, "  externalCloudProvider: {enabled: true}\n"),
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
            "time.bootTimeout: booting does not wait",
            "diskSelector.type: disks",
            "diskSelector.busPath: disks",
            "machine.containerd.extraConfig",
            "cloud-provider: external",
        ],
    );
}

#[test]
fn a_worker_of_talos_is_as_its_folder() {
    let first = of_talos("", "  proxy: {disabled: true}\n").replace(
        "network: {hostname: cp1}",
        "network: {hostname: cp1, interfaces: [{interface: eth0, dhcp: true, vip: {ip: 10.5.0.11}}]}",
    );
    let (first, _, text) = made(talos, &first);
    let words = Words {
        like: Some(("home/cp1.yaml".to_owned(), machine_pki::Secret::new(text))),
        ..words("")
    };
    let worker = "machine: {type: worker, network: {hostname: w1}}\n\
                  cluster: {controlPlane: {endpoint: \"https://10.5.0.11:6443\"}}\n";
    let worker = talos(&[source("w1.yaml", worker)], &words);
    let worker = worker.unwrap_or_else(|refused| panic!("{}", refusal(&refused)));
    let worker = read(worker.config.as_bytes()).unwrap().config;
    assert_eq!(machine_config::disagreements(&first, &worker), []);
}

#[test]
fn a_config_of_our_own_is_not_imported() {
    let own = "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {role: worker, hostname: w1}\ncluster: {}\n";
    for import in [talos as Import, kubeadm] {
        refused(
            import,
            own,
            &["is already a machined config", "machinectl validate"],
        );
    }
}
