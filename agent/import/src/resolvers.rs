//! Imports kubelet's `clusterDNS`. kubelet passes these addresses to pods unchecked, so unusable
//! addresses are skipped.

use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::checks::is_link_local;
use machine_config::syntax::Path;
use serde_json::Value;

use super::account::Account;
use super::args::Written;
use super::input::{Item, Origin};

/// Imports `clusterDNS`, except for addresses at which this cluster cannot have a DNS server.
pub(super) fn carry(item: Item, to: &Path, account: &mut Account) {
    if !matches!(item.node.body, machine_config::syntax::Body::List(_)) {
        if !item.is_empty() {
            account.carry(Some(item), to.clone());
        }
        return;
    }
    let origin = item.origin.clone();
    let mut kept = Vec::new();
    for entry in account.entries(Some(item)) {
        if let Some(text) = account.text(&entry)
            && answers(&text, &entry.origin, account)
        {
            kept.push(text);
        }
    }
    if !kept.is_empty() && !is_own(&kept, account) {
        let kept: Vec<Value> = kept.into_iter().map(Value::from).collect();
        account.draft.try_set(to.clone(), kept, origin);
    }
}

/// Removes unusable addresses from `--cluster-dns`. Returns `true` if the argument is no longer
/// needed.
pub(super) fn argument(arg: &mut Written, account: &mut Account) -> bool {
    let texts = arg.value.split(',').map(str::trim);
    let texts: Vec<_> = texts.filter(|text| !text.is_empty()).collect();
    let kept = texts.into_iter().map(str::to_owned);
    let kept: Vec<_> = kept
        .filter(|text| answers(text, &arg.item.origin, account))
        .collect();
    arg.value = kept.join(",");
    kept.is_empty() || is_own(&kept, account)
}

/// Whether a DNS server can exist at the address, which must be a Service address or link-local.
/// Reports other addresses as skipped.
fn answers(text: &str, origin: &Origin, account: &mut Account) -> bool {
    let ranges = ranges(account);
    let ip = text.trim().parse::<IpAddr>().ok();
    let mut further = ranges.iter().skip(1).filter_map(tenth);
    if further.any(|other| Some(other) == ip) {
        let why = format!("{text} is not imported: CoreDNS has an address only in the first service subnet");
        account.leave(origin, &why, "no action is needed");
        return false;
    }
    let there =
        ip.is_some_and(|ip| is_link_local(ip) || ranges.iter().any(|range| range.contains(&ip)));
    if !there {
        let said: Vec<_> = ranges.iter().map(ToString::to_string).collect();
        let why = format!(
            "{text} is not in the service subnet {}, so pods could not resolve names",
            said.join(",")
        );
        let instead = "no action is needed to use CoreDNS; for another DNS server, set clusterDNS in machine.kubelet.extraConfig";
        account.leave(origin, &why, instead);
    }
    there
}

fn ranges(account: &Account) -> Vec<IpNet> {
    let path = ["cluster", "networking", "serviceSubnet"];
    let text = account.draft.text(&path).unwrap_or("10.96.0.0/12");
    let ranges = text.split(',').map(|text| text.trim().parse());
    ranges.filter_map(Result::ok).collect()
}

/// Returns the tenth address of a service subnet, which both kubeadm and machined use for cluster
/// DNS.
fn tenth(range: &IpNet) -> Option<IpAddr> {
    match range.network() {
        IpAddr::V4(base) => Some(u32::from(base).checked_add(10)?.to_be_bytes().into()),
        IpAddr::V6(base) => Some(u128::from(base).checked_add(10)?.to_be_bytes().into()),
    }
}

/// Whether the list contains only the default CoreDNS address.
fn is_own(addresses: &[String], account: &Account) -> bool {
    let own = ranges(account).first().and_then(tenth);
    let [only] = addresses else { return false };
    own.is_some() && only.trim().parse().ok() == own
}
