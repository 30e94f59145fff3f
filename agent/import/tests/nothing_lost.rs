//! Property tests: the importer never silently drops a value of a kubeadm document, and no input
//! makes it panic.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

mod support;

use std::sync::LazyLock;

use machine_config::parse_and_validate;
use machine_import::{ImportedConfig, import_kubeadm};
use proptest::prelude::*;
use serde_json::{Map, Value};
use support::{corpus_files, input_file, parse_options};

/// Fragments of documents, by kind. Each `$` is replaced with a unique word, and each `%` with a
/// unique number.
#[rustfmt::skip]
const PARTS: &[(&str, &str)] = &[
    ("Init", r#"{"bootstrapTokens":[{"token":"$","description":"$","ttl":"$","groups":["$"]}]}"#),
    ("Init", r#"{"certificateKey":"$"}"#),
    ("Init", r#"{"dryRun":true}"#),
    ("Init", r#"{"localAPIEndpoint":{"advertiseAddress":"192.168.9.2"}}"#),
    ("Init", r#"{"localAPIEndpoint":{"bindPort":"%"}}"#),
    ("Init", r#"{"nodeRegistration":{"name":"$"}}"#),
    ("Init", r#"{"nodeRegistration":{"criSocket":"/$"}}"#),
    ("Init", r#"{"nodeRegistration":{"imagePullPolicy":"$","imagePullSerial":false}}"#),
    ("Init", r#"{"nodeRegistration":{"ignorePreflightErrors":["$","$"]}}"#),
    ("Init", r#"{"nodeRegistration":{"kubeletExtraArgs":{"v":"$","node-ip":"192.168.9.1","config-dir":"/$"}}}"#),
    ("Init", r#"{"nodeRegistration":{"kubeletExtraArgs":{"node-labels":"$=x","hostname-override":"$","cluster-domain":"$"}}}"#),
    ("Init", r#"{"nodeRegistration":{"kubeletExtraArgs":{"register-with-taints":"$=a:NoExecute","--odd":"$","root-dir":"/$"}}}"#),
    ("Init", r#"{"nodeRegistration":{"taints":[{"key":"$","value":"$","effect":"NoExecute","timeAdded":"$"}]}}"#),
    ("Init", r#"{"patches":{"directory":"/$"},"skipPhases":["$"]}"#),
    ("Init", r#"{"timeouts":{"discovery":"%s","etcdAPICall":"%s","tlsBootstrap":"%s"}}"#),
    ("Cluster", r#"{"clusterName":"$"}"#),
    ("Cluster", r#"{"certificatesDir":"/$","encryptionAlgorithm":"$"}"#),
    ("Cluster", r#"{"certificateValidityPeriod":"%h","caCertificateValidityPeriod":"%h"}"#),
    ("Cluster", r#"{"imageRepository":"$.example/k8s"}"#),
    ("Cluster", r#"{"imageRepository":"k8s.gcr.io"}"#),
    ("Cluster", r#"{"useHyperKubeImage":true}"#),
    ("Cluster", r#"{"featureGates":{"A":true,"IPv6DualStack":true}}"#),
    ("Cluster", r#"{"dns":{"type":"$","imageRepository":"$","imageTag":"$","disabled":true}}"#),
    ("Cluster", r#"{"proxy":{"disabled":true}}"#),
    ("Cluster", r#"{"networking":{"dnsDomain":"$.example"}}"#),
    ("Cluster", r#"{"networking":{"podSubnet":"10.77.0.0/16","serviceSubnet":"10.78.0.0/16"}}"#),
    ("Cluster", r#"{"apiServer":{"certSANs":["$","192.168.9.3"],"timeoutForControlPlane":"%s"}}"#),
    ("Cluster", r#"{"apiServer":{"extraArgs":[{"name":"v","value":"$"},{"name":"v","value":"$","more":"$"},{"name":"etcd-servers","value":"$"}]}}"#),
    ("Cluster", r#"{"apiServer":{"extraEnvs":[{"name":"$","value":"$"}]}}"#),
    ("Cluster", r#"{"apiServer":{"extraVolumes":[{"name":"$","hostPath":"/$","mountPath":"/$","readOnly":true,"pathType":"File","odd":"$"}]}}"#),
    ("Cluster", r#"{"controllerManager":{"extraArgs":{"v":"$","cluster-name":"$","allocate-node-cidrs":"false"}}}"#),
    ("Cluster", r#"{"scheduler":{"extraArgs":{"v":"$","port":"%","kubeconfig":"/$"},"extraEnvs":[{"name":"$"}]}}"#),
    ("Cluster", r#"{"scheduler":{"extraVolumes":[{"name":"$","hostPath":"/$","mountPath":"/$"}]}}"#),
    ("Cluster", r#"{"etcd":{"local":{"dataDir":"/$","imageTag":"$","imageRepository":"$","serverCertSANs":["$"],"peerCertSANs":["$"]}}}"#),
    ("Cluster", r#"{"etcd":{"local":{"extraArgs":{"v":"$","name":"$","data-dir":"/$"},"extraEnvs":[{"name":"$"}]}}}"#),
    ("Cluster", r#"{"etcd":{"external":{"endpoints":["https://$.example:2379"],"caFile":"/$","certFile":"/$","keyFile":"/$"}}}"#),
    ("Kubelet", r#"{"maxPods":"%","registryPullQPS":"%","logging":{"verbosity":"%","format":"$"}}"#),
    ("Kubelet", r#"{"evictionHard":{"memory.available":"$","nodefs.available":"$"}}"#),
    ("Kubelet", r#"{"featureGates":{"Odd":true},"failSwapOn":false}"#),
    ("Kubelet", r#"{"authentication":{"x509":{"clientCAFile":"/$"},"anonymous":{"enabled":true}}}"#),
    ("Kubelet", r#"{"cgroupDriver":"$","tlsCertFile":"/$","staticPodPath":"/$","clusterDomain":"$"}"#),
    ("Kubelet", r#"{"clusterDNS":["192.168.9.53"],"tlsCipherSuites":["$","$"],"address":"$"}"#),
    ("Kubelet", r#"{"shutdownGracePeriod":"0s","maxopenfiles":"$","memoryReservationPolicy":"$"}"#),
    ("Proxy", r#"{"mode":"$","iptables":{"masqueradeAll":true,"syncPeriod":"%s"}}"#),
    ("Proxy", r#"{"conntrack":{"min":"%"},"nodePortAddresses":["$"],"clusterCIDR":"$"}"#),
];

/// Fixed values that are not unique, so finding them in the config would prove nothing.
const NON_UNIQUE_VALUES: [&str; 3] = ["NoExecute", "File", "v1.33.0"];

/// Replaces each `$` and `%` with a unique value.
fn with_unique_values(value: &Value, next: &mut u32) -> Value {
    let mut number = || {
        *next += 1;
        *next
    };
    match value {
        Value::String(text) if text == "%" => Value::from(number()),
        Value::String(text) => {
            let text = text.replacen('$', &format!("m{}", number()), 1);
            Value::from(text.replacen('%', &number().to_string(), 1))
        }
        Value::Array(entries) => entries
            .iter()
            .map(|e| with_unique_values(e, next))
            .collect(),
        Value::Object(fields) => {
            let field =
                |(name, value): (&String, &Value)| (name.clone(), with_unique_values(value, next));
            Value::Object(fields.iter().map(field).collect())
        }
        other => other.clone(),
    }
}

fn merge(into: &mut Value, part: Value) {
    match (into, part) {
        (Value::Object(into), Value::Object(part)) => {
            for (name, value) in part {
                match into.get_mut(&name) {
                    Some(there) => merge(there, value),
                    None => drop(into.insert(name, value)),
                }
            }
        }
        (Value::Array(into), Value::Array(part)) => into.extend(part),
        (into, part) => *into = part,
    }
}

fn count_mappings(value: &Value) -> usize {
    match value {
        Value::Object(fields) => 1 + fields.values().map(count_mappings).sum::<usize>(),
        Value::Array(entries) => entries.iter().map(count_mappings).sum(),
        _ => 0,
    }
}

/// Returns the nth mapping of a document, so that an unknown field can be inserted into it.
fn nth_mapping(value: &mut Value, nth: usize) -> Option<&mut Map<String, Value>> {
    let mut nth = nth;
    if nth == 0 && value.is_object() {
        return value.as_object_mut();
    }
    let children: Vec<&mut Value> = match value {
        Value::Object(fields) => {
            nth -= 1;
            fields.values_mut().collect()
        }
        Value::Array(entries) => entries.iter_mut().collect(),
        _ => return None,
    };
    for child in children {
        let inside = count_mappings(child);
        if nth < inside {
            return nth_mapping(child, nth);
        }
        nth -= inside;
    }
    None
}

fn build_documents(chosen: &[bool], unknown: &[(u8, usize)]) -> Vec<(String, Value)> {
    let mut next = 100_000;
    let kubeadm = "kubeadm.k8s.io/v1beta4";
    let heads = [
        ("Init", "InitConfiguration", kubeadm),
        ("Cluster", "ClusterConfiguration", kubeadm),
        (
            "Kubelet",
            "KubeletConfiguration",
            "kubelet.config.k8s.io/v1beta1",
        ),
        (
            "Proxy",
            "KubeProxyConfiguration",
            "kubeproxy.config.k8s.io/v1alpha1",
        ),
    ];
    heads
        .into_iter()
        .map(|(short, kind, version)| {
            let mut document = Value::Object(Map::new());
            if short == "Cluster" {
                document["kubernetesVersion"] = "v1.33.0".into();
            }
            let parts = PARTS.iter().zip(chosen);
            for ((_, part), _) in parts.filter(|((of, _), chosen)| *of == short && **chosen) {
                let part: Value = serde_json::from_str(part).unwrap();
                merge(&mut document, with_unique_values(&part, &mut next));
            }
            for (shape, nth) in unknown
                .iter()
                .filter(|_| short == "Init" || short == "Cluster")
            {
                let value = match shape % 3 {
                    0 => r#""$""#,
                    1 => r#"["$","$"]"#,
                    _ => r#"{"a":"$","b":{"c":"$"}}"#,
                };
                let value: Value = serde_json::from_str(value).unwrap();
                let value = with_unique_values(&value, &mut next);
                let all = count_mappings(&document);
                // Skip mappings with free-form keys: no key is unknown there, and only scalar
                // values are valid.
                next += 1;
                let name = format!("odd{next}");
                if let Some(fields) = nth_mapping(&mut document, nth % all)
                    && !fields.contains_key("v")
                    && !fields.contains_key("A")
                    && !fields.contains_key("node-labels")
                    && !fields.contains_key("--odd")
                {
                    fields.insert(name, value);
                }
            }
            document["apiVersion"] = version.into();
            document["kind"] = kind.into();
            (kind.to_owned(), document)
        })
        .collect()
}

/// Collects the path of every scalar, and the text that the config must contain if the scalar was
/// imported.
fn collect_leaves(value: &Value, path: String, key: &str, found: &mut Vec<(String, String)>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let word = |c: char| c.is_ascii_alphanumeric() || c == '-';
                let step = if name.chars().all(word) {
                    format!(".{name}")
                } else {
                    format!("[{name:?}]")
                };
                collect_leaves(value, path.clone() + &step, name, found);
            }
        }
        Value::Array(entries) => {
            for (index, value) in entries.iter().enumerate() {
                collect_leaves(value, format!("{path}[{index}]"), key, found);
            }
        }
        Value::String(text) if NON_UNIQUE_VALUES.contains(&text.as_str()) => {}
        Value::String(text) => {
            // If the value has a unique number, search for that number. Any other value must appear
            // in full.
            let own = text.find(|c: char| c.is_ascii_digit());
            let own = own.filter(|_| text.contains("10") && !text.contains("10."));
            let number = own.map(|at| {
                let digits = &text[at..];
                let end = digits.find(|c: char| !c.is_ascii_digit());
                digits[..end.unwrap_or(digits.len())].to_owned()
            });
            found.push((path, number.unwrap_or_else(|| text.clone())));
        }
        Value::Bool(_) => found.push((path, key.replace("disabled", "enabled"))),
        other => found.push((path, other.to_string())),
    }
}

fn lost_paths(documents: &[(String, Value)], imported: &ImportedConfig) -> Vec<String> {
    let mut all = Vec::new();
    for (kind, document) in documents {
        let mut body = document.clone();
        let fields = body.as_object_mut().unwrap();
        fields.shift_remove("apiVersion");
        fields.shift_remove("kind");
        collect_leaves(&body, kind.clone(), "", &mut all);
    }
    let is_reported = |leaf: &str| {
        imported.skipped.iter().any(|finding| {
            let path = finding.problem.path.as_str();
            leaf.strip_prefix(path)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        })
    };
    all.retain(|(path, seen)| !is_reported(path) && !imported.config.contains(seen));
    all.into_iter().map(|(path, _)| path).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn every_kubeadm_value_is_imported_or_reported(
        chosen in prop::collection::vec(any::<bool>(), PARTS.len()),
        unknown in prop::collection::vec((any::<u8>(), any::<usize>()), 0..6),
    ) {
        let documents = build_documents(&chosen, &unknown);
        let text: String = documents.iter().map(|(_, d)| format!("---\n{d}\n")).collect();
        let named = documents[0].1["nodeRegistration"]["name"].is_string();
        let words = if named {
parse_options("# words: endpoint=api.example")
} else {
parse_options("# words: endpoint=api.example hostname=cp1")
};
        let imported = match import_kubeadm(&[input_file("in.yaml", &text)], &words) {
            Ok(imported) => imported,
            Err(refused) => {
                let problems: Vec<_> = refused.problems.iter().map(ToString::to_string).collect();
                return Err(TestCaseError::fail(format!("{problems:#?}\n{text}")));
            }
        };
        prop_assert!(parse_and_validate(imported.config.as_bytes()).is_ok());
        let lost = lost_paths(&documents, &imported);
        prop_assert!(lost.is_empty(), "values neither imported nor reported: {lost:#?}\n{text}\n{}", imported.config);
    }
}

static CORPUS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let all = corpus_files("accepted")
        .into_iter()
        .chain(corpus_files("refused"));
    all.map(|path| std::fs::read(path).unwrap()).collect()
});

/// Returns the input with one corruption applied.
fn damaged(bytes: &[u8], kind: u8, at: usize, with: u8) -> Vec<u8> {
    let mut lines: Vec<Vec<u8>> = bytes.split(|b| *b == b'\n').map(<[u8]>::to_vec).collect();
    let line = at % lines.len();
    match kind % 8 {
        0 => drop(lines.remove(line)),
        1 => lines.insert(line, lines[line].clone()),
        2 => lines[line].insert(0, b' '),
        3 => lines[line] = lines[line].trim_ascii_start().to_vec(),
        4 => lines[line].extend(b" null"),
        5 => lines.truncate(line),
        6 => {
            let mut whole = lines.join(&b'\n');
            let length = whole.len().max(1);
            if let Some(byte) = whole.get_mut(at % length) {
                *byte = with;
            }
            return whole;
        }
        _ => {
            let junk: [&[u8]; 6] = [b"[]", b"{}", b"~", b"&a", b"*a", b"\""];
            let end = lines[line]
                .iter()
                .position(|b| *b == b':')
                .map_or(0, |colon| colon + 1);
            lines[line].truncate(end);
            lines[line].push(b' ');
            lines[line].extend(junk[usize::from(with) % junk.len()]);
        }
    }
    lines.join(&b'\n')
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(250))]

    #[test]
    fn corrupted_kubeadm_input_gives_a_valid_config_or_errors(
        which in any::<usize>(),
        damage in prop::collection::vec((any::<u8>(), any::<usize>(), any::<u8>()), 1..5),
    ) {
        let mut bytes = CORPUS[which % CORPUS.len()].clone();
        for (kind, at, with) in damage {
            bytes = damaged(&bytes, kind, at, with);
        }
        match import_kubeadm(&[input_file("in.yaml", &bytes)], &parse_options("# words: hostname=cp1 endpoint=a.example")) {
            Ok(imported) => prop_assert!(parse_and_validate(imported.config.as_bytes()).is_ok()),
            Err(refused) => prop_assert!(!refused.problems.is_empty()),
        }
    }

    #[test]
    fn random_text_is_rejected_without_a_panic(text in "(apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n)?\\PC{0,200}") {
        let outcome = import_kubeadm(&[input_file("in.yaml", &text)], &parse_options(""));
        prop_assert!(outcome.is_err(), "the import must fail, because the input has no hostname");
    }
}
