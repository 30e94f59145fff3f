//! Converts or removes the flags of an old etcd member that would not work on a new member.

use std::collections::BTreeMap;

use machine_config::checks::{is_etcd_flag, is_managed_flag, refers_to_missing_file};
use machine_config::{ComponentKind, ETCD_FLAG_TO_FEATURE_GATE};

use super::etcd_settings::{EXPERIMENTAL_PREFIX, is_enabled, new_flag};
use crate::args::InputArg;
use crate::state::ImportState;

/// The feature gates of a new member, unless its config has the flag `feature-gates`.
pub(super) const DEFAULT_FEATURE_GATES: &str = "InitialCorruptCheck=true";

/// The old member's own client certificates. A new member uses the certificates from the agent.
const CLIENT_CERTIFICATE_FLAGS: [&str; 4] = [
    "client-cert-file",
    "client-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
];

/// Replaces each `experimental-` flag, which etcd 3.7 rejects, with its successor or feature gate.
pub(super) fn replace_experimental_flags(flags: &mut Vec<InputArg>, state: &mut ImportState) {
    let names: Vec<_> = flags.iter().map(|flag| flag.name.clone()).collect();
    let (mut gates, mut gates_origin) = (Vec::new(), None);
    flags.retain_mut(|flag| {
        let Some(name) = flag
            .name
            .strip_prefix(EXPERIMENTAL_PREFIX)
            .map(str::to_owned)
        else {
            return true;
        };
        let gate = ETCD_FLAG_TO_FEATURE_GATE
            .iter()
            .find(|(old, _)| *old == name);
        if let Some((_, gate)) = gate {
            gates.push(format!("{gate}={}", is_enabled(&flag.value)));
            gates_origin = Some(flag.item.origin.clone());
            return false;
        }
        if !is_etcd_flag(&name) {
            state.record_skipped(
                &flag.item.origin,
                "etcd 3.7 has removed this experimental setting",
                "if the setting has an equivalent flag, add it to cluster.etcd.extraArgs",
            );
            return false;
        }
        flag.name = name;
        !names.contains(&flag.name)
    });
    let Some(origin) = gates_origin else {
        return;
    };
    let is_gate_list = |flag: &InputArg| flag.name == "feature-gates";
    gates.extend(
        flags
            .iter()
            .filter(|flag| is_gate_list(flag))
            .map(|flag| flag.value.clone()),
    );
    flags.retain(|flag| !is_gate_list(flag));
    // If a gate is set more than once, the last value wins.
    let merged: BTreeMap<_, _> = std::iter::once(DEFAULT_FEATURE_GATES)
        .chain(gates.iter().flat_map(|list| list.split(',')))
        .filter_map(|gate| gate.trim().split_once('='))
        .collect();
    let merged: Vec<_> = merged
        .iter()
        .map(|(gate, value)| format!("{gate}={value}"))
        .collect();
    flags.push(new_flag("feature-gates", &merged.join(","), origin));
}

/// Whether a flag works without the old machine's files and listeners. If not, lists the flag as
/// not imported, unless the agent provides an equivalent.
pub(super) fn works_on_new_member(flag: &InputArg, state: &mut ImportState) -> bool {
    let (why, instead) = match flag.name.as_str() {
        name if CLIENT_CERTIFICATE_FLAGS.contains(&name) => return false,
        "auth-token" if flag.value == "simple" => return false,
        "auth-token" => (
            "the token keys exist only on the old machine, so new etcd members use simple tokens",
            "no action is needed for clients that authenticate with a certificate, such as the \
             API server",
        ),
        "listen-client-http-urls" => (
            "new etcd members serve both HTTP and gRPC on port 2379",
            "point the clients of these URLs to port 2379",
        ),
        "client-crl-file" | "peer-crl-file" if !flag.value.is_empty() => (
            "the CRL no longer applies: new etcd members accept the certificates that it revokes",
            "to invalidate those certificates, rotate the etcd CA after the takeover",
        ),
        name if !is_managed_flag(ComponentKind::Etcd, name)
            && refers_to_missing_file(name, &flag.value, |_| false) =>
        {
            (
                "the setting names a file on the old machine, and cluster.etcd cannot embed files",
                "check that etcd's default for this setting is acceptable",
            )
        }
        _ => return true,
    };
    state.record_skipped(&flag.item.origin, why, instead);
    false
}
