//! Imports the manifests and ConfigMaps that kubeadm has generated, with keys that each test creates.

mod cas;
mod host_etcd;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use data_encoding::BASE64;

use super::*;
use crate::{ImportError, ImportOptions, import_talos_secrets, import_talos_takeover};

const PKI: &str = "/etc/kubernetes/pki";
const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

struct OldCluster {
    manifests: Vec<InputFile>,
    files: BTreeMap<String, String>,
    live: LiveCluster,
    options: ImportOptions,
    has_etcd_dir: bool,
    etcd_config: Option<InputFile>,
}

fn input(name: &str, text: &str) -> InputFile {
    InputFile {
        name: name.to_owned(),
        bytes: text.into(),
    }
}

fn problems<T: std::fmt::Debug>(result: Result<T, ImportError>) -> String {
    format!("{:?}", result.unwrap_err().problems)
}

/// Returns the shared patch of the cluster file.
fn patch(imported: &ImportedConfig) -> Value {
    let text = takeover_cluster_file(imported, "secrets.yaml");
    assert!(text.ends_with("\nmachines:\n"), "{text}");
    parse_expanding_aliases(&text, &mut Vec::new())[0].to_helm_json()["config"].clone()
}

fn args(component: &Value) -> Vec<String> {
    let line = |arg: &Value| {
        format!(
            "{}={}",
            arg["name"].as_str().unwrap(),
            arg["value"].as_str().unwrap()
        )
    };
    entries(&component["extraArgs"]).map(line).collect()
}

impl OldCluster {
    fn new(version: &str) -> Self {
        let folder = format!(
            "{}/../plan/tests/conformance/kubeadm-{version}",
            env!("CARGO_MANIFEST_DIR")
        );
        let read = |name: &str| std::fs::read_to_string(format!("{folder}/{name}")).unwrap();
        let mut documents = Vec::new();
        let objects = read("objects/ConfigMap.json");
        for object in serde_json::Deserializer::from_str(&objects).into_iter::<Value>() {
            let object = object.unwrap();
            for key in ["ClusterConfiguration", "kubelet", "config.conf"] {
                documents.extend(object["data"][key].as_str().map(|text| input(key, text)));
            }
        }
        let text = machine_config::generate::generate_secrets_yaml(SystemTime::now()).unwrap();
        let secrets = machine_config::parse_secrets_file(text.expose().as_bytes()).unwrap();
        let mut files = BTreeMap::new();
        for (name, ca) in [
            ("ca", secrets.kubernetes_ca),
            ("front-proxy-ca", secrets.front_proxy_ca),
            ("etcd/ca", secrets.etcd_ca),
        ] {
            let ca = ca.unwrap();
            files.insert(format!("{PKI}/{name}.crt"), ca.issuing_certificate);
            files.insert(
                format!("{PKI}/{name}.key"),
                ca.key.unwrap().expose().to_owned(),
            );
        }
        let pair = secrets.service_account.unwrap();
        files.insert(format!("{PKI}/sa.pub"), pair.public);
        files.insert(
            format!("{PKI}/sa.key"),
            pair.key.unwrap().expose().to_owned(),
        );
        let node = json!({
            "metadata": { "name": "cp1", "labels": { CONTROL_PLANE_KEY: "", EXCLUDE_FROM_LB_LABEL: "" } },
            "spec": { "taints": [{ "key": CONTROL_PLANE_KEY }] },
            "status": { "addresses": [{ "type": "InternalIP", "address": "192.0.2.11" }] },
        });
        let names = [
            "kube-apiserver.yaml",
            "kube-controller-manager.yaml",
            "kube-scheduler.yaml",
            "etcd.yaml",
        ];
        Self {
            manifests: names.map(|name| input(name, &read(name))).to_vec(),
            files,
            has_etcd_dir: false,
            etcd_config: None,
            live: LiveCluster {
                server: "https://192.0.2.10:6443".to_owned(),
                version: format!("v{version}"),
                etcd_version: Some("3.6.8".to_owned()),
                nodes: vec![node],
                documents,
                has_kube_proxy: true,
                has_core_dns: true,
            },
            options: ImportOptions {
                cluster_id: "abcdef01".to_owned(),
                ..ImportOptions::default()
            },
        }
    }

