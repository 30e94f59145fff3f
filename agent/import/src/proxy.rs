//! Imports a `KubeProxyConfiguration`.

use machine_config::checks::unknown_to_proxy;
use machine_config::syntax::{Body, Node, Path};

use super::account::Account;
use super::draft::at;
use super::input::Item;
use super::kubelet::pass_on;
use super::ranges;

/// Fields that machines already set to these values, and that need no import.
const SAME: &[(&str, &str)] = &[
    ("bindAddress", "0.0.0.0"),
    ("bindAddress", "::"),
    (
        "clientConnection.kubeconfig",
        "/var/lib/kube-proxy/kubeconfig.conf",
    ),
];

/// Fields for which kube-proxy distinguishes `0` or `false` from an unset value.
const SAYS_ZERO: &[&str] = &[
    "conntrack.maxPerCore",
    "conntrack.min",
    "conntrack.tcpCloseWaitTimeout",
    "conntrack.tcpEstablishedTimeout",
    "iptables.localhostNodePorts",
    "iptables.masqueradeBit",
    "nftables.masqueradeBit",
    "oomScoreAdj",
];

pub(super) fn configuration(item: Option<Item>, account: &mut Account) {
    let Some(item) = item else { return };
    let pods = account.draft.text(&["cluster", "networking", "podSubnet"]);
    let pods = pods.unwrap_or("10.244.0.0/16").to_owned();
    let to = at(&["cluster", "proxy"]);
    for (name, field) in account.fields(item) {
        if let Some(fault) = unknown_to_proxy(&name) {
            account.leave_for(&field, fault);
            continue;
        }
        let to = match name.as_str() {
            "clusterCIDR" if ranges::pods(&field, account) || field.text() == Some(&pods) => {
                continue;
            }
            "mode" if field.text() == Some("none") => {
                let why = "none is not a valid kube-proxy mode, and kube-proxy would not start";
                account.leave(
                    &field.origin,
                    why,
                    "to run without kube-proxy, set cluster.proxy.enabled: false",
                );
                continue;
            }
            "mode" => to.key("mode"),
            _ => to.key("extraConfig").key(&name),
        };
        carry(&name, field, &to, account);
    }
}

/// Imports a field recursively, one scalar or list at a time.
fn carry(shown: &str, item: Item, to: &Path, account: &mut Account) {
    if matches!(item.node.body, Body::Map(_)) {
        for (name, field) in account.fields(item) {
            carry(&format!("{shown}.{name}"), field, &to.key(&name), account);
        }
        return;
    }
    let same = item
        .text()
        .is_some_and(|text| SAME.contains(&(shown, text)));
    if same || is_unset(shown, &item.node) {
        return;
    }
    pass_on(item, to, account);
}

/// Whether kube-proxy treats the value as unset. kubeadm prints unset fields with their zero value.
fn is_unset(shown: &str, node: &Node) -> bool {
    let says_zero = SAYS_ZERO.contains(&shown) || shown.starts_with("featureGates.");
    match &node.body {
        _ if node.is_nothing() => true,
        Body::Scalar { text, .. } => {
            text.is_empty() || (!says_zero && matches!(text.as_str(), "0" | "0s" | "false"))
        }
        Body::List(entries) => entries.is_empty(),
        _ => false,
    }
}
