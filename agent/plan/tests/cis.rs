//! Checks the results in `docs/operations/cis.md` (the CIS Kubernetes Benchmark) against the
//! rendered files and arguments.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod support;

use std::collections::BTreeMap;

use machine_plan::render::files::RenderedFile;
use serde_json::Value;

const PAGE: &str = include_str!("../../../docs/operations/cis.md");
const DEFAULT_CONFIG: &str = include_str!("golden/v1.37.3-controlplane/config.yaml");

/// The sections of benchmark version 1.12, each with its number of controls.
#[rustfmt::skip]
const SECTIONS: [(&str, usize); 16] = [
    ("1.1", 21), ("1.2", 30), ("1.3", 7), ("1.4", 2), ("2", 7), ("3.1", 3), ("3.2", 2), ("4.1", 10), ("4.2", 14), ("4.3", 1),
    ("5.1", 13), ("5.2", 12), ("5.3", 2), ("5.4", 2), ("5.5", 1), ("5.6", 4),
];

/// A control plane's files.
struct Machine(Vec<RenderedFile>);

impl Machine {
    fn from_config(config: &str) -> Self {
        Self(support::files(&support::config(config)))
    }

    fn file(&self, end: &str) -> &RenderedFile {
        self.0.iter().find(|file| file.path.ends_with(end)).unwrap()
    }

    fn yaml(&self, end: &str) -> Value {
        serde_saphyr::from_str(self.file(end).content.expose()).unwrap()
    }

    /// Returns the value of a static pod's argument, or an empty string if the argument is not set.
    fn argument(&self, pod: &str, name: &str) -> String {
        let pod = self.yaml(&format!("/{pod}.yaml"));
        let mut words = pod["spec"]["containers"][0]["command"]
            .as_array()
            .unwrap()
            .iter();
        let value = words.find_map(|word| word.as_str()?.strip_prefix(&format!("--{name}=")));
        value.unwrap_or_default().to_owned()
    }

