//! Adapts the user's etcd arguments: translates the experimental flags of older etcd versions, and
//! merges the metrics URLs.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use machine_config::{Arg, ETCD_GATES};

const EXPERIMENTAL: &str = "experimental-";
const GATES: &str = "feature-gates";

/// Replaces the user's `experimental-` flags, which make etcd 3.7 exit, with the equivalent flags
/// or feature gates. `default_gates` apply unless the user overrides them.
pub(super) fn without_experimental(extra: &[Arg], gates: &str) -> Vec<Arg> {
    let (mut kept, mut moved) = (Vec::new(), Vec::new());
    for arg in extra {
        let name = arg.name.strip_prefix(EXPERIMENTAL);
        let gate = ETCD_GATES.iter().find(|(flag, _)| Some(*flag) == name);
        match (name, gate) {
            (_, Some((_, gate))) => moved.push(format!("{gate}={}", arg.value)),
            (Some(name), None) => kept.push(Arg {
                name: name.to_owned(),
                value: arg.value.clone(),
            }),
            (None, None) => kept.push(arg.clone()),
        }
    }
    if moved.is_empty() {
        return kept;
    }
    let (said, mut kept): (Vec<_>, Vec<_>) = kept.into_iter().partition(|arg| arg.name == GATES);
    let said = said.iter().map(|arg| arg.value.as_str());
    let all = [gates].into_iter().chain(said);
    let all = all.chain(moved.iter().map(String::as_str));
    // If a gate is set more than once, the last value wins.
    let all: BTreeMap<&str, &str> = all
        .flat_map(|some| some.split(','))
        .filter_map(|gate| gate.trim().split_once('='))
        .collect();
    let all: Vec<_> = all
        .iter()
        .map(|(gate, on)| format!("{gate}={on}"))
        .collect();
    kept.push(Arg {
        name: GATES.to_owned(),
        value: all.join(","),
    });
    kept
}

/// The flag that sets where etcd serves metrics without requiring a client certificate.
pub(super) const METRICS: &str = "listen-metrics-urls";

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
    let covers = |url: &&str| {
        let at = at(url);
        at.is_some_and(|at| at.ip().is_unspecified() && Some(at.port()) == port)
    };
    let said = extra.iter().filter(|arg| arg.name == METRICS);
    let said = said.flat_map(|arg| arg.value.split(',')).map(str::trim);
    let mut urls: Vec<_> = said.filter(|url| !url.is_empty() && *url != own).collect();
    if !urls.iter().any(covers) {
        urls.insert(0, own);
    }
    urls.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now(extra: &[(&str, &str)]) -> String {
        let extra = extra.iter().map(|(name, value)| Arg {
            name: (*name).to_owned(),
            value: (*value).to_owned(),
        });
        let extra: Vec<_> = extra.collect();
        let now = without_experimental(&extra, "InitialCorruptCheck=true");
        let words = now.iter().map(|arg| format!("{}={}", arg.name, arg.value));
        words.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn an_experimental_flag_is_a_plain_one_or_a_gate_by_now() {
        let plain = [("experimental-corrupt-check-time", "4h"), ("v", "1")];
        assert_eq!(now(&plain), "corrupt-check-time=4h v=1");
        let gate = [("experimental-compact-hash-check-enabled", "true")];
        assert_eq!(
            now(&gate),
            "feature-gates=CompactHashCheck=true,InitialCorruptCheck=true"
        );
        let both = [
            ("feature-gates", "LeaseCheckpoint=true"),
            ("experimental-initial-corrupt-check", "false"),
        ];
        assert_eq!(
            now(&both),
            "feature-gates=InitialCorruptCheck=false,LeaseCheckpoint=true"
        );
    }

    #[test]
    fn metrics_are_on_loopback_once_wherever_else_they_are() {
        let own = "http://127.0.0.1:2381";
        for (said, expected) in [
            ("", own),
            (own, own),
            ("http://0.0.0.0:2381", "http://0.0.0.0:2381"),
            ("http://[::]:2381/", "http://[::]:2381/"),
            (
                "http://10.0.0.1:2381,http://0.0.0.0:9000",
                "http://127.0.0.1:2381,http://10.0.0.1:2381,http://0.0.0.0:9000",
            ),
        ] {
            let arg = Arg {
                name: METRICS.to_owned(),
                value: said.to_owned(),
            };
            assert_eq!(metrics_urls(&[arg], own), expected);
        }
    }
}
