//! Adapts the user's etcd arguments: translates the experimental flags of older etcd versions, and
//! merges the metrics URLs.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use machine_config::{Arg, ETCD_FLAG_TO_FEATURE_GATE};

const EXPERIMENTAL_PREFIX: &str = "experimental-";
const FEATURE_GATES_FLAG: &str = "feature-gates";

/// Replaces the user's `experimental-` flags, which make etcd 3.7 exit, with the equivalent flags
/// or feature gates. `default_gates` apply unless the user overrides them.
pub(super) fn migrate_experimental_flags(extra: &[Arg], default_gates: &str) -> Vec<Arg> {
    let (mut kept, mut migrated_gates) = (Vec::new(), Vec::new());
    for arg in extra {
        let name = arg.name.strip_prefix(EXPERIMENTAL_PREFIX);
        let gate = ETCD_FLAG_TO_FEATURE_GATE
            .iter()
            .find(|(flag, _)| Some(*flag) == name);
        match (name, gate) {
            (_, Some((_, gate))) => migrated_gates.push(format!("{gate}={}", arg.value)),
            (Some(name), None) => kept.push(Arg {
                name: name.to_owned(),
                value: arg.value.clone(),
            }),
            (None, None) => kept.push(arg.clone()),
        }
    }
    if migrated_gates.is_empty() {
        return kept;
    }
    let (configured, mut kept): (Vec<_>, Vec<_>) = kept
        .into_iter()
        .partition(|arg| arg.name == FEATURE_GATES_FLAG);
    let configured = configured.iter().map(|arg| arg.value.as_str());
    let all = [default_gates].into_iter().chain(configured);
    let all = all.chain(migrated_gates.iter().map(String::as_str));
    // If a gate is set more than once, the last value wins.
    let all: BTreeMap<&str, &str> = all
        .flat_map(|gate_list| gate_list.split(','))
        .filter_map(|gate| gate.trim().split_once('='))
        .collect();
    let all: Vec<_> = all
        .iter()
        .map(|(gate, on)| format!("{gate}={on}"))
        .collect();
    kept.push(Arg {
        name: FEATURE_GATES_FLAG.to_owned(),
        value: all.join(","),
    });
    kept
}

/// The flag that sets where etcd serves metrics without requiring a client certificate.
pub(super) const METRICS_URLS_FLAG: &str = "listen-metrics-urls";

/// Returns the value of `listen-metrics-urls`: the user's URLs, plus the loopback URL on which
/// kubelet and the agent check etcd's health. The loopback URL is omitted if the user listens on
/// all addresses at that port, because etcd would not start with both.
pub(super) fn metrics_urls(extra: &[Arg], own: &str) -> String {
    let at = |url: &str| {
        url.trim_end_matches('/')
            .strip_prefix("http://")?
            .parse()
            .ok()
    };
    let port = at(own).map(|own: SocketAddr| own.port());
    let includes_loopback = |url: &&str| {
        let at = at(url);
        at.is_some_and(|at| at.ip().is_unspecified() && Some(at.port()) == port)
    };
    let configured = extra.iter().filter(|arg| arg.name == METRICS_URLS_FLAG);
    let configured = configured
        .flat_map(|arg| arg.value.split(','))
        .map(str::trim);
    let mut urls: Vec<_> = configured
        .filter(|url| !url.is_empty() && *url != own)
        .collect();
    if !urls.iter().any(includes_loopback) {
        urls.insert(0, own);
    }
    urls.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn migrated_flags(extra: &[(&str, &str)]) -> String {
        let extra = extra.iter().map(|(name, value)| Arg {
            name: (*name).to_owned(),
            value: (*value).to_owned(),
        });
        let extra: Vec<_> = extra.collect();
        let migrated = migrate_experimental_flags(&extra, "InitialCorruptCheck=true");
        let flags = migrated
            .iter()
            .map(|arg| format!("{}={}", arg.name, arg.value));
        flags.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn experimental_flags_become_stable_flags_or_feature_gates() {
        let plain = [("experimental-corrupt-check-time", "4h"), ("v", "1")];
        assert_eq!(migrated_flags(&plain), "corrupt-check-time=4h v=1");
        let gate = [("experimental-compact-hash-check-enabled", "true")];
        assert_eq!(
            migrated_flags(&gate),
            "feature-gates=CompactHashCheck=true,InitialCorruptCheck=true"
        );
        let both = [
            ("feature-gates", "LeaseCheckpoint=true"),
            ("experimental-initial-corrupt-check", "false"),
        ];
        assert_eq!(
            migrated_flags(&both),
            "feature-gates=InitialCorruptCheck=false,LeaseCheckpoint=true"
        );
    }

    #[test]
    fn metrics_urls_cover_loopback_exactly_once() {
        let loopback = "http://127.0.0.1:2381";
        for (configured, expected) in [
            ("", loopback),
            (loopback, loopback),
            ("http://0.0.0.0:2381", "http://0.0.0.0:2381"),
            ("http://[::]:2381/", "http://[::]:2381/"),
            (
                "http://10.0.0.1:2381,http://0.0.0.0:9000",
                "http://127.0.0.1:2381,http://10.0.0.1:2381,http://0.0.0.0:9000",
            ),
        ] {
            let arg = Arg {
                name: METRICS_URLS_FLAG.to_owned(),
                value: configured.to_owned(),
            };
            assert_eq!(metrics_urls(&[arg], loopback), expected);
        }
    }
}