    /// Returns whether the machine meets a control, or `None` if files and arguments cannot show
    /// that.
    fn meets(&self, control: &str) -> Option<bool> {
        let private = |end| self.file(end).mode == 0o600;
        let api = |name| self.argument("kube-apiserver", name);
        let manager = |name| self.argument("kube-controller-manager", name);
        let scheduler = |name| self.argument("kube-scheduler", name);
        let etcd = |name| self.argument("etcd", name);
        let set = |value: String| !value.is_empty();
        let has = |list: String, word| list.split(',').any(|one| one == word);
        let least = |value: String, least| value.parse().is_ok_and(|value: u32| value >= least);
        let strong = |suite: &str| {
            suite.starts_with("TLS_ECDHE_")
                && (suite.contains("_GCM_") || suite.contains("_CHACHA20_"))
        };
        let kubelet = self.yaml("/kubelet/config.yaml");
        Some(match control {
            "1.1.1" => private("/kube-apiserver.yaml"),
            "1.1.3" => private("/kube-controller-manager.yaml"),
            "1.1.5" => private("/kube-scheduler.yaml"),
            "1.1.7" => private("/etcd.yaml"),
            "1.1.9" => private(".conflist"),
            "1.2.2" => !set(api("token-auth-file")),
            "1.2.3" => has(api("enable-admission-plugins"), "DenyServiceExternalIPs"),
            "1.2.4" => set(api("kubelet-client-certificate")) && set(api("kubelet-client-key")),
            "1.2.5" => set(api("kubelet-certificate-authority")),
            "1.2.6" => !has(api("authorization-mode"), "AlwaysAllow"),
            "1.2.7" => has(api("authorization-mode"), "Node"),
            "1.2.8" => has(api("authorization-mode"), "RBAC"),
            "1.2.10" => !has(api("enable-admission-plugins"), "AlwaysAdmit"),
            "1.2.12" => !has(api("disable-admission-plugins"), "ServiceAccount"),
            "1.2.13" => !has(api("disable-admission-plugins"), "NamespaceLifecycle"),
            "1.2.14" => has(api("enable-admission-plugins"), "NodeRestriction"),
            "1.2.15" => api("profiling") == "false",
            "1.2.16" => set(api("audit-log-path")),
            "1.2.17" => least(api("audit-log-maxage"), 30),
            "1.2.18" => least(api("audit-log-maxbackup"), 10),
            "1.2.19" => least(api("audit-log-maxsize"), 100),
            "1.2.21" => api("service-account-lookup") != "false",
            "1.2.22" => set(api("service-account-key-file")),
            "1.2.23" => set(api("etcd-certfile")) && set(api("etcd-keyfile")),
            "1.2.24" => set(api("tls-cert-file")) && set(api("tls-private-key-file")),
            "1.2.25" => set(api("client-ca-file")),
            "1.2.26" => set(api("etcd-cafile")),
            "1.2.29" => api("tls-cipher-suites").split(',').all(strong),
            "1.2.30" => api("service-account-extend-token-expiration") == "false",
            "1.3.1" => set(manager("terminated-pod-gc-threshold")),
            "1.3.2" => manager("profiling") == "false",
            "1.3.3" => manager("use-service-account-credentials") == "true",
            "1.3.4" => set(manager("service-account-private-key-file")),
            "1.3.5" => set(manager("root-ca-file")),
            "1.3.6" => !has(
                manager("feature-gates"),
                "RotateKubeletServerCertificate=false",
            ),
            "1.3.7" => manager("bind-address") == "127.0.0.1",
            "1.4.1" => scheduler("profiling") == "false",
            "1.4.2" => scheduler("bind-address") == "127.0.0.1",
            "2.1" => set(etcd("cert-file")) && set(etcd("key-file")),
            "2.2" => etcd("client-cert-auth") == "true",
            "2.3" => etcd("auto-tls") != "true",
            "2.4" => set(etcd("peer-cert-file")) && set(etcd("peer-key-file")),
            "2.5" => etcd("peer-client-cert-auth") == "true",
            "2.6" => etcd("peer-auto-tls") != "true",
            "2.7" => {
                set(etcd("trusted-ca-file")) && etcd("trusted-ca-file") != api("client-ca-file")
            }
            "3.2.1" => set(api("audit-policy-file")),
            "4.1.9" => private("/kubelet/config.yaml"),
            "4.2.1" => kubelet["authentication"]["anonymous"]["enabled"] == false,
            "4.2.2" => kubelet["authorization"]["mode"] == "Webhook",
            "4.2.3" => kubelet["authentication"]["x509"]["clientCAFile"].is_string(),
            "4.2.4" => kubelet["readOnlyPort"].as_u64().unwrap_or(0) == 0,
            "4.2.5" => kubelet["streamingConnectionIdleTimeout"].is_null(),
            "4.2.6" => kubelet["makeIPTablesUtilChains"] != false,
            "4.2.7" => !self
                .file("flags.env")
                .content
                .expose()
                .contains("--hostname-override"),
            "4.2.8" => kubelet["eventRecordQPS"].is_null(),
            "4.2.10" => kubelet["rotateCertificates"] == true,
            "4.2.11" => kubelet["featureGates"]["RotateKubeletServerCertificate"] != false,
            "4.2.12" => kubelet["tlsCipherSuites"]
                .as_array()
                .is_some_and(|all| all.iter().all(|one| one.as_str().is_some_and(strong))),
            "4.2.13" => kubelet["podPidsLimit"].is_u64(),
            "4.2.14" => kubelet["seccompDefault"] == true,
            _ => return None,
        })
    }
}

/// Returns the documented result of each control.
fn documented_results() -> BTreeMap<&'static str, &'static str> {
    let mut results = BTreeMap::new();
    for row in PAGE.lines().filter_map(|line| line.strip_prefix("| ")) {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        if row.starts_with(|first: char| first.is_ascii_digit()) {
            for control in cells[0].split(", ") {
                assert_eq!(
                    results.insert(control, cells[2]),
                    None,
                    "control {control} is listed twice"
                );
            }
        }
    }
    results
}

#[test]
fn every_cis_control_has_a_documented_result() {
    let of = |(section, count)| (1..=count).map(move |control| format!("{section}.{control}"));
    let mut controls: Vec<_> = SECTIONS.into_iter().flat_map(of).collect();
    controls.sort();
    assert_eq!(
        documented_results().into_keys().collect::<Vec<_>>(),
        controls
    );
}

#[test]
fn documented_cis_results_match_the_rendered_files() {
    let patch = PAGE.split("```yaml\n").nth(1).unwrap();
    let (patch, _) = patch.split_once("```").unwrap();
    let (machine, cluster) = patch.split_once("cluster:\n").unwrap();
    let patched = DEFAULT_CONFIG.replacen("machine:\n", machine, 1) + cluster;
    let machines = [
        Machine::from_config(DEFAULT_CONFIG),
        Machine::from_config(&patched),
    ];
    for (control, result) in documented_results() {
        let expected = match result {
            "met ✓" => [Some(true); 2],
            "yours ✓" => [Some(false), Some(true)],
            "differs ✓" => [Some(false); 2],
            "met" | "yours" | "differs" => [None; 2],
            _ => panic!("control {control}: unknown result {result}"),
        };
        let actual = machines.each_ref().map(|machine| machine.meets(control));
        assert_eq!(
            actual, expected,
            "control {control}, by default and with the documented patch"
        );
    }
}
