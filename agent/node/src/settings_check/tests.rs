//! Runs the check mode of the real binaries. `KUBERNETES_MINOR` selects their version.

mod real {
    mod manual;

    use std::path::{Path, PathBuf};
    use std::time::{Duration, SystemTime};

    use machine_config::Role;
    use machine_config::generate::{
        ClusterGenerationInput, ConfigPatch, NodeHostnameAndRole, generate_node_documents,
    };
    use machine_pki::Secret;
    use machine_plan::render::settings_check::{CheckFindings, SettingsCheck, settings_checks};
    use machine_plan::upgrade::minor_versions::PinnedVersions;
    use serde_json::{Value, json};
    use tempfile::TempDir;

    use super::super::{check_with_image, sandbox};
    use crate::testing::{cluster, kubernetes_version};

    /// The part of an OS image's `/usr` that checks use, and a cluster's secrets.
    struct Image {
        usr: TempDir,
        secrets: machine_config::ClusterSecrets,
    }

    impl Image {
        fn new() -> Self {
            let binaries = std::env::var_os("KUBERNETES_BINARIES");
            let binaries = PathBuf::from(binaries.expect("run this test with `just adapters`"));
            // Hard links need the same file system.
            let usr = tempfile::tempdir_in(binaries.parent().unwrap()).unwrap();
            for (name, path) in [
                ("kubelet", "lib/kubernetes/bin/kubernetes"),
                ("etcd", "bin/etcd"),
            ] {
                let link = usr.path().join(path);
                std::fs::create_dir_all(link.parent().unwrap()).unwrap();
                std::fs::hard_link(binaries.join(name).canonicalize().unwrap(), link).unwrap();
            }
            let secrets = cluster::documents("192.0.2.1").0;
            Self { usr, secrets }
        }

        /// Returns the checks of a control plane with these patches, which `validate` must accept.
        fn checks(&self, patches: &[Value]) -> Vec<SettingsCheck> {
            let patch = |patch: &Value| ConfigPatch {
                name: patch.to_string(),
                text: Secret::new(patch.to_string()),
                target: None,
            };
            let input = ClusterGenerationInput {
                name: "demo".to_owned(),
                endpoint: "192.0.2.1".to_owned(),
                kubernetes_version: kubernetes_version(),
                nodes: vec![NodeHostnameAndRole {
                    hostname: "cp1".to_owned(),
                    role: Role::ControlPlane,
                }],
                patches: patches.iter().map(patch).collect(),
                ..ClusterGenerationInput::default()
            };
            let documents = generate_node_documents(&input, &self.secrets, SystemTime::now());
            let text = documents.unwrap_or_else(|error| panic!("{error}"))[0].to_yaml_stream();
            let bundle = machine_config::parse_and_validate(text.expose().as_bytes()).unwrap();
            let version: machine_config::KubernetesVersion = kubernetes_version().parse().unwrap();
            let config = PinnedVersions::default().resolve_versions(bundle.config, &version.into());
            // As a container machine, kubelet accepts a host with cgroup v1.
            settings_checks(&config, None, &self.secrets, true)
        }

        fn findings(&self, patches: &[Value]) -> CheckFindings {
            let checks = self.checks(patches);
            assert!(!checks.is_empty(), "{patches:?} needs no check");
            check_with_image(self.usr.path(), &checks)
        }

        /// Asserts that the value of `section` is refused in `field`, with a message that has `words`.
        fn assert_refused(&self, section: &str, cases: &[(Value, &str, &str)]) {
            for (settings, field, words) in cases {
                let patch = in_section(section, settings);
                let found = self.findings(&[patch]);
                let [refusal] = &found.refused[..] else {
                    panic!("{settings}: {found:?}");
                };
                assert_eq!(refusal.field, format!("{section}{field}"), "{refusal}");
                assert!(refusal.message.contains(words), "{settings}: {refusal}");
            }
        }
    }

    fn in_section(section: &str, settings: &Value) -> Value {
        let names = section.rsplit('.');
        names.fold(settings.clone(), |value, name| json!({name: value}))
    }

    fn file(kind: &str, content: &str) -> String {
        let group = match kind {
            "Policy" => "audit.k8s.io",
            "KubeSchedulerConfiguration" => "kubescheduler.config.k8s.io",
            _ => "apiserver.config.k8s.io",
        };
        format!("apiVersion: {group}/v1\nkind: {kind}\n{content}\n")
    }

    fn authentication(issuer: &str, mappings: &str) -> String {
        let jwt = format!(
            "jwt: [{{issuer: {{url: 'https://id.example', audiences: [k], {issuer}}}, \
             claimMappings: {{{mappings}}}}}]"
        );
        file("AuthenticationConfiguration", &jwt)
    }

