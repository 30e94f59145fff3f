//! Imports a `KubeletConfiguration` and kubelet's command line arguments.

use std::net::IpAddr;

use machine_config::checks::{is_os_provided_or_generated_path, unknown_kubelet_field_error};
use machine_config::syntax::{DocumentPath, YamlNode, YamlValue, parse_yaml11_scalar};
use machine_config::{ComponentKind, KubernetesVersion, TaintEffect, ValueError};
use serde_json::{Map, Value, json};

use super::args::{self, InputArg};
use super::draft::field_path;
use super::files;
use super::input::InputValue;
use super::state::ImportState;
use super::{cluster_dns, taints};

/// `KubeletConfiguration` fields that machines already set to these values, and that need no
/// import.
const KUBELET_DEFAULT_FIELDS: &[(&str, &str)] = &[
    ("authentication.anonymous.enabled", "false"),
    ("authentication.webhook.enabled", "true"),
    (
        "authentication.x509.clientCAFile",
        "/etc/kubernetes/pki/ca.crt",
    ),
    ("authorization.mode", "Webhook"),
    ("cgroupDriver", "systemd"),
    (
        "containerRuntimeEndpoint",
        "unix:///run/containerd/containerd.sock",
    ),
    (
        "containerRuntimeEndpoint",
        "unix:///var/run/containerd/containerd.sock",
    ),
    ("healthzBindAddress", "127.0.0.1"),
    ("healthzPort", "10248"),
    ("resolvConf", "/run/systemd/resolve/resolv.conf"),
    ("rotateCertificates", "true"),
    ("staticPodPath", "/etc/kubernetes/manifests"),
];

/// Fields that refer to a file without which kubelet or its pods cannot start.
const REQUIRED_FILE_FIELDS: &[&str] = &["resolvConf", "tlsCertFile", "tlsPrivateKeyFile"];

const MISSING_FILE_MESSAGE: &str = "refers to a file that exists only on the original machine";

/// Fields for which the agent's default differs from kubelet's default.
const FIELDS_WITH_AGENT_DEFAULT: &[&str] =
    &["shutdownGracePeriod", "shutdownGracePeriodCriticalPods"];

/// kubelet arguments that match what machines already use, and that need no import.
const KUBELET_DEFAULT_ARGS: &[(&str, &str)] = &[
    ("cgroup-driver", "systemd"),
    ("config", "/var/lib/kubelet/config.yaml"),
    ("container-runtime", "remote"),
    (
        "container-runtime-endpoint",
        "unix:///run/containerd/containerd.sock",
    ),
    (
        "container-runtime-endpoint",
        "unix:///var/run/containerd/containerd.sock",
    ),
    (
        "container-runtime-endpoint",
        "/run/containerd/containerd.sock",
    ),
    ("network-plugin", "cni"),
    ("pod-manifest-path", "/etc/kubernetes/manifests"),
    ("resolv-conf", "/etc/resolv.conf"),
    ("resolv-conf", "/run/systemd/resolve/resolv.conf"),
    ("rotate-certificates", "true"),
];

pub(super) fn import_kubelet_config(item: Option<InputValue>, state: &mut ImportState) {
    let Some(item) = item else { return };
    let to = field_path(&["machine", "kubelet", "extraConfig"]);
    let domain = state
        .draft
        .string_at(&["cluster", "networking", "dnsDomain"]);
    let domain = domain.unwrap_or("cluster.local").to_owned();
    for (name, field) in state.expect_mapping(item) {
        if name == "registerWithTaints" {
            taints::import_taints(Some(field), None, state);
            continue;
        }
        if let Some(error) = unknown_kubelet_field_error(&name) {
            state.skip_invalid(&field, error);
            continue;
        }
        match name.as_str() {
            "clusterDNS" => cluster_dns::import_cluster_dns(field, &to.key(&name), state),
            "clusterDomain" if field.text() == Some(&domain) => {}
            _ => import_field(&name, field, &to.key(&name), state),
        }
    }
}

