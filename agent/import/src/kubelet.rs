//! Imports a `KubeletConfiguration` and kubelet's command line arguments.

use std::net::IpAddr;

use machine_config::checks::{is_there, unknown_to_kubelet};
use machine_config::syntax::{Body, Node, Path, older};
use machine_config::{Fault, KubernetesVersion, Program, TaintEffect};
use serde_json::{Map, Value, json};

use super::account::Account;
use super::args::{self, Written};
use super::draft::at;
use super::files;
use super::input::Item;
use super::{resolvers, taints};

/// `KubeletConfiguration` fields that machines already set to these values, and that need no
/// import.
const SAME: &[(&str, &str)] = &[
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
const READ: &[&str] = &["resolvConf", "tlsCertFile", "tlsPrivateKeyFile"];

const OLD_FILE: &str = "refers to a file that exists only on the original machine";

/// Fields for which the agent's default differs from kubelet's default.
const CHOSEN: &[&str] = &["shutdownGracePeriod", "shutdownGracePeriodCriticalPods"];

/// kubelet arguments that match what machines already use, and that need no import.
const SAME_ARGS: &[(&str, &str)] = &[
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

pub(super) fn configuration(item: Option<Item>, account: &mut Account) {
    let Some(item) = item else { return };
    let to = at(&["machine", "kubelet", "extraConfig"]);
    let domain = account.draft.text(&["cluster", "networking", "dnsDomain"]);
    let domain = domain.unwrap_or("cluster.local").to_owned();
    for (name, field) in account.fields(item) {
        if name == "registerWithTaints" {
            taints::carry(Some(field), None, account);
            continue;
        }
        if let Some(fault) = unknown_to_kubelet(&name) {
            account.leave_for(&field, fault);
            continue;
        }
        match name.as_str() {
            "clusterDNS" => resolvers::carry(field, &to.key(&name), account),
            "clusterDomain" if field.text() == Some(&domain) => {}
            _ => carry(&name, field, &to.key(&name), account),
        }
    }
}

/// Imports a field recursively, one scalar or list at a time, so that an invalid value is skipped
/// without its siblings.
fn carry(shown: &str, item: Item, to: &Path, account: &mut Account) {
    if matches!(item.node.body, Body::Map(_)) {
        for (name, field) in account.fields(item) {
            carry(&format!("{shown}.{name}"), field, &to.key(&name), account);
        }
        return;
    }
    let text = item.node.text();
    let same = text.is_some_and(|text| SAME.contains(&(shown, text)));
    if same || item.node.is_nothing() {
        return;
    }
    if shown == "resolvConf" && text == Some("/etc/resolv.conf") {
        let instead = "no action is needed: that file lists the same DNS servers";
        return account.leave(
            &item.origin,
            "is replaced by the machine's /run/systemd/resolve/resolv.conf",
            instead,
        );
    }
    let lacks = |path: &str| {
        READ.contains(&shown) && !path.is_empty() && !is_there(std::path::Path::new(path))
            || shown == "volumePluginDir" && path.starts_with("/usr/")
    };
    if text.is_some_and(lacks) {
        account.leave(&item.origin, OLD_FILE, "remove this setting");
        return;
    }
    if is_unset(shown, &item.node) {
        let version = account.draft.text(&["cluster", "kubernetesVersion"]);
        let version = version.and_then(|text| text.parse::<KubernetesVersion>().ok());
        // Before Kubernetes 1.21, the agent does not set these fields either.
        if CHOSEN.contains(&shown) && version.is_none_or(|version| version.at_least(21)) {
            account.leave(
                &item.origin,
                "counts as unset for kubelet, so pods get the agent's default grace period at shutdown",
                format!("set {shown} in machine.kubelet.extraConfig to use a different period"),
            );
        }
        return;
    }
    pass_on(item, to, account);
}

/// Copies an input value of any type to the config field `to`. The value is skipped if it fails
/// validation.
pub(super) fn pass_on(item: Item, to: &Path, account: &mut Account) {
    match value(&item.node) {
        Some(value) => account.draft.try_set(to.clone(), value, item.origin),
        None => {
            let fault = Fault::new("contains a number that cannot be represented in JSON");
            account.refuse(&item.origin, fault.hint("put the value in quotes"));
        }
    }
}

/// Whether kubelet treats the value as unset. kubeadm prints unset fields as `""`, `0` or `0s`.
fn is_unset(shown: &str, node: &Node) -> bool {
    match &node.body {
        // An empty `resolvConf` is meaningful: kubelet then reads no file.
        _ if shown == "resolvConf" => false,
        Body::Scalar { text, .. } if shown.starts_with("logging.") => {
            matches!(text.as_str(), "" | "0" | "0s")
        }
        Body::Scalar { text, .. } => matches!(text.as_str(), "" | "0s"),
        _ => false,
    }
}

/// Converts a YAML node to JSON. Returns `None` if the node contains a value that JSON cannot
/// represent.
fn value(node: &Node) -> Option<Value> {
    match &node.body {
        Body::Scalar { text, plain: true } => older(text),
        Body::Scalar { text, .. } => Some(Value::String(text.clone())),
        Body::List(entries) => {
            let values = entries.iter().map(value);
            values.collect::<Option<Vec<_>>>().map(Value::Array)
        }
        Body::Map(entries) => {
            let mut fields = Map::new();
            for (key, child) in entries {
                let name = key.text.clone().unwrap_or_default();
                fields.insert(name, value(child)?);
            }
            Some(Value::Object(fields))
        }
        Body::Refused => None,
    }
}

/// Imports kubelet's command line arguments. Some of them become dedicated config fields.
pub(super) fn arguments(item: Option<Item>, account: &mut Account) {
    let mut rest = Vec::new();
    for mut arg in args::read(item, account) {
        let taken = match arg.name.as_str() {
            "node-ip" => node_ip(&arg, account),
            "cluster-dns" => resolvers::argument(&mut arg, account),
            "node-labels" => labels(&arg, account),
            "register-with-taints" => taints(&arg, account),
            "hostname-override" => hostname(&arg, account),
            "pod-infra-container-image" => {
                let path = at(&["machine", "containerd", "sandboxImage"]);
                let origin = arg.item.origin.clone();
                account.draft.set(path, arg.value.as_str(), origin);
                true
            }
            // The signer of kubelet serving certificates checks the config field, not the flag.
            "rotate-server-certificates" if arg.value == "true" => {
                let path = ["machine", "kubelet", "extraConfig", "serverTLSBootstrap"];
                let origin = arg.item.origin.clone();
                account.draft.set(at(&path), true, origin);
                true
            }
            "cluster-domain" => {
                let domain = account.draft.text(&["cluster", "networking", "dnsDomain"]);
                arg.value == domain.unwrap_or("cluster.local")
            }
            _ => false,
        };
        if !taken {
            rest.push(arg);
        }
    }
    let given = |arg: &Written| SAME_ARGS.contains(&(arg.name.as_str(), arg.value.as_str()));
    let mut left = Vec::new();
    rest.retain(|arg| {
        let lacks = !given(arg) && files::lacks(Program::Kubelet, arg, &[]);
        if lacks {
            account.leave(&arg.item.origin, OLD_FILE, "remove this argument");
            left.push(arg.name.clone());
        }
        !lacks
    });
    files::drop_readers(&mut rest, &left, account);
    let to = at(&["machine", "kubelet", "extraArgs"]);
    args::carry(rest, SAME_ARGS, &to, account);
}

/// Imports `--node-ip`, which is one address or one for each IP family. Returns `false` if the
/// value cannot be parsed.
fn node_ip(arg: &Written, account: &mut Account) -> bool {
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
            account.leave(
                origin,
                "is an unspecified address; the machine detects its node address automatically",
                "if the machine has several addresses, select one with machine.nodeAddress.subnets",
            );
        } else if index == 0 {
            let path = at(&["machine", "kubelet", "nodeIP"]);
            account.draft.set(path, ip.to_string(), origin.clone());
        } else {
            let why = format!("{ip} is not imported: the node address of the second IP family is detected automatically");
            account.leave(
                origin,
                &why,
                "if the machine has several addresses, select one with machine.nodeAddress.subnets",
            );
        }
    }
    true
}

fn labels(arg: &Written, account: &mut Account) -> bool {
    let to = at(&["machine", "kubelet", "nodeLabels"]);
    for label in arg.value.split(',').map(str::trim) {
        let (key, value) = label.split_once('=').unwrap_or((label, ""));
        if !key.is_empty() {
            let origin = arg.item.origin.clone();
            account.draft.try_set(to.key(key), value, origin);
        }
    }
    true
}

/// Imports `--register-with-taints`, a comma-separated list of `key=value:Effect` or `key:Effect`.
/// Returns `false` if the value cannot be parsed.
fn taints(arg: &Written, account: &mut Account) -> bool {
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
        let to = at(&["machine", "kubelet", "taints"]);
        account.draft.add(to, taint, arg.item.origin.clone());
    }
    true
}

fn hostname(arg: &Written, account: &mut Account) -> bool {
    let path = ["machine", "hostname"];
    match account.draft.text(&path) {
        Some(name) => name == arg.value,
        None => {
            let origin = arg.item.origin.clone();
            account.draft.set(at(&path), arg.value.as_str(), origin);
            true
        }
    }
}
