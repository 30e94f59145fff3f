//! Imports the pod and service subnets, from `networking` or else from component arguments and the
//! kube-proxy config.

use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::Program;
use machine_config::syntax::Path;

use super::account::Account;
use super::args::Written;
use super::draft::at;
use super::input::{Item, Origin};

pub(super) const PODS: [&str; 3] = ["cluster", "networking", "podSubnet"];
pub(super) const SERVICES: [&str; 3] = ["cluster", "networking", "serviceSubnet"];

/// Arguments that specify a subnet, as (component, argument, config field).
const ARGS: [(Program, &str, [&str; 3]); 3] = [
    (Program::ControllerManager, "cluster-cidr", PODS),
    (
        Program::ControllerManager,
        "service-cluster-ip-range",
        SERVICES,
    ),
    (Program::ApiServer, "service-cluster-ip-range", SERVICES),
];

/// Imports an argument that specifies the pod or service subnet. Returns `true` if the config field
/// now has that value, so that the argument can be dropped.
pub(super) fn argument(program: Program, arg: &Written, account: &mut Account) -> bool {
    let found = ARGS
        .iter()
        .find(|(of, name, _)| *of == program && *name == arg.name);
    found.is_some_and(|(.., path)| is_it(path, &arg.value, &arg.item.origin, account))
}

/// Imports kube-proxy's `clusterCIDR` as the pod subnet. Returns `true` if the config's pod subnet
/// now has that value.
pub(super) fn pods(item: &Item, account: &mut Account) -> bool {
    let text = item.text().filter(|text| !text.is_empty());
    text.is_some_and(|text| is_it(&PODS, text, &item.origin, account))
}

/// Clears the host bits of comma-separated CIDRs, as Kubernetes components do. Returns `None` if no
/// host bits are set or a CIDR is invalid.
pub(super) fn without_host(text: &str) -> Option<String> {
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
pub(super) fn carry(item: Option<Item>, to: Path, account: &mut Account) {
    let bare = item.as_ref().and_then(Item::text).and_then(without_host);
    let (Some(item), Some(bare)) = (&item, bare) else {
        return account.carry(item, to);
    };
    let what = format!("is imported as {bare}, because Kubernetes ignores the host bits");
    account.note(&item.origin, &what, "no action is needed");
    account.draft.set(to, bare, item.origin.clone());
}

fn is_it(path: &[&str], text: &str, origin: &Origin, account: &mut Account) -> bool {
    let bare = without_host(text);
    let text = bare.as_deref().unwrap_or(text);
    let folder = account.draft.origin(&path[..2]).is_some();
    let mut ranges = text.split(',').map(|range| range.trim().parse::<IpNet>());
    match account.draft.text(path) {
        Some(said) => said == text,
        // The networking section was copied from an existing config, and must match the cluster's
        // other machines.
        None if folder || ranges.any(|range| range.is_err()) => false,
        None => {
            account.draft.set(at(path), text, origin.clone());
            true
        }
    }
}

/// Sets default pod subnets if services use IPv6 and no pod subnet is set. Pods need the same IP
/// families as services, and the config's default is IPv4 only.
pub(super) fn families(account: &mut Account) {
    let services = account.draft.text(&SERVICES).unwrap_or_default();
    if account.draft.text(&PODS).is_some() || !services.contains(':') {
        return;
    }
    let ranges = completed("", services);
    account
        .draft
        .set(at(&PODS), ranges, Origin::Nowhere("networking.podSubnet"));
}

/// Returns the given pod subnets, plus the default subnet for each other IP family of the service
/// subnets.
pub(super) fn completed(said: &str, services: &str) -> String {
    let own = said.split(',').filter(|range| !range.is_empty());
    let own: Vec<_> = own.collect();
    let mut left = own.clone();
    let ranges = services.split(',').map(|service| {
        let family = |range: &&str| range.contains(':') == service.contains(':');
        match left.iter().position(family) {
            Some(index) => left.remove(index),
            None if service.contains(':') => "fd00:10:244::/56",
            None => "10.244.0.0/16",
        }
    });
    let ranges = ranges.collect::<Vec<_>>().join(",");
    // A pod subnet without a matching service family is invalid. Return it unchanged, so that
    // validation reports it as written.
    if left.is_empty() {
        ranges
    } else {
        said.to_owned()
    }
}