/// Imports a field recursively, one scalar or list at a time, so that an invalid value is skipped
/// without its siblings.
fn import_field(field_name: &str, item: InputValue, to: &DocumentPath, state: &mut ImportState) {
    if matches!(item.node.body, YamlValue::Map(_)) {
        for (name, field) in state.expect_mapping(item) {
            import_field(
                &format!("{field_name}.{name}"),
                field,
                &to.key(&name),
                state,
            );
        }
        return;
    }
    let text = item.node.text();
    let same = text.is_some_and(|text| KUBELET_DEFAULT_FIELDS.contains(&(field_name, text)));
    if same || item.node.is_null() {
        return;
    }
    if field_name == "resolvConf" && text == Some("/etc/resolv.conf") {
        let instead =
            "no action is needed: systemd-resolved's resolv.conf lists the same DNS servers";
        return state.record_skipped(
            &item.origin,
            "kubelet's /etc/resolv.conf is replaced by the machine's \
             /run/systemd/resolve/resolv.conf",
            instead,
        );
    }
    let is_missing = |path: &str| {
        REQUIRED_FILE_FIELDS.contains(&field_name)
            && !path.is_empty()
            && !is_os_provided_or_generated_path(std::path::Path::new(path))
            || field_name == "volumePluginDir" && path.starts_with("/usr/")
    };
    if text.is_some_and(is_missing) {
        state.record_skipped(&item.origin, MISSING_FILE_MESSAGE, "remove this setting");
        return;
    }
    if is_unset(field_name, &item.node) {
        let version = state.draft.string_at(&["cluster", "kubernetesVersion"]);
        let version = version.and_then(|text| text.parse::<KubernetesVersion>().ok());
        // Before Kubernetes 1.21, the agent does not set these fields either.
        if FIELDS_WITH_AGENT_DEFAULT.contains(&field_name)
            && version.is_none_or(|version| version.is_at_least_minor(21))
        {
            state.record_skipped(
                &item.origin,
                "this value counts as unset for kubelet, so pods get the agent's default grace \
                 period at shutdown",
                format!(
                    "set {field_name} in machine.kubelet.extraConfig to use a different shutdown \
                     grace period"
                ),
            );
        }
        return;
    }
    copy_raw_value(item, to, state);
}

/// Copies an input value of any type to the config field `to`. The value is skipped if it fails
/// validation.
pub(super) fn copy_raw_value(item: InputValue, to: &DocumentPath, state: &mut ImportState) {
    match to_json(&item.node) {
        Some(value) => state.draft.set_if_valid(to.clone(), value, item.origin),
        None => {
            let error = ValueError::new("contains a number that cannot be represented in JSON");
            state.record_error(
                &item.origin,
                error.with_hint("put the number in quotes to make it a string"),
            );
        }
    }
}

/// Whether kubelet treats the value as unset. kubeadm prints unset fields as `""`, `0` or `0s`.
fn is_unset(field_name: &str, node: &YamlNode) -> bool {
    match &node.body {
        // An empty `resolvConf` is meaningful: kubelet then reads no file.
        _ if field_name == "resolvConf" => false,
        YamlValue::Scalar { text, .. } if field_name.starts_with("logging.") => {
            matches!(text.as_str(), "" | "0" | "0s")
        }
        YamlValue::Scalar { text, .. } => matches!(text.as_str(), "" | "0s"),
        _ => false,
    }
}

/// Converts a YAML node to JSON. Returns `None` if the node contains a value that JSON cannot
/// represent.
fn to_json(node: &YamlNode) -> Option<Value> {
    match &node.body {
        YamlValue::Scalar { text, plain: true } => parse_yaml11_scalar(text),
        YamlValue::Scalar { text, .. } => Some(Value::String(text.clone())),
        YamlValue::List(entries) => {
            let values = entries.iter().map(to_json);
            values.collect::<Option<Vec<_>>>().map(Value::Array)
        }
        YamlValue::Map(entries) => {
            let mut fields = Map::new();
            for (key, child) in entries {
                let name = key.text.clone().unwrap_or_default();
                fields.insert(name, to_json(child)?);
            }
            Some(Value::Object(fields))
        }
        YamlValue::Unsupported => None,
    }
}