    const USERNAME: &str = "username: {claim: sub, prefix: ''}";

    fn pod_security(fields: &str) -> String {
        let plugins = format!(
            "plugins: [{{name: PodSecurity, configuration: {{kind: PodSecurityConfiguration, \
             apiVersion: pod-security.admission.config.k8s.io/v1, {fields}}}}}]"
        );
        file("AdmissionConfiguration", &plugins)
    }

    #[test]
    fn api_server_refuses_its_flags() {
        let flag = |name: &str, value: &str| json!({"extraArgs": {name: value}});
        let with_file = json!({
            "extraArgs": {"oidc-signing-algs": "ES256"},
            "authenticationConfiguration": authentication("", USERNAME),
        });
        let cases = [
            (
                flag("oidc-issuer-url", "https://id.example"),
                ".extraArgs.oidc-issuer-url",
                "together",
            ),
            (
                flag("tls-min-version", "TLS1.3"),
                ".extraArgs.tls-min-version",
                "unknown tls version",
            ),
            (
                flag("livez-grace-period", "-1s"),
                ".extraArgs.livez-grace-period",
                "negative",
            ),
            (
                with_file,
                ".extraArgs.oidc-signing-algs",
                "mutually exclusive",
            ),
        ];
        Image::new().assert_refused("cluster.apiServer", &cases);
    }

    #[test]
    fn api_server_refuses_its_files() {
        let (login, audit) = ("authenticationConfiguration", "auditPolicy");
        let group = format!("{USERNAME}, group: {{claim: groups, prefix: ''}}");
        let rule = "rules: [{level: None, nonResourceURLs: [healthz]}]";
        let authorizers = "authorizers: [{type: Node, name: node}, {type: RBAC, name: rbac}, \
             {type: Webhook, name: hook}]";
        let cases = [
            (
                login,
                authentication("certificateAuthority: /etc/ca.pem", USERNAME),
                "certificateAuthority",
            ),
            (
                login,
                authentication("", "username: {expression: claims.email}"),
                "email_verified",
            ),
            (login, authentication("", &group), "unknown field"),
            (audit, file("Policy", rule), "nonResourceURLs"),
            (
                "admissionConfiguration",
                pod_security("exemptions: {namespaces: [Kube_System]}"),
                "Kube_System",
            ),
            (
                "authorizationConfiguration",
                file("AuthorizationConfiguration", authorizers),
                "webhook",
            ),
        ];
        let fields = cases.each_ref().map(|(field, ..)| format!(".{field}"));
        let cases: Vec<_> = (cases.iter().zip(&fields))
            .map(|((name, text, words), field)| (json!({*name: text}), field.as_str(), *words))
            .collect();
        Image::new().assert_refused("cluster.apiServer", &cases);
    }

    #[test]
    fn kubelet_refuses_its_fields_and_flags() {
        let fields = |fields| json!({"extraConfig": fields});
        let reserved = json!({
            "system-reserved": "memory=512Mi",
            "enforce-node-allocatable": "pods,system-reserved",
        });
        let cases = [
            (
                fields(json!({"maxPods": -5})),
                ".extraConfig.maxPods",
                "negative",
            ),
            (
                fields(json!({"containerLogMaxFiles": 1})),
                ".extraConfig.containerLogMaxFiles",
                "greater than 1",
            ),
            (
                fields(json!({"serializeImagePulls": true, "maxParallelImagePulls": 3})),
                ".extraConfig.maxParallelImagePulls",
                "cannot be larger than 1",
            ),
            (
                fields(json!({"shutdownGracePeriodCriticalPods": "60s"})),
                ".extraConfig.shutdownGracePeriodCriticalPods",
                "shutdownGracePeriod {30s}",
            ),
            (
                fields(json!({"kubeReserved": {"cpu": "9000"}})),
                ".extraConfig.kubeReserved",
                "CPUs",
            ),
            (
                json!({"extraArgs": reserved}),
                ".extraArgs.enforce-node-allocatable",
                "systemReservedCgroup",
            ),
        ];
        Image::new().assert_refused("machine.kubelet", &cases);
    }

