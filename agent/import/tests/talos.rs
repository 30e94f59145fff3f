//! Checks the import of multi-document Talos configs: selectors with several conditions, patches,
//! and settings that move to another field.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

mod support;

use machine_config::generate;
use machine_config::{parse_and_validate, parse_secrets_file};
use machine_import::{ImportedCredentials, import_talos};
use support::{format_findings, input_file, parse_options};

/// Returns a control plane config in the multi-document format of newer Talos releases, followed by
/// `documents`.
fn control_plane_with(documents: &str) -> String {
    format!(
        "version: v1alpha1\nmachine: {{type: controlplane}}\n\
         cluster: {{clusterName: a, controlPlane: {{endpoint: \"https://192.0.2.11:6443\"}}}}\n{}{documents}",
        document("HostnameConfig", "hostname: cp1")
    )
}

fn document(kind: &str, fields: &str) -> String {
    format!("---\napiVersion: v1alpha1\nkind: {kind}\n{fields}\n")
}

type ImportResult = Result<(String, String, ImportedCredentials), String>;

/// Returns the config, the report and the credentials for the secrets, or the errors if the import
/// fails.
fn import(files: &[&str]) -> ImportResult {
    let names = ["a.yaml", "b.yaml", "c.yaml"];
    let sources: Vec<_> = names
        .iter()
        .zip(files)
        .map(|(name, text)| input_file(name, text))
        .collect();
    let imported = import_talos(&sources, &parse_options(""))
        .map_err(|error| format_findings(&error.problems))?;
    parse_and_validate(imported.config.as_bytes()).unwrap();
    let report = format_findings(imported.skipped.iter().chain(&imported.notes));
    Ok((imported.config, report, imported.credentials))
}