    fn add_api_server_flags(&mut self, flags: &[&str]) {
        let text = std::str::from_utf8(&self.manifests[0].bytes).unwrap();
        let lines = format!("    - {}\n    image:", flags.join("\n    - "));
        self.manifests[0].bytes = text.replace("    image:", &lines).into_bytes();
    }

    fn add_file(&mut self, name: &str, text: &str) {
        self.files
            .insert(format!("/etc/kubernetes/{name}"), text.to_owned());
    }

    fn with_copy<T>(&self, import: impl FnOnce(&KubeadmCopy<'_>) -> T) -> T {
        let read = |path: &str| {
            self.files
                .get(path)
                .cloned()
                .map(Secret::new)
                .ok_or_else(|| "not found".to_owned())
        };
        import(&KubeadmCopy {
            manifests: &self.manifests,
            read: &read,
            has_etcd_dir: self.has_etcd_dir,
            etcd_config: self.etcd_config.as_ref(),
        })
    }

    fn import(&self) -> Result<ImportedConfig, ImportError> {
        self.with_copy(|copy| import_kubeadm_takeover(copy, &self.live, &self.options))
    }

    fn secrets_in_years(&self, years: u64) -> Result<Secret, ImportError> {
        let now = SystemTime::now() + Duration::from_secs(years * 365 * 86_400);
        self.with_copy(|copy| import_kubeadm_secrets(copy, &self.live, now))
    }
}

#[test]
fn kubeadm_defaults_need_no_extra_settings() {
    for version in ["1.35.12", "1.36.8", "1.37.3"] {
        let config = patch(&OldCluster::new(version).import().unwrap());
        let mut expected = json!({
            "controlPlaneEndpoint": "192.0.2.10:6443",
            "kubernetesVersion": format!("v{}", &version[..4]),
            "networking": { "podSubnet": "10.244.0.0/16", "serviceSubnet": "10.96.0.0/12", "dnsDomain": "cluster.local" },
            "networkAddon": { "type": "none" },
            "takeover": {
                "from": "kubeadm",
                "machines": [{ "name": "cp1", "address": "192.0.2.11", "role": "controlplane" }],
                "etcdVersion": "3.6",
            },
        });
        if version == "1.37.3" {
            // Since 1.37, kubeadm stores the default mode explicitly.
            expected["proxy"] = json!({ "mode": "iptables" });
        }
        assert_eq!(config["cluster"], expected);
    }
}

#[test]
fn edited_manifest_supplies_flags_issuers_and_certificate_names() {
    let mut old = OldCluster::new("1.36.8");
    old.add_api_server_flags(&[
        "--event-ttl",
        "3h",
        "--service-account-issuer=https://id.example",
    ]);
    old.add_file(
        "pki/apiserver.crt",
        include_str!("../../tests/takeover/apiserver.crt"),
    );
    let imported = old.import().unwrap();
    let config = patch(&imported);
    let api_server = &config["cluster"]["apiServer"];
    assert_eq!(
        args(api_server),
        [
            "service-account-issuer=https://kubernetes.default.svc.cluster.local",
            "event-ttl=3h",
            "service-account-issuer=https://id.example"
        ]
    );
    assert_eq!(api_server["certSANs"], json!(["api.example"]));
    assert!(problems(old.secrets_in_years(0)).contains("another cluster"));
}

#[test]
fn files_are_embedded_with_the_files_that_they_name() {
    let mut old = OldCluster::new("1.36.8");
    let policy = include_str!("../../tests/takeover/audit.yaml");
    old.add_api_server_flags(&[
        "--audit-policy-file=/etc/kubernetes/audit.yaml",
        "--admission-control-config-file=/etc/kubernetes/admission.yaml",
    ]);
    old.add_file("audit.yaml", policy);
    old.add_file(
        "admission.yaml",
        "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins: [{name: \
         EventRateLimit, path: plugins/limits.yaml}]\n",
    );
    assert!(problems(old.import()).contains("--file /etc/kubernetes/plugins/limits.yaml=FILE"));
    old.add_file("plugins/limits.yaml", "limits: []\n");
    let config = patch(&old.import().unwrap());
    let api_server = &config["cluster"]["apiServer"];
    assert_eq!(api_server["auditPolicy"], policy);
    assert_eq!(
        api_server["files"],
        json!({ "limits.yaml": "limits: []\n" })
    );
    assert!(
        api_server["admissionConfiguration"]
            .as_str()
            .unwrap()
            .contains("/etc/kubernetes/files/limits.yaml")
    );
}

#[test]
fn missing_api_server_file_fails_the_import() {
    for flag in [
        "authorization-config",
        "authorization-webhook-config-file",
        "admission-control-config-file",
        "audit-policy-file",
        "oidc-ca-file",
    ] {
        let mut old = OldCluster::new("1.36.8");
        old.add_api_server_flags(&[&format!("--{flag}=/srv/policy")]);
        assert!(
            problems(old.import()).contains("--file /srv/policy=FILE"),
            "{flag}"
        );
    }
}

#[test]
fn manifest_supplies_the_url_of_its_api_server() {
    let mut old = OldCluster::new("1.36.8");
    let url = |old: &OldCluster| advertised_api_server_url(&old.manifests);
    assert_eq!(url(&old).unwrap(), "https://192.0.2.10:6443");
    old.add_api_server_flags(&["--advertise-address=2001:db8::1", "--secure-port=8443"]);
    assert_eq!(url(&old).unwrap(), "https://[2001:db8::1]:8443");
    old.add_api_server_flags(&["--advertise-address=0.0.0.0"]);
    assert_eq!(url(&old), None);
}

#[test]
fn endpoint_on_loopback_is_reported() {
    let mut old = OldCluster::new("1.36.8");
    let has_note =
        |old: &OldCluster| format!("{:?}", old.import().unwrap().notes).contains("on loopback");
    assert!(!has_note(&old));
    old.live
        .documents
        .retain(|document| document.name != "ClusterConfiguration");
    old.live.server = "https://127.0.0.1:6443".to_owned();
    assert!(has_note(&old));
}

#[test]
fn node_must_report_an_address_of_its_own() {
    let mut old = OldCluster::new("1.36.8");
    old.options.virtual_ip = Some("192.0.2.11".to_owned());
    assert!(problems(old.import()).contains("192.0.2.11, which is the virtual IP"));

    let mut old = OldCluster::new("1.36.8");
    let mut twin = old.live.nodes[0].clone();
    twin["metadata"]["name"] = "cp2".into();
    old.live.nodes.push(twin);
    assert!(problems(old.import()).contains("which is the address of the Node cp1"));
}

#[test]
fn file_below_usr_must_be_supplied() {
    let path = "/usr/share/ca-certificates/corp.crt";
    let mut old = OldCluster::new("1.36.8");
    old.add_api_server_flags(&[
        "--oidc-issuer-url=https://id.example",
        "--oidc-client-id=k",
        &format!("--oidc-ca-file={path}"),
    ]);
    assert!(problems(old.import()).contains(&format!("--file {path}=FILE")));
    let pem = old.files[&format!("{PKI}/ca.crt")].clone();
    old.files.insert(path.to_owned(), pem);
    let flags = args(&patch(&old.import().unwrap())["cluster"]["apiServer"]);
    assert!(flags.contains(&"oidc-ca-file=/etc/kubernetes/files/corp.crt".to_owned()));
}

#[test]
fn credentials_are_embedded_only_on_request() {
    let mut old = OldCluster::new("1.36.8");
    old.add_api_server_flags(&["--token-auth-file=/etc/kubernetes/tokens.csv"]);
    old.add_file("tokens.csv", "hunter2,ann,1\n");
    let message = problems(old.import());
    assert!(message.contains("credentials") && !message.contains("hunter2"));
    old.options.files.insert(
        "/etc/kubernetes/tokens.csv".to_owned(),
        "hunter2,ann,1\n".to_owned(),
    );
    assert!(old.import().unwrap().config.contains("hunter2"));
}

#[test]
fn external_etcd_kube_vip_and_missing_addons_are_detected() {
    let mut old = OldCluster::new("1.36.8");
    old.manifests[3] = input(
        "kube-vip.yaml",
        "metadata: {name: kube-vip}\nspec:\n  containers:\n  - env: [{name: cp_enable, value: \
         'true'}, {name: vip_arp, value: 'True'}, {name: address, value: 192.0.2.10}]\n",
    );
    old.files.remove(&format!("{PKI}/etcd/ca.key"));
    assert!(problems(old.import()).contains("no manifest for etcd"));
    old.add_api_server_flags(&["--etcd-servers=https://192.0.2.31:2379"]);
    (
        old.live.etcd_version,
        old.live.has_kube_proxy,
        old.live.has_core_dns,
    ) = (None, false, false);
    let config = patch(&old.import().unwrap());
    let cluster = &config["cluster"];
    assert_eq!(
        cluster["etcd"]["external"]["endpoints"][0],
        "https://192.0.2.31:2379"
    );
    assert_eq!(cluster["virtualIP"]["address"], "192.0.2.10");
    assert_eq!(cluster["takeover"]["virtualIPReleased"], json!(false));
    assert_eq!(cluster["proxy"], json!({ "enabled": false }));
    assert_eq!(cluster["dns"], json!({ "enabled": false }));

    old.options.virtual_ip = Some("192.0.2.10".to_owned());
    old.import().unwrap();
    old.options.virtual_ip = Some("192.0.2.100".to_owned());
    assert!(problems(old.import()).contains("kube-vip announces 192.0.2.10,"));
}

#[test]
fn unusable_keys_and_versions_are_refused() {
    let mut old = OldCluster::new("1.36.8");
    old.secrets_in_years(0).unwrap();
    assert!(problems(old.secrets_in_years(11)).contains("expired"));
    old.add_api_server_flags(&["--encryption-provider-config=/etc/kubernetes/enc.yaml"]);
    assert!(problems(old.secrets_in_years(0)).contains("enc.yaml: not found"));
    old.add_file(
        "enc.yaml",
        "kind: EncryptionConfiguration\nresources: [{resources: [secrets], providers: [{kms: \
         {name: vault}}]}]\n",
    );
    assert!(problems(old.secrets_in_years(0)).contains("KMS"));
    old.files.remove("/etc/kubernetes/pki/etcd/ca.key");
    assert!(problems(old.secrets_in_years(0)).contains("etcd/ca.key"));
    old.live.version = "v1.30.2".to_owned();
    old.live.etcd_version = Some("3.5.12".to_owned());
    let message = problems(old.import());
    assert!(
        message.contains("v1.30.2 is not supported") && message.contains("3.5.12 is not supported")
    );
}

#[test]
fn talos_keeps_its_keys_and_issuer_but_not_the_settings_of_one_machine() {
    let old = OldCluster::new("1.36.8");
    let mut files = vec![input(
        "controlplane.yaml",
        include_str!("../../tests/documents/talos/controlplane.yaml"),
    )];
    let now = SystemTime::now();
    assert!(problems(import_talos_secrets(&files, now)).contains("cluster.ca.crt is missing"));
    let pem = |name: &str| BASE64.encode(old.files[&format!("{PKI}/{name}")].as_bytes());
    let ca = |name: &str| json!({ "crt": pem(&format!("{name}.crt")), "key": pem(&format!("{name}.key")) });
    let keys = json!({ "cluster": {
        "ca": ca("ca"), "aggregatorCA": ca("front-proxy-ca"), "etcd": { "ca": ca("etcd/ca") },
        "serviceAccount": { "key": pem("sa.key") }, "secretboxEncryptionSecret": KEY,
    }});
    files.push(input("keys.yaml", &format!("{keys:#}")));
    let secrets = import_talos_secrets(&files, now).unwrap();
    assert!(secrets.expose().contains("key2") && secrets.expose().contains(KEY));

    let config = patch(&import_talos_takeover(&files, &old.live, &old.options).unwrap());
    assert_eq!(
        args(&config["cluster"]["apiServer"]),
        [
            "service-account-issuer=https://10.0.0.10:6443",
            "api-audiences=https://10.0.0.10:6443",
            "tls-min-version=VersionTLS13",
            "anonymous-auth=false"
        ]
    );
    assert_eq!(config["cluster"]["virtualIP"]["address"], "10.0.0.10");
    assert!(!config.to_string().contains("10.0.0.11") && config["machine"]["install"].is_null());

    files.push(input(
        "mesh.yaml",
        "apiVersion: v1alpha1\nkind: KubeSpanConfig\nenabled: true\n",
    ));
    assert!(problems(import_talos_secrets(&files, now)).contains("KubeSpan"));
}

#[test]
fn rejected_flag_fails_the_import_only_if_it_is_a_security_setting() {
    for flags in [
        "--enable-admission-plugins=NodeRestriction,AlwaysPullImages",
        "--authorization-mode=RBAC",
        "--anonymous-auth=false --oidc-issuer-url=https://id.example --oidc-client-id=k",
    ] {
        let mut old = OldCluster::new("1.36.8");
        old.add_api_server_flags(&flags.split(' ').collect::<Vec<_>>());
        assert!(problems(old.import()).contains("cannot omit"), "{flags}");
    }
    let mut old = OldCluster::new("1.36.8");
    old.add_api_server_flags(&["--bind-address=192.0.2.11"]);
    assert!(format!("{:?}", old.import().unwrap().skipped).contains("bind-address"));
}

#[test]
fn name_resolution_settings_of_a_pod_are_reported() {
    for (setting, expected) in [
        (
            "hostAliases: [{ip: 192.0.2.50, hostnames: [id.example]}]",
            true,
        ),
        ("dnsPolicy: ClusterFirstWithHostNet", true),
        ("dnsConfig: {nameservers: [192.0.2.53]}", true),
        ("dnsPolicy: ClusterFirst", false),
    ] {
        let mut old = OldCluster::new("1.36.8");
        let text = std::str::from_utf8(&old.manifests[0].bytes).unwrap();
        let edited = text.replace("\nspec:\n", &format!("\nspec:\n  {setting}\n"));
        old.manifests[0].bytes = edited.into_bytes();
        let skipped = format!("{:?}", old.import().unwrap().skipped);
        assert_eq!(
            skipped.contains("machine.network.hosts"),
            expected,
            "{setting}"
        );
    }
}

#[test]
fn kubelet_ca_in_another_directory_follows_the_cluster_ca() {
    let mut old = OldCluster::new("1.36.8");
    old.add_api_server_flags(&[
        "--client-ca-file=/etc/kubernetes/ssl/ca.crt",
        "--kubelet-certificate-authority=/etc/kubernetes/ssl/ca.crt",
    ]);
    assert_eq!(
        args(&patch(&old.import().unwrap())["cluster"]["apiServer"]),
        ["kubelet-certificate-authority=/etc/kubernetes/pki/ca.crt"]
    );
}

fn import_talos_with(api_server: &str, document: &str) -> Result<ImportedConfig, ImportError> {
    let old = OldCluster::new("1.36.8");
    let mut text = format!(
        "version: v1alpha1\nmachine: {{type: controlplane}}\ncluster:\n  clusterName: \
         demo\n  controlPlane: {{endpoint: 'https://192.0.2.10:6443'}}\n  apiServer: \
         {api_server}\n"
    );
    if !document.is_empty() {
        text += &format!("---\napiVersion: v1alpha1\n{document}\n");
    }
    import_talos_takeover(&[input("talos.yaml", &text)], &old.live, &old.options)
}

#[test]
fn implicit_settings_of_talos_are_kept() {
    let imported = import_talos_with(
        "{extraArgs: {enable-admission-plugins: PodNodeSelector, authorization-mode: RBAC}}",
        "kind: KubeAuthenticationConfig\nconfiguration: {kind: AuthenticationConfiguration, anonymous: {enabled: true}}",
    );
    let config = patch(&imported.unwrap());
    let api_server = &config["cluster"]["apiServer"];
    assert_eq!(
        args(api_server)[..2],
        [
            "enable-admission-plugins=NodeRestriction,PodNodeSelector",
            "authorization-mode=Node,RBAC"
        ]
    );
    let file = |field: &str| api_server[field].as_str().unwrap().to_owned();
    assert_eq!(config["cluster"]["proxy"]["mode"], "nftables");
    assert!(file("auditPolicy").contains("level: Metadata"));
    assert_eq!(
        file("authenticationConfiguration").matches("kind:").count(),
        1
    );
}

#[test]
fn controllers_of_talos_are_added_to_the_default_controllers() {
    let sections = "{}\n  controllerManager: {extraArgs: {controllers: bootstrapsigner}}";
    let config = patch(&import_talos_with(sections, "").unwrap());
    let flags = args(&config["cluster"]["controllerManager"]);
    let expected = "controllers=*,tokencleaner,bootstrapsigner".to_owned();
    assert!(flags.contains(&expected), "{flags:?}");
}

#[test]
fn unsupported_security_settings_of_talos_fail_the_import() {
    for (api_server, document) in [
        ("{authorizationConfig: [{type: Webhook, name: policy}]}", ""),
        (
            "{extraArgs: {oidc-issuer-url: 'https://id.example', oidc-client-id: k}}",
            "",
        ),
        (
            "{}",
            "kind: KubeAuthorizerConfig\nname: policy\ntype: Webhook",
        ),
        (
            "{}",
            "kind: KubeAuthenticationConfig\nconfiguration: {anonymous: {enabled: false}}",
        ),
    ] {
        let message = problems(import_talos_with(api_server, document));
        assert!(message.contains("cannot omit"), "{message}");
    }
}

#[test]
fn talos_requires_tls_1_3_only_from_version_1_14() {
    let text = "version: v1alpha1\nmachine: {type: controlplane}\ncluster:\n  clusterName: \
        demo\n  controlPlane: {endpoint: 'https://192.0.2.10:6443'}\n";
    for (os, expected) in [("Talos (v1.13.2)", false), ("Talos (v1.14.0)", true)] {
        let mut old = OldCluster::new("1.36.8");
        old.live.nodes[0]["status"]["nodeInfo"] = json!({ "osImage": os });
        let imported = import_talos_takeover(&[input("talos.yaml", text)], &old.live, &old.options);
        let flags = args(&patch(&imported.unwrap())["cluster"]["apiServer"]);
        let has_flag = flags.contains(&"tls-min-version=VersionTLS13".to_owned());
        assert_eq!(has_flag, expected, "{os}");
    }
}

#[test]
fn kubelet_file_of_kubespray_replaces_the_config_map() {
    let mut old = OldCluster::new("1.36.8");
    old.add_file(
        "kubelet-config.yaml",
        "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\naddress: 192.0.2.11\n\
         kubeletCgroups: /system.slice/kubelet.service\nseccompDefault: true\nmaxPods: 250\n",
    );
    let config = patch(&old.import().unwrap());
    assert_eq!(
        config["machine"]["kubelet"]["extraConfig"],
        json!({ "seccompDefault": true, "maxPods": 250 })
    );
    old.add_file("kubelet-config.yaml", "kind: [");
    assert!(problems(old.import()).contains("kubelet-config.yaml"));
}

#[test]
fn version_that_no_release_contains_gets_a_note() {
    for (version, expected) in [("1.35.12", true), ("1.36.8", false)] {
        let notes = OldCluster::new(version).import().unwrap().notes;
        assert_eq!(
            format!("{notes:?}").contains("no release contains"),
            expected
        );
    }
}

#[test]
fn issuer_or_webhook_without_a_ca_gets_a_note() {
    let has_note = |flags: &[&str], file: &str| {
        let mut old = OldCluster::new("1.36.8");
        old.add_api_server_flags(flags);
        old.add_file("file.yaml", file);
        format!("{:?}", old.import().unwrap().notes).contains("machine.trustedCAs")
    };
    let oidc = [
        "--oidc-issuer-url=https://id.example",
        "--oidc-client-id=k",
        "--oidc-ca-file=/etc/kubernetes/pki/ca.crt",
    ];
    assert!(has_note(&oidc[..2], "") && !has_note(&oidc, ""));

    let webhook = ["--authentication-token-webhook-config-file=/etc/kubernetes/file.yaml"];
    let kubeconfig = |more: &str| {
        format!("clusters: [{{name: a, cluster: {{server: 'https://id.example'{more}}}}}]\n")
    };
    assert!(has_note(&webhook, &kubeconfig("")));
    let with_ca = kubeconfig(", certificate-authority-data: YQ==");
    assert!(!has_note(&webhook, &with_ca));

    assert!(has_note(
        &["--authentication-config=/etc/kubernetes/file.yaml"],
        "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\njwt:\n\
         - issuer: {url: 'https://id.example', audiences: [k]}\n  \
         claimMappings: {username: {claim: sub, prefix: ''}}\n"
    ));
}
