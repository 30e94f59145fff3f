//! Imports kubelet's `clusterDNS`. kubelet passes these addresses to pods unchecked, so unusable
//! addresses are skipped.

use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::checks::is_link_local;
use machine_config::syntax::DocumentPath;
use serde_json::Value;

use super::args::InputArg;
use super::input::{InputValue, ValueOrigin};
use super::state::ImportState;

/// Imports `clusterDNS`, except for addresses at which this cluster cannot have a DNS server.
pub(super) fn import_cluster_dns(item: InputValue, to: &DocumentPath, state: &mut ImportState) {
    if !matches!(item.node.body, machine_config::syntax::YamlValue::List(_)) {
        if !item.is_empty() {
            state.copy_string(Some(item), to.clone());
        }
        return;
    }
    let origin = item.origin.clone();
    let mut kept = Vec::new();
    for entry in state.expect_list(Some(item)) {
        if let Some(text) = state.expect_scalar(&entry)
            && check_dns_address(&text, &entry.origin, state)
        {
            kept.push(text);
        }
    }
    if !kept.is_empty() && !is_default_dns(&kept, state) {
        let kept: Vec<Value> = kept.into_iter().map(Value::from).collect();
        state.draft.set_if_valid(to.clone(), kept, origin);
    }
}

/// Removes unusable addresses from `--cluster-dns`. Returns `true` if the argument is no longer
/// needed.
pub(super) fn drop_unusable_cluster_dns_addresses(
    arg: &mut InputArg,
    state: &mut ImportState,
) -> bool {
    let texts = arg.value.split(',').map(str::trim);
    let texts: Vec<_> = texts.filter(|text| !text.is_empty()).collect();
    let kept = texts.into_iter().map(str::to_owned);
    let kept: Vec<_> = kept
        .filter(|text| check_dns_address(text, &arg.item.origin, state))
        .collect();
    arg.value = kept.join(",");
    kept.is_empty() || is_default_dns(&kept, state)
}

/// Whether a DNS server can exist at the address, which must be a Service address or link-local.
/// Reports other addresses as skipped.
fn check_dns_address(text: &str, origin: &ValueOrigin, state: &mut ImportState) -> bool {
    let ranges = service_subnets(state);
    let ip = text.trim().parse::<IpAddr>().ok();
    let mut other_dns_ips = ranges.iter().skip(1).filter_map(dns_service_ip);
    if other_dns_ips.any(|other| Some(other) == ip) {
        let why = format!(
            "the clusterDNS address {text} is not imported: CoreDNS has an address only in the first service subnet"
        );
        state.record_skipped(
            origin,
            &why,
            "no action is needed: pods use the CoreDNS address in the first service subnet",
        );
        return false;
    }
    let is_usable =
        ip.is_some_and(|ip| is_link_local(ip) || ranges.iter().any(|range| range.contains(&ip)));
    if !is_usable {
        let subnet_texts: Vec<_> = ranges.iter().map(ToString::to_string).collect();
        let why = format!(
            "the clusterDNS address {text} is not in the service subnet {}, so pods could not resolve names",
            subnet_texts.join(",")
        );
        let instead = "no action is needed to use CoreDNS; for another DNS server, set clusterDNS in machine.kubelet.extraConfig";
        state.record_skipped(origin, &why, instead);
    }
    is_usable
}

fn service_subnets(state: &ImportState) -> Vec<IpNet> {
    let path = ["cluster", "networking", "serviceSubnet"];
    let text = state.draft.string_at(&path).unwrap_or("10.96.0.0/12");
    let ranges = text.split(',').map(|text| text.trim().parse());
    ranges.filter_map(Result::ok).collect()
}

/// Returns the tenth address of a service subnet, which both kubeadm and machined use for cluster
/// DNS.
fn dns_service_ip(range: &IpNet) -> Option<IpAddr> {
    match range.network() {
        IpAddr::V4(base) => Some(u32::from(base).checked_add(10)?.to_be_bytes().into()),
        IpAddr::V6(base) => Some(u128::from(base).checked_add(10)?.to_be_bytes().into()),
    }
}

/// Whether the list contains only the default CoreDNS address.
fn is_default_dns(addresses: &[String], state: &ImportState) -> bool {
    let own = service_subnets(state).first().and_then(dns_service_ip);
    let [only] = addresses else { return false };
    own.is_some() && only.trim().parse().ok() == own
}
