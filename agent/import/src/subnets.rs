//! Imports the pod and service subnets, from `networking` or else from component arguments and the
//! kube-proxy config.

use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::ComponentKind;
use machine_config::syntax::DocumentPath;

use super::args::InputArg;
use super::draft::field_path;
use super::input::{InputValue, ValueOrigin};
use super::state::ImportState;

pub(super) const POD_SUBNET_PATH: [&str; 3] = ["cluster", "networking", "podSubnet"];
pub(super) const SERVICE_SUBNET_PATH: [&str; 3] = ["cluster", "networking", "serviceSubnet"];

/// Arguments that specify a subnet, as (component, argument, config field).
const SUBNET_ARGS: [(ComponentKind, &str, [&str; 3]); 3] = [
    (
        ComponentKind::ControllerManager,
        "cluster-cidr",
        POD_SUBNET_PATH,
    ),
    (
        ComponentKind::ControllerManager,
        "service-cluster-ip-range",
        SERVICE_SUBNET_PATH,
    ),
    (
        ComponentKind::ApiServer,
        "service-cluster-ip-range",
        SERVICE_SUBNET_PATH,
    ),
];

/// Imports an argument that specifies the pod or service subnet. Returns `true` if the config field
/// now has that value, so that the argument can be dropped.
pub(super) fn move_subnet_arg_to_config_field(
    component: ComponentKind,
    arg: &InputArg,
    state: &mut ImportState,
) -> bool {
    let found = SUBNET_ARGS
        .iter()
        .find(|(of, name, _)| *of == component && *name == arg.name);
    found.is_some_and(|(.., path)| set_or_match_subnet(path, &arg.value, &arg.item.origin, state))
}

/// Imports kube-proxy's `clusterCIDR` as the pod subnet. Returns `true` if the config's pod subnet
/// now has that value.
pub(super) fn import_cluster_cidr_as_pod_subnet(
    item: &InputValue,
    state: &mut ImportState,
) -> bool {
    let text = item.text().filter(|text| !text.is_empty());
    text.is_some_and(|text| set_or_match_subnet(&POD_SUBNET_PATH, text, &item.origin, state))
}

/// Clears the host bits of comma-separated CIDRs, as Kubernetes components do. Returns `None` if no
/// host bits are set or a CIDR is invalid.
pub(super) fn clear_host_bits(text: &str) -> Option<String> {
    let range = |text: &str| {
        let (address, _) = text.split_once('/')?;
        address.parse::<IpAddr>().ok()?;
        text.parse::<IpNet>().ok()
    };
    let ranges: Vec<_> = text.split(',').map(range).collect::<Option<_>>()?;
    let bare = ranges.iter().map(|range| range.trunc().to_string());
    let bare = bare.collect::<Vec<_>>().join(",");
    ranges
        .iter()
        .any(|range| range.trunc() != *range)
        .then_some(bare)
}

/// Imports a subnet from `networking`, with its host bits cleared.
pub(super) fn import_subnet(item: Option<InputValue>, to: DocumentPath, state: &mut ImportState) {
    let bare = item
        .as_ref()
        .and_then(InputValue::text)
        .and_then(clear_host_bits);
    let (Some(item), Some(bare)) = (&item, bare) else {
        return state.copy_string(item, to);
    };
    let message =
        format!("the subnet is imported as {bare}, because Kubernetes ignores the host bits");
    state.record_note(&item.origin, &message, "no action is needed");
    state.draft.set(to, bare, item.origin.clone());
}

fn set_or_match_subnet(
    path: &[&str],
    text: &str,
    origin: &ValueOrigin,
    state: &mut ImportState,
) -> bool {
    let bare = clear_host_bits(text);
    let text = bare.as_deref().unwrap_or(text);
    let from_existing = state.draft.origin(&path[..2]).is_some();
    let mut ranges = text.split(',').map(|range| range.trim().parse::<IpNet>());
    match state.draft.string_at(path) {
        Some(given) => given == text,
        // The networking section was copied from an existing config, and must match the cluster's
        // other machines.
        None if from_existing || ranges.any(|range| range.is_err()) => false,
        None => {
            state.draft.set(field_path(path), text, origin.clone());
            true
        }
    }
}

/// Sets default pod subnets if services use IPv6 and no pod subnet is set. Pods need the same IP
/// families as services, and the config's default is IPv4 only.
pub(super) fn set_default_pod_subnets_for_ipv6(state: &mut ImportState) {
    let services = state
        .draft
        .string_at(&SERVICE_SUBNET_PATH)
        .unwrap_or_default();
    if state.draft.string_at(&POD_SUBNET_PATH).is_some() || !services.contains(':') {
        return;
    }
    let ranges = add_missing_pod_ip_families("", services);
    state.draft.set(
        field_path(&POD_SUBNET_PATH),
        ranges,
        ValueOrigin::Implicit("networking.podSubnet"),
    );
}

/// Returns the given pod subnets, plus the default subnet for each other IP family of the service
/// subnets.
pub(super) fn add_missing_pod_ip_families(given: &str, services: &str) -> String {
    let own = given.split(',').filter(|range| !range.is_empty());
    let own: Vec<_> = own.collect();
    let mut unmatched = own.clone();
    let ranges = services.split(',').map(|service| {
        let family = |range: &&str| range.contains(':') == service.contains(':');
        match unmatched.iter().position(family) {
            Some(index) => unmatched.remove(index),
            None if service.contains(':') => "fd00:10:244::/56",
            None => "10.244.0.0/16",
        }
    });
    let ranges = ranges.collect::<Vec<_>>().join(",");
    // A pod subnet without a matching service family is invalid. Return it unchanged, so that
    // validation reports it as written.
    if unmatched.is_empty() {
        ranges
    } else {
        given.to_owned()
    }
}