#[track_caller]
fn assert_imports(files: &[&str], has: &[&str], lacks: &[&str], reported: &[&str]) {
    let (config, report, _) = import(files).unwrap();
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
fn assert_rejected(files: &[&str], reported: &[&str]) {
    let report = import(files).unwrap_err();
    for part in reported {
        assert!(report.contains(part), "the errors lack {part:?}\n{report}");
    }
}

const STATIC_LINK: &str =
    "name: ring0\naddresses: [{address: 192.0.2.11/24}]\nroutes: [{gateway: 192.0.2.1}]";

#[test]
fn nic_selector_with_two_conditions_is_rejected_unless_it_requires_an_exact_mac() {
    let chosen = |name: &str, condition: &str| {
        let alias = format!("name: {name}\nselector: {{match: '{condition}'}}");
        control_plane_with(
            &(document("LinkAliasConfig", &alias) + &document("LinkConfig", STATIC_LINK)),
        )
    };
    let prefix = r#"mac(link.permanent_addr).startsWith("58:47:ca:")"#;
    let both = format!(r#"link.driver == "igc" && {prefix}"#);
    for condition in [
        both.as_str(),
        r#"link.driver == "igc" && link.bus_path == "0000:02:00.0""#,
        r#"link.driver == "igc" || link.driver == "e1000""#,
    ] {
        assert_rejected(
            &[&chosen("ring0", condition)],
            &["this selector expression is not supported"],
        );
    }
    let whole = r#"link.driver == "igc" && mac(link.permanent_addr) == "58:47:ca:00:00:01""#;
    assert_imports(
        &[&chosen("ring0", whole)],
        &["hardwareAddress: \"58:47:ca:00:00:01\""],
        &["igc"],
        &["the link alias condition link.driver is ignored"],
    );
    assert_imports(
        &[&chosen("ring0", r#"link.driver == "igc""#)],
        &["driver: igc"],
        &[],
        &[],
    );
    // With a numbered alias, `ring0` is not a NIC's name: it means the first matching NIC in MAC
    // address order.
    assert_rejected(
        &[&chosen("ring%d", r#"link.driver == "igc""#)],
        &["uses the numbered alias ring%d"],
    );

    let selected = |selector: &str| {
        let interface = format!(
            "{{deviceSelector: {{{selector}}}, addresses: [192.0.2.11/24], routes: [{{gateway: 192.0.2.1}}]}}"
        );
        control_plane_with("").replace(
            "{type: controlplane}",
            &format!("{{type: controlplane, network: {{interfaces: [{interface}]}}}}"),
        )
    };
    for selector in [
        "driver: igc, busPath: \"0000:02:00.0\"",
        "driver: igc, hardwareAddr: \"58:47:ca:*\"",
        "pciID: \"8086:15F3\"",
    ] {
        assert_rejected(
            &[&selected(selector)],
            &["this NIC selector is not supported"],
        );
    }
    for selector in ["physical: true", "busPath: \"0*\""] {
        assert_imports(&[&selected(selector)], &["name: \"e*\""], &[], &[]);
    }
}

#[test]
fn point_to_point_link_with_an_unsupported_selector_is_skipped() {
    let alias = "name: ring0\nselector: {match: 'link.driver == \"thunderbolt-net\" && link.bus_path == \"1-1.0\"'}";
    let link = "name: ring0\naddresses: [{address: 169.254.255.21/32}]\nroutes: [{destination: 169.254.255.22/32, metric: 2048}]";
    let text =
        control_plane_with(&(document("LinkAliasConfig", alias) + &document("LinkConfig", link)));
    assert_imports(
        &[&text],
        &[],
        &["169.254", "thunderbolt"],
        &["whose selector expression is not supported"],
    );
}

#[test]
fn loopback_interface_config_is_dropped_and_reported() {
    let link = "name: lo\naddresses: [{address: 169.254.116.108/32}]";
    let text = control_plane_with(&document("LinkConfig", link));
    assert_imports(
        &[&text],
        &[],
        &["169.254"],
        &["the loopback interface lo cannot be configured"],
    );
}

#[test]
fn settings_deleted_by_a_patch_are_not_imported() {
    let flannel = document("KubeFlannelCNIConfig", "$patch: delete");
    assert_imports(
        &[&control_plane_with(&flannel)],
        &["networkAddon:\n    type: none"],
        &["$patch"],
        &[],
    );
    let key = "node-role.kubernetes.io/control-plane";
    let taint = format!("taints: {{{key}: {{$patch: delete}}}}");
    let taint = document("KubeNodeConfig", &taint);
    assert_imports(
        &[&control_plane_with(&taint)],
        &["allowSchedulingOnControlPlanes: true"],
        &["taints"],
        &[],
    );
    let security = document(
        "KubeAdmissionControlConfig",
        "name: PodSecurity\n$patch: delete",
    );
    assert_imports(
        &[&control_plane_with(&security)],
        &[],
        &["PodSecurity", "admission"],
        &["deletes KubeAdmissionControlConfig"],
    );
    let label =
        "labels: {node.kubernetes.io/exclude-from-external-load-balancers: {$patch: delete}}";
    assert_imports(
        &[&control_plane_with(&document("KubeNodeConfig", label))],
        &["excludeControlPlanesFromLoadBalancers: false"],
        &["allowScheduling", "exclude-from"],
        &[],
    );
    // The patch deletes an existing document, whether that is in the same file or in an earlier
    // file.
    let there = document(
        "KubeAdmissionControlConfig",
        "name: PodSecurity\nconfiguration: {apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration}",
    );
    for files in [
        vec![control_plane_with(&(there.clone() + &security))],
        vec![control_plane_with(&there), security.clone()],
    ] {
        let files: Vec<_> = files.iter().map(String::as_str).collect();
        assert_imports(&files, &[], &["PodSecurity"], &[]);
    }
    assert_imports(&[&control_plane_with(&there)], &["PodSecurity"], &[], &[]);
    let odd = document("KubeNodeConfig", "labels: {$patch: remove}");
    assert_rejected(
        &[&control_plane_with(&odd)],
        &["unknown $patch directive", "use delete to remove the value"],
    );
}

const CONFIG: &str = "version: v1alpha1
machine:
  type: controlplane
  token: abcdef.0123456789abcdef
  certSANs: [one.example]
  sysctls: {vm.swappiness: \"10\", net.core.somaxconn: \"1024\"}
  network:
    hostname: cp1
    nameservers: [192.0.2.53]
    interfaces:
      - {interface: eth0, mtu: 9000, addresses: [192.0.2.11/24], routes: [{gateway: 192.0.2.1}]}
      - {interface: eth1, dhcp: true}
cluster:
  clusterName: home
  controlPlane: {endpoint: \"https://192.0.2.11:6443\"}
  network: {podSubnets: [10.244.0.0/16]}
  apiServer: {extraArgs: {v: \"2\", profiling: \"false\"}}
";

#[test]
fn patch_file_is_merged_into_the_config_like_talosctl_does() {
    let patch = "machine:
  install: {diskSelector: {serial: S64GNX0T123456}}
  certSANs: [two.example, one.example]
  sysctls: {vm.swappiness: {$patch: delete}, fs.inotify.max_user_watches: \"1048576\"}
  network:
    hostname: cp2
    interfaces:
      - {interface: eth0, mtu: 1500}
      - {interface: eth1, $patch: delete}
cluster:
  network: {podSubnets: [10.42.0.0/16]}
  apiServer: {extraArgs: {v: [\"4\"]}}
";
    let has = [
        "hostname: cp2",
        "serial: S64GNX0T123456",
        "mtu: 1500",
        "192.0.2.11/24",
        "one.example",
        "two.example",
        "somaxconn",
        "max_user_watches",
        "podSubnet: \"10.42.0.0/16\"",
        "profiling",
    ];
    let lacks = ["swappiness", "eth1", "10.244.0.0", "cp1"];
    assert_imports(&[CONFIG, patch], &has, &lacks, &[]);
    // The order of the files does not matter.
    assert_imports(&[patch, CONFIG], &has, &lacks, &[]);
    // An error points to the file and line that contain the invalid value.
    let wrong = "machine:\n  network:\n    nameservers: [nowhere]\n";
    assert_rejected(
        &[CONFIG, wrong],
        &["b.yaml:3:", "machine.network.nameservers"],
    );
    let unknown = "machine:\n  frobnicate: 1\n";
    assert_imports(
        &[CONFIG, unknown],
        &[],
        &[],
        &["b.yaml:2:3 machine.frobnicate"],
    );
    assert_rejected(&[CONFIG, CONFIG], &["import one machine at a time"]);
    let listed = "- {op: replace, path: /machine/network/hostname, value: cp2}\n";
    assert_rejected(
        &[CONFIG, listed],
        &["b.yaml:1:1", "JSON patch", "talosctl machineconfig patch"],
    );
    assert_rejected(
        &["machine: {type: worker}\n", "$patch: delete\nmachine: {}\n"],
        &[],
    );
}

#[test]
fn patch_replace_directive_overwrites_mappings_and_lists() {
    let patch = "machine:\n  sysctls: {$patch: replace, vm.max_map_count: \"262144\"}\n  certSANs: [{$patch: replace}, two.example]\n";
    assert_imports(
        &[CONFIG, patch],
        &["vm.max_map_count", "two.example"],
        &["somaxconn", "one.example", "$patch"],
        &[],
    );
}

#[test]
fn imports_bonds_on_link_gateways_routing_rules_and_vlans() {
    let bond = "name: bond0\nlinks: [eth0, eth1]\nbondMode: 802.3ad\naddresses: [{address: 192.0.2.11/24}]\nroutes: [{gateway: 192.0.2.1}]";
    assert_imports(
        &[&control_plane_with(&document("BondConfig", bond))],
        &["name: eth0", "name: eth1", "802.3ad"],
        &[],
        &[],
    );

    let alone =
        "name: eth0\naddresses: [{address: 192.0.2.11/32}]\nroutes: [{gateway: 198.51.100.1}]";
    assert_imports(
        &[&control_plane_with(&document("LinkConfig", alone))],
        &["onLink: true"],
        &[],
        &[],
    );
    let by_route = "name: eth0\naddresses: [{address: 192.0.2.11/32}]\nroutes: [{destination: 198.51.100.1/32}, {gateway: 198.51.100.1}]";
    assert_imports(
        &[&control_plane_with(&document("LinkConfig", by_route))],
        &["198.51.100.1/32"],
        &["onLink"],
        &[],
    );

    let second = "name: eth1\naddresses: [{address: 198.51.100.23/24}]\nroutes: [{gateway: 198.51.100.1, table: \"100\"}]";
    let rule = |fields: &str| document("RoutingRuleConfig", &format!("name: \"1000\"\n{fields}"));
    let links = document("LinkConfig", &STATIC_LINK.replace("ring0", "eth0"))
        + &document("LinkConfig", second);
    let text = control_plane_with(&(links.clone() + &rule("src: 198.51.100.0/24\ntable: \"100\"")));
    let (config, report, _) = import(&[&text]).unwrap();
    let config = parse_and_validate(config.as_bytes()).unwrap().config;
    let interfaces = &config.network().interfaces;
    assert!(interfaces[0].rules.is_empty(), "{report}");
    let rule_made = &interfaces[1].rules[0];
    assert_eq!((rule_made.table, rule_made.priority), (100, Some(1000)));
    for other in [
        "src: 198.51.100.0/24\ntable: main",
        "iifName: eth0\nsrc: 198.51.100.0/24\ntable: \"100\"",
        "table: \"100\"",
    ] {
        assert_imports(
            &[&control_plane_with(&(links.clone() + &rule(other)))],
            &[],
            &["routingRules"],
            &["RoutingRuleConfig.name: "],
        );
    }

    // A VLAN without an address, as used for a secondary pod network, is imported too.
    let vlan = "name: eth0.68\nvlanID: 68\nparent: eth0";
    let text = control_plane_with(
        &(document("LinkConfig", &STATIC_LINK.replace("ring0", "eth0"))
            + &document("VLANConfig", vlan)),
    );
    assert_imports(&[&text], &["id: 68"], &[], &[]);
}

#[test]
fn proxy_and_registry_passwords_go_into_the_secrets_not_the_config() {
    let environment = "variables: {https_proxy: 'http://nodes:S3cret%25@proxy.example:8080/', no_proxy: 10.0.0.0/8}";
    let mirror =
        "name: docker.io\nendpoints: [{url: https://harbor.example/v2/hub, overridePath: true}]";
    let auth = "name: harbor.example\nusername: robot\npassword: hidden1";
    let text = control_plane_with(
        &(document("EnvironmentConfig", environment)
            + &document("RegistryMirrorConfig", mirror)
            + &document("RegistryAuthConfig", auth)),
    );
    let (config, report, credentials) = import(&[&text]).unwrap();
    assert!(
        config.contains("https: \"http://proxy.example:8080/\""),
        "{config}"
    );
    for secret in ["S3cret", "hidden1"] {
        assert!(
            !config.contains(secret) && !report.contains(secret),
            "{config}\n{report}"
        );
    }
    assert!(
        report.contains("under proxy in the ClusterSecrets"),
        "{report}"
    );

    let new = generate::generate_secrets_yaml(std::time::SystemTime::now()).unwrap();
    let mut secrets = parse_secrets_file(new.expose().as_bytes()).unwrap();
    assert_eq!(
        credentials.add_missing_to_secrets(&mut secrets),
        ["proxy", "registries"]
    );
    let text = generate::render_secrets_yaml(&secrets);
    let secrets = parse_secrets_file(text.expose().as_bytes()).unwrap();
    let proxy = secrets.proxy.as_ref().unwrap();
    assert_eq!(
        (proxy.username.as_str(), proxy.password.expose()),
        ("nodes", "S3cret%")
    );
    // Only the mirror gets its password.
    let [(host, mirror)] = Vec::from_iter(&secrets.registries)[..] else {
        panic!("{:?}", secrets.registries)
    };
    assert_ne!(host, "docker.io");
    assert_eq!(mirror.scope, Some(machine_config::CredentialScope::Host));
    let hub = mirror.user.as_ref().unwrap();
    assert_eq!(
        (hub.username.as_str(), hub.password.expose()),
        ("robot", "hidden1")
    );
    // Credentials that the secrets already contain are not overwritten.
    let mut again = secrets.clone();
    assert!(credentials.add_missing_to_secrets(&mut again).is_empty() && again == secrets);
    assert!(credentials.describe_conflicts(&again).is_empty());
    again
        .registries
        .values_mut()
        .for_each(|entry| entry.scope = None);
    assert_eq!(credentials.describe_conflicts(&again).len(), 1);
}

#[test]
fn kubelet_rotate_server_certificates_becomes_server_tls_bootstrap() {
    let text = control_plane_with("").replace(
        "{type: controlplane}",
        "{type: controlplane, kubelet: {extraArgs: {rotate-server-certificates: true}}}",
    );
    assert_imports(
        &[&text],
        &["serverTLSBootstrap: true"],
        &["rotate-server"],
        &[],
    );
}

#[test]
fn imports_the_machine_config_resource_of_a_running_talos_node() {
    let inside = control_plane_with("").replace('\n', "\n    ");
    let printed = format!(
        "node: 192.0.2.11\nmetadata:\n    type: MachineConfigs.config.talos.dev\n    id: v1alpha1\nspec: |\n    {inside}"
    );
    assert_imports(&[&printed], &["hostname: cp1"], &[], &[]);
    let wrong = printed.replace("hostname: cp1", "hostname: c_p");
    assert_rejected(&[&wrong], &["a.yaml:12:"]);
}

#[test]
fn unlisted_nics_use_dhcp_if_no_interface_has_a_default_route() {
    let interfaces = |more: &str| {
        let storage = "{interface: eth1, addresses: [10.9.0.11/24]}";
        let all = format!("{{type: controlplane, network: {{interfaces: [{storage}{more}]}}}}");
        control_plane_with("").replace("{type: controlplane}", &all)
    };
    assert_imports(
        &[&interfaces("")],
        &["name: \"e*\"", "dhcp: true"],
        &[],
        &["use DHCP, as in Talos"],
    );
    assert_imports(
        &[&interfaces(", {interface: eth0, dhcp: true}")],
        &["eth0"],
        &["e*"],
        &[],
    );
}

#[test]
fn error_identifies_templates_scripts_and_files_of_other_tools() {
    for (text, what) in [
        (
            "clusterName: a\ntalosVersion: v1.12.1\nnodes: []\ncluster: {}\n",
            "is a talhelper cluster config",
        ),
        (
            "cluster: {id: a}\ntrustdinfo: {token: b}\ncerts: {}\n",
            "is a Talos secrets bundle",
        ),
        (
            "machine:\n  type: {{ kind }}\n",
            "is an unrendered template, not valid YAML",
        ),
        (
            "{% for node in nodes %}\nmachine: {}\n{% endfor %}\n",
            "is an unrendered template, not valid YAML",
        ),
        ("#!/bin/sh\ntalosctl gen config\n", "is a script"),
        (
            "machine: {type: \"ENC[AES256_GCM,data:x]\"}\nsops: {mac: a}\n",
            "is encrypted with SOPS",
        ),
    ] {
        assert_rejected(&[text], &[what]);
    }
}

#[test]
fn registry_mirror_override_path_is_kept_only_if_all_endpoints_set_it() {
    let mirror = |more: &str| {
        let endpoint = "{url: 'https://cache.example.com/dockerhub', overridePath: true}";
        let fields = format!("name: docker.io\nendpoints: [{endpoint}{more}]");
        control_plane_with(&document("RegistryMirrorConfig", &fields))
    };
    assert_imports(&[&mirror("")], &["overridePath: true"], &[], &[]);
    let mixed = mirror(", {url: 'https://other.example.com'}");
    assert_imports(&[&mixed], &[], &["overridePath"], &["gets /v2 appended"]);
}

#[test]
fn untainted_control_plane_is_imported_with_allow_scheduling_on_control_planes() {
    let labels = "labels: {node-role.kubernetes.io/control-plane: ''}";
    let allowed = ["allowSchedulingOnControlPlanes: true"];
    let untainted = control_plane_with(&document("KubeNodeConfig", labels));
    assert_imports(
        &[&untainted],
        &allowed,
        &[],
        &["exclude-from-external-load-balancers"],
    );
    let tainted = untainted + "taints: {node-role.kubernetes.io/control-plane: NoSchedule}\n";
    assert_imports(&[&tainted], &[], &allowed, &[]);
}

#[test]
fn imported_kubernetes_version_omits_the_patch_number() {
    let minor = ["kubernetesVersion: v1.37\n"];
    let pinned = control_plane_with(&document(
        "KubeletConfig",
        "image: ghcr.io/siderolabs/kubelet:v1.37.2",
    ));
    assert_imports(&[&pinned], &minor, &[], &["is imported as v1.37"]);
    assert_imports(&[&control_plane_with("")], &minor, &[], &[]);
}

#[test]
fn unsupported_nic_selector_is_rejected_at_the_selector() {
    let condition = r#"link.driver == "igc" && mac(link.permanent_addr).startsWith("52:54:")"#;
    let alias = document(
        "LinkAliasConfig",
        &format!("name: ring0\nselector: {{match: '{condition}'}}"),
    );
    assert_rejected(
        &[
            &control_plane_with(&document("LinkConfig", STATIC_LINK)),
            &alias,
        ],
        &[
            "b.yaml:5:",
            "LinkAliasConfig.selector.match",
            "so the interface at a.yaml:",
            "link.driver == alone",
        ],
    );
    let bond = document(
        "BondConfig",
        "name: bond0\nlinks: [ring0]\nbondMode: active-backup",
    ) + &document("DHCPv4Config", "name: bond0");
    let errors = import(&[&control_plane_with(&bond), &alias]).unwrap_err();
    assert!(
        errors.contains("b.yaml:5:") && !errors.contains("BondConfig"),
        "{errors}"
    );
}

#[test]
fn register_with_taints_is_imported_and_nvidia_module_and_user_volume_are_reported() {
    let patch = "machine:\n  kernel: {modules: [{name: nvidia_uvm}, {name: nvme_tcp}]}\n  kubelet:\n    extraConfig:\n      \
                 registerWithTaints: [{key: example.com/gpu, value: 'true', effect: NoSchedule}]\n";
    let volume =
        "name: longhorn\nprovisioning: {diskSelector: {match: system_disk}, minSize: 200GiB}";
    assert_imports(
        &[
            &control_plane_with(&document("UserVolumeConfig", volume)),
            patch,
        ],
        &["taints:", "example.com/gpu", "nvme_tcp", "extensions:"],
        &["nvidia_uvm", "registerWithTaints"],
        &[
            "the extension nvidia replaces this",
            "use the directory /var/mnt/longhorn",
        ],
    );
}

#[test]
fn firewall_rule_with_an_exception_is_reported_and_opens_no_port() {
    let rule = "name: metrics\nportSelector: {ports: [9123], protocol: tcp}\n\
                ingress: [{subnet: 198.51.100.0/24, except: 198.51.100.7/32}]";
    assert_imports(
        &[&control_plane_with(&document("NetworkRuleConfig", rule))],
        &[],
        &["9123", "198.51.100.0/24"],
        &["this rule is not imported"],
    );
}

#[test]
fn firewall_rule_admits_exactly_its_sources() {
    let import = |sources: &str| {
        let rule =
            format!("name: admin\nportSelector: {{ports: [9123], protocol: tcp}}\n{sources}");
        control_plane_with(&document("NetworkRuleConfig", &rule))
    };
    assert_imports(&[&import("")], &[], &["9123"], &["only closes ports"]);
    let restricted = import("ingress: [{subnet: 198.51.100.0/24}]");
    assert_imports(&[&restricted], &["allowCluster: false"], &[], &[]);
}

#[test]
fn tpm_encryption_is_imported_and_other_key_types_are_explained() {
    let volume = |name: &str, keys: &str| {
        let fields = format!("name: {name}\nencryption: {{provider: luks2, keys: [{keys}]}}");
        document("VolumeConfig", &fields)
    };
    let tpm = volume("STATE", "{slot: 0, tpm: {}}")
        + &volume("EPHEMERAL", "{slot: 0, tpm: {}, lockToState: true}");
    assert_imports(
        &[&control_plane_with(&tpm)],
        &["unlock: tpm"],
        &[],
        &["not a stolen machine"],
    );
    let legacy = control_plane_with("").replace(
        "{type: controlplane}",
        "{type: controlplane, systemDiskEncryption: {state: {provider: luks2, keys: [{slot: 0, \
         tpm: {}}]}}}",
    );
    assert_imports(&[&legacy], &["unlock: tpm"], &[], &["not a stolen machine"]);

    let others = "{slot: 0, nodeID: {}}, {slot: 1, static: {passphrase: correct-horse}}, {slot: 2, kms: {endpoint: kms.lan}}";
    let others = control_plane_with(&volume("STATE", others));
    let reasons = [
        "the UUID is not a secret",
        "static disk passphrase",
        "key management server",
    ];
    assert_imports(&[&others], &[], &["encryption:", "correct-horse"], &reasons);
    assert!(!import(&[&others]).unwrap().1.contains("correct-horse"));
}

#[test]
fn talos_extensions_and_their_modules_become_extensions_where_there_is_an_equivalent() {
    let patch = "machine:
  install:
    extensions:
      - image: ghcr.io/siderolabs/i915-ucode:20240115
      - image: ghcr.io/siderolabs/gvisor:20231214.0-v1.6.4@sha256:0a
      - image: ghcr.io/siderolabs/xen-guest-agent:0.4.0
      - image: ghcr.io/siderolabs/iscsi-tools:v0.1.4
  kernel:
    modules: [{name: i915}, {name: zfs, parameters: [zfs_arc_max=1024]}, {name: apex}]
";
    assert_imports(
        &[&control_plane_with(""), patch],
        &["intel-gpu", "gvisor", "zfs zfs_arc_max=1024"],
        &["i915", "apex", "xen"],
        &[
            "no equivalent of this Talos extension",
            "machine.iscsi.enabled",
            "apex is not in the OS image",
        ],
    );
}

#[test]
fn ethernet_config_becomes_offloads_and_rings_of_the_aliased_nic() {
    let alias = "name: uplink\nselector: {match: 'link.driver == \"e1000e\"'}";
    let ethernet = "name: uplink\nfeatures: {tx-tcp-segmentation: false}\nrings: {rx: 4096}\nchannels: {rx: 4}";
    let documents = document("EthernetConfig", ethernet) + &document("LinkAliasConfig", alias);
    assert_imports(
        &[&control_plane_with(&documents)],
        &["driver: e1000e", "tx-tcp-segmentation: false", "rx: 4096"],
        &["interfaces:", "uplink"],
        &["channels"],
    );
}

#[test]
fn disk_selector_replaces_the_install_disk() {
    let install = "machine: {install: {disk: /dev/sda, diskSelector: {model: Acme X1}}}";
    let files = [&control_plane_with(""), install];
    assert_imports(
        &files,
        &["Acme X1"],
        &["/dev/sda"],
        &["Talos ignores this path"],
    );
    let path_only = "machine: {install: {disk: /dev/sda}}";
    assert_imports(
        &[&control_plane_with(""), path_only],
        &["/dev/sda"],
        &[],
        &[],
    );
}

#[test]
fn settings_without_an_equivalent_are_explained_and_keep_the_rest_of_their_document() {
    let volume = |fields: &str| {
        format!(
            "name: data\nprovisioning: {{diskSelector: {{match: 'disk.serial == \"S1\"'}}, {fields}}}"
        )
    };
    for (kind, fields, kept, reported) in [
        (
            "UserVolumeConfig",
            volume("maxSize: 80%"),
            "/var/mnt/data",
            "uses the whole disk",
        ),
        (
            "UserVolumeConfig",
            "name: a\nvolumeType: directory".to_owned(),
            "cp1",
            "DirectoryOrCreate",
        ),
        (
            "TimeSyncConfig",
            "ntp: {servers: [time.example], useNTS: true}".to_owned(),
            "time.example",
            "not authenticated",
        ),
        (
            "DHCPv4Config",
            "name: eth1\nignoreRoutes: true".to_owned(),
            "eth1",
            "routeMetric",
        ),
    ] {
        let text = control_plane_with(&document(kind, &fields));
        assert_imports(&[&text], &[kept], &[], &[reported]);
    }
}

#[test]
fn only_custom_component_images_are_reported() {
    for (repository, is_reported) in [("ghcr.io/siderolabs", false), ("registry.example", true)] {
        let image = format!("machine: {{kubelet: {{image: '{repository}/kubelet:v1.37.0'}}}}");
        let (_, report, _) = import(&[&control_plane_with(""), &image]).unwrap();
        assert_eq!(
            report.contains("custom component images"),
            is_reported,
            "{report}"
        );
    }
}

#[test]
fn bond_keeps_its_mac_address() {
    let bond = "name: bond0\nlinks: [eth0, eth1]\nbondMode: active-backup\n\
                hardwareAddr: '52:54:00:00:00:07'\naddresses: [{address: 192.0.2.11/24}]";
    let text = control_plane_with(&document("BondConfig", bond));
    assert_imports(&[&text], &["macAddress", "52:54:00:00:00:07"], &[], &[]);
}

#[test]
fn authentication_config_keeps_its_issuers_and_allows_the_health_probes() {
    let fields = "configuration:\n  anonymous: {enabled: false}\n  jwt: [{issuer: {url: 'https://id.example', \
                  audiences: [k]}, claimMappings: {username: {claim: sub, prefix: ''}}}]";
    let text = control_plane_with(&document("KubeAuthenticationConfig", fields));
    assert_imports(
        &[&text],
        &["id.example", "/livez", "/readyz"],
        &[],
        &["anonymous access"],
    );
}
