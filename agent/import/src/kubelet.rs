//! `KubeletConfiguration`, and the kubelet's arguments.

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

/// Fields that say what every kubelet is told anyway.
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

/// Fields that name files, which kubelet does not start without, or no pod.
const READ: &[&str] = &["resolvConf", "tlsCertFile", "tlsPrivateKeyFile"];

const OLD_FILE: &str = "names a file of the old machine";

/// Where the agent's choice is another than kubelet's for what is not written.
const CHOSEN: &[&str] = &["shutdownGracePeriod", "shutdownGracePeriodCriticalPods"];

/// Arguments that say what every kubelet is told anyway.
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

/// Carries over what a field holds, down to single values and lists: so that what machines do not
/// accept of it is left without the rest.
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
        let instead = "nothing is needed: it has the same name servers";
        return account.leave(
            &item.origin,
            "is the machine's own, /run/systemd/resolve/resolv.conf",
            instead,
        );
    }
    let lacks = |path: &str| {
        READ.contains(&shown) && !path.is_empty() && !is_there(std::path::Path::new(path))
            || shown == "volumePluginDir" && path.starts_with("/usr/")
    };
    if text.is_some_and(lacks) {
        account.leave(&item.origin, OLD_FILE, "leave it out");
        return;
    }
    if is_unset(shown, &item.node) {
        let version = account.draft.text(&["cluster", "kubernetesVersion"]);
        let version = version.and_then(|text| text.parse::<KubernetesVersion>().ok());
        // Before 1.21 the agent chooses nothing either.
        if CHOSEN.contains(&shown) && version.is_none_or(|version| version.at_least(21)) {
            account.leave(
                &item.origin,
                "is not written, as kubelet reads it: pods get the agent's time to end at a shutdown",
                format!("write {shown} into machine.kubelet.extraConfig for another"),
            );
        }
        return;
    }
    pass_on(item, to, account);
}

/// Sets a field to the input's value, whatever its shape.
pub(super) fn pass_on(item: Item, to: &Path, account: &mut Account) {
    match value(&item.node) {
        Some(value) => account.draft.try_set(to.clone(), value, item.origin),
        None => {
            let fault = Fault::new("holds a number that JSON has no form for");
            account.refuse(&item.origin, fault.hint("quote it"));
        }
    }
}

/// What kubelet reads as not written: kubeadm prints fields in that form.
fn is_unset(shown: &str, node: &Node) -> bool {
    match &node.body {
        // Here it means that there is no file to read.
        _ if shown == "resolvConf" => false,
        Body::Scalar { text, .. } if shown.starts_with("logging.") => {
            matches!(text.as_str(), "" | "0" | "0s")
        }
        Body::Scalar { text, .. } => matches!(text.as_str(), "" | "0s"),
        _ => false,
    }
}

/// A value of any shape; none where it holds what JSON has no form for.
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

/// Arguments of the kubelet; some have fields of their own.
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
            // Who signs the certificate looks for the field.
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
            account.leave(&arg.item.origin, OLD_FILE, "leave it out");
            left.push(arg.name.clone());
        }
        !lacks
    });
    files::drop_readers(&mut rest, &left, account);
    let to = at(&["machine", "kubelet", "extraArgs"]);
    args::carry(rest, SAME_ARGS, &to, account);
}

/// One address, or one of each family.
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
                "stands for the machine's own address, which it finds by itself",
                "machine.nodeAddress.subnets says which one, where it has several",
            );
        } else if index == 0 {
            let path = at(&["machine", "kubelet", "nodeIP"]);
            account.draft.set(path, ip.to_string(), origin.clone());
        } else {
            let why = format!("{ip}: the address of the other family is found by itself");
            account.leave(
                origin,
                &why,
                "machine.nodeAddress.subnets says which one, where it has several",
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

/// `key=value:Effect` or `key:Effect`, separated by commas.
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