/// Imports kubelet's command line arguments. Some of them become dedicated config fields.
pub(super) fn import_kubelet_args(item: Option<InputValue>, state: &mut ImportState) {
    let mut rest = Vec::new();
    for mut arg in args::read_extra_args(item, state) {
        let taken = match arg.name.as_str() {
            "node-ip" => import_node_ip(&arg, state),
            "cluster-dns" => cluster_dns::drop_unusable_cluster_dns_addresses(&mut arg, state),
            "node-labels" => import_node_labels(&arg, state),
            "register-with-taints" => import_taints_arg(&arg, state),
            "hostname-override" => import_hostname_override(&arg, state),
            "pod-infra-container-image" => {
                let path = field_path(&["machine", "containerd", "sandboxImage"]);
                let origin = arg.item.origin.clone();
                state.draft.set(path, arg.value.as_str(), origin);
                true
            }
            // The signer of kubelet serving certificates checks the config field, not the flag.
            "rotate-server-certificates" if arg.value == "true" => {
                let path = ["machine", "kubelet", "extraConfig", "serverTLSBootstrap"];
                let origin = arg.item.origin.clone();
                state.draft.set(field_path(&path), true, origin);
                true
            }
            "cluster-domain" => {
                let domain = state
                    .draft
                    .string_at(&["cluster", "networking", "dnsDomain"]);
                arg.value == domain.unwrap_or("cluster.local")
            }
            _ => false,
        };
        if !taken {
            rest.push(arg);
        }
    }
    let is_default =
        |arg: &InputArg| KUBELET_DEFAULT_ARGS.contains(&(arg.name.as_str(), arg.value.as_str()));
    let mut skipped = Vec::new();
    rest.retain(|arg| {
        let is_missing =
            !is_default(arg) && files::reads_missing_file(ComponentKind::Kubelet, arg, &[]);
        if is_missing {
            state.record_skipped(
                &arg.item.origin,
                MISSING_FILE_MESSAGE,
                "remove this argument",
            );
            skipped.push(arg.name.clone());
        }
        !is_missing
    });
    files::drop_values_needing_skipped_file(&mut rest, &skipped, state);
    let to = field_path(&["machine", "kubelet", "extraArgs"]);
    args::import_non_default_args(rest, KUBELET_DEFAULT_ARGS, &to, state);
}

/// Imports `--node-ip`, which is one address or one for each IP family. Returns `false` if the
/// value cannot be parsed.
fn import_node_ip(arg: &InputArg, state: &mut ImportState) -> bool {
    let ips = arg
        .value
        .split(',')
        .map(|text| text.trim().parse::<IpAddr>());
    let Ok(ips) = ips.collect::<Result<Vec<_>, _>>() else {
        return false;
    };
    let origin = &arg.item.origin;
    for (index, ip) in ips.iter().enumerate() {
        if ip.is_unspecified() {
            state.record_skipped(
                origin,
                "node-ip is an unspecified address; the machine detects its node address \
                 automatically",
                "if the machine has several addresses, select one with machine.nodeAddress.subnets",
            );
        } else if index == 0 {
            let path = field_path(&["machine", "kubelet", "nodeIP"]);
            state.draft.set(path, ip.to_string(), origin.clone());
        } else {
            let why = format!(
                "the node-ip {ip} is not imported: the node address of the second IP family is detected automatically"
            );
            state.record_skipped(
                origin,
                &why,
                "if the machine has several addresses, select one with machine.nodeAddress.subnets",
            );
        }
    }
    true
}

fn import_node_labels(arg: &InputArg, state: &mut ImportState) -> bool {
    let to = field_path(&["machine", "kubelet", "nodeLabels"]);
    for label in arg.value.split(',').map(str::trim) {
        let (key, value) = label.split_once('=').unwrap_or((label, ""));
        if !key.is_empty() {
            let origin = arg.item.origin.clone();
            state.draft.set_if_valid(to.key(key), value, origin);
        }
    }
    true
}

/// Imports `--register-with-taints`, a comma-separated list of `key=value:Effect` or `key:Effect`.
/// Returns `false` if the value cannot be parsed.
fn import_taints_arg(arg: &InputArg, state: &mut ImportState) -> bool {
    let read = |text: &str| {
        let (mark, effect) = text.trim().rsplit_once(':')?;
        let (key, value) = mark.split_once('=').unwrap_or((mark, ""));
        let effect: TaintEffect = serde_json::from_value(effect.into()).ok()?;
        let mut taint = json!({ "key": key });
        if !value.is_empty() {
            taint["value"] = value.into();
        }
        taint["effect"] = effect.as_str().into();
        Some(taint)
    };
    let Some(taints) = arg.value.split(',').map(read).collect::<Option<Vec<_>>>() else {
        return false;
    };
    for taint in taints {
        let to = field_path(&["machine", "kubelet", "taints"]);
        state.draft.append(to, taint, arg.item.origin.clone());
    }
    true
}

fn import_hostname_override(arg: &InputArg, state: &mut ImportState) -> bool {
    let path = ["machine", "hostname"];
    match state.draft.string_at(&path) {
        Some(name) => name == arg.value,
        None => {
            let origin = arg.item.origin.clone();
            state
                .draft
                .set(field_path(&path), arg.value.as_str(), origin);
            true
        }
    }
}
