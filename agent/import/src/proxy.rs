//! Imports a `KubeProxyConfiguration`.

use machine_config::checks::unknown_kube_proxy_field_error;
use machine_config::syntax::{DocumentPath, YamlNode, YamlValue};

use super::draft::field_path;
use super::input::InputValue;
use super::kubelet::copy_raw_value;
use super::state::ImportState;
use super::subnets;

/// Fields that machines already set to these values, and that need no import.
const PROXY_DEFAULT_FIELDS: &[(&str, &str)] = &[
    ("bindAddress", "0.0.0.0"),
    ("bindAddress", "::"),
    (
        "clientConnection.kubeconfig",
        "/var/lib/kube-proxy/kubeconfig.conf",
    ),
];

/// Fields for which kube-proxy distinguishes `0` or `false` from an unset value.
const FIELDS_WITH_MEANINGFUL_ZERO: &[&str] = &[
    "conntrack.maxPerCore",
    "conntrack.min",
    "conntrack.tcpCloseWaitTimeout",
    "conntrack.tcpEstablishedTimeout",
    "iptables.localhostNodePorts",
    "iptables.masqueradeBit",
    "nftables.masqueradeBit",
    "oomScoreAdj",
];

pub(super) fn import_kube_proxy_config(item: Option<InputValue>, state: &mut ImportState) {
    let Some(item) = item else { return };
    let pods = state
        .draft
        .string_at(&["cluster", "networking", "podSubnet"]);
    let pods = pods.unwrap_or("10.244.0.0/16").to_owned();
    let to = field_path(&["cluster", "proxy"]);
    for (name, field) in state.expect_mapping(item) {
        if let Some(error) = unknown_kube_proxy_field_error(&name) {
            state.skip_invalid(&field, error);
            continue;
        }
        let to = match name.as_str() {
            "clusterCIDR"
                if subnets::import_cluster_cidr_as_pod_subnet(&field, state)
                    || field.text() == Some(&pods) =>
            {
                continue;
            }
            "mode" if field.text() == Some("none") => {
                let why = "none is not a valid kube-proxy mode, and kube-proxy would not start";
                state.record_skipped(
                    &field.origin,
                    why,
                    "to run without kube-proxy, set cluster.proxy.enabled: false",
                );
                continue;
            }
            "mode" => to.key("mode"),
            _ => to.key("extraConfig").key(&name),
        };
        import_field(&name, field, &to, state);
    }
}

/// Imports a field recursively, one scalar or list at a time.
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
    let same = item
        .text()
        .is_some_and(|text| PROXY_DEFAULT_FIELDS.contains(&(field_name, text)));
    if same || is_unset(field_name, &item.node) {
        return;
    }
    copy_raw_value(item, to, state);
}

/// Whether kube-proxy treats the value as unset. kubeadm prints unset fields with their zero value.
fn is_unset(field_name: &str, node: &YamlNode) -> bool {
    let zero_is_meaningful = FIELDS_WITH_MEANINGFUL_ZERO.contains(&field_name)
        || field_name.starts_with("featureGates.");
    match &node.body {
        _ if node.is_null() => true,
        YamlValue::Scalar { text, .. } => {
            text.is_empty()
                || (!zero_is_meaningful && matches!(text.as_str(), "0" | "0s" | "false"))
        }
        YamlValue::List(entries) => entries.is_empty(),
        _ => false,
    }
}