    #[test]
    fn other_components_refuse_their_settings() {
        let image = Image::new();
        let scheduler = |content| json!({"config": file("KubeSchedulerConfiguration", content)});
        let plugin = "profiles: [{plugins: {score: {enabled: [{name: Nobody}]}}}]";
        let cases = [
            (
                scheduler("percentageOfNodesToScore: 200"),
                ".config",
                "percentageOfNodesToScore",
            ),
            (scheduler(plugin), ".config", "Nobody"),
        ];
        image.assert_refused("cluster.scheduler", &cases);
        let controllers = json!({"extraArgs": {"controllers": "*,nobody"}});
        let deadline = json!({"extraArgs": {"leader-elect-renew-deadline": "30s"}});
        let late = (
            deadline,
            ".extraArgs.leader-elect-renew-deadline",
            "leaseDuration",
        );
        image.assert_refused("cluster.scheduler", std::slice::from_ref(&late));
        let cases = [(controllers, ".extraArgs.controllers", "nobody"), late];
        image.assert_refused("cluster.controllerManager", &cases);
        let mode = json!({"extraArgs": {"auto-compaction-mode": "hourly"}});
        let cases = [(mode, ".extraArgs.auto-compaction-mode", "hourly")];
        image.assert_refused("cluster.etcd", &cases);
        let period = json!({"extraConfig": {"iptables": {"minSyncPeriod": "2m"}}});
        let cases = [(period, ".extraConfig.iptables", "MinSyncPeriod")];
        image.assert_refused("cluster.proxy", &cases);
    }

    #[test]
    fn all_components_accept_correct_settings_without_reaching_the_servers_they_name() {
        let webhook = "apiVersion: v1\nkind: Config\ncurrent-context: a\n\
             clusters: [{name: a, cluster: {server: 'https://192.0.2.9'}}]\n\
             contexts: [{name: a, context: {cluster: a}}]\n";
        let patch = json!({
            "machine": {"kubelet": {
                "extraArgs": {"cloud-provider": "external"},
                "extraConfig": {"maxParallelImagePulls": 3, "evictionHard": {"memory.available": "5%"}},
            }},
            "cluster": {
                "apiServer": {
                    "authenticationConfiguration": authentication("", USERNAME).replace("id.example", "192.0.2.9"),
                    "admissionConfiguration": pod_security("defaults: {enforce: baseline}"),
                    "auditPolicy": file("Policy", "rules: [{level: Metadata}]"),
                    "tracingConfiguration": file("TracingConfiguration", "endpoint: 192.0.2.9:4317"),
                    "files": {"audit.conf": webhook},
                    "extraArgs": {"audit-webhook-config-file": "/etc/kubernetes/files/audit.conf"},
                },
                "controllerManager": {"extraArgs": {"cloud-provider": "external"}},
                "scheduler": {"config": file("KubeSchedulerConfiguration", "percentageOfNodesToScore: 50")},
                "etcd": {"extraArgs": {"listen-metrics-urls": "http://0.0.0.0:2381"}},
                "proxy": {"mode": "ipvs", "extraConfig": {"ipvs": {"strictARP": true}}},
            },
        });
        let image = Image::new();
        assert_eq!(image.checks(std::slice::from_ref(&patch)).len(), 6);
        assert_eq!(image.findings(&[patch]), CheckFindings::default());
    }

    #[test]
    fn check_reads_extra_volumes_and_changes_nothing_in_them() {
        let image = Image::new();
        let volume = tempfile::tempdir_in("/var/tmp").unwrap();
        let findings = || {
            let settings = json!({
                "extraVolumes": [{"name": "own", "hostPath": volume.path(), "mountPath": "/etc/own"}],
                "extraArgs": {"audit-policy-file": "/etc/own/audit.yaml", "audit-log-path": "/etc/own/log"},
            });
            let found = image.findings(&[in_section("cluster.apiServer", &settings)]);
            (found.refused.len(), found.not_checked.len())
        };
        let write = |text: &str| {
            let path = volume.path().join("audit.yaml");
            crate::durable::write_atomically(&path, text.as_bytes(), 0o600).unwrap();
        };
        assert_eq!(findings(), (0, 1), "the file may appear later");
        write(&file("Policy", "rules: [{level: Everything}]"));
        assert_eq!(findings(), (1, 0));
        write(&file("Policy", "rules: [{level: None}]"));
        assert_eq!(findings(), (0, 0));
        assert_eq!(volume.path().read_dir().unwrap().count(), 1);
    }

    #[test]
    fn check_without_a_result_is_a_warning() {
        let image = Image::new();
        let settings = json!({"extraArgs": {"tls-min-version": "TLS1.3"}});
        let mut patches = vec![in_section("cluster.apiServer", &settings)];
        let reason = |patches: &[Value], usr: &Path, seconds| {
            let checks = image.checks(patches);
            let verdicts = sandbox::run_all(&checks, usr, Duration::from_secs(seconds));
            let mut found = CheckFindings::new(&checks, &verdicts);
            assert_eq!(found.refused, []);
            found.not_checked.remove(0).message
        };
        let usr = image.usr.path();
        assert!(reason(&patches, usr, 0).ends_with("no result within 0 s"));
        assert!(reason(&patches, &usr.join("bin"), 10).contains("no check mode"));
        patches.push(json!({"cluster": {"image": "registry.example"}}));
        assert!(reason(&patches, usr, 10).contains("selects a registry"));
    }
}
