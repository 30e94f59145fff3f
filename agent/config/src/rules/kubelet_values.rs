//! Rejects `KubeletConfiguration` values that have the right type, but would make kubelet exit or
//! break its pods.

use std::net::IpAddr;

use serde_json::{Map, Value};

use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;

/// The enum fields, each with its allowed values.
const WORDS: [(&str, &[&str]); 6] = [
    ("cpuManagerPolicy", &["none", "static"]),
    ("memoryManagerPolicy", &["None", "Static"]),
    (
        "topologyManagerPolicy",
        &["none", "best-effort", "restricted", "single-numa-node"],
    ),
    ("topologyManagerScope", &["container", "pod"]),
    (
        "hairpinMode",
        &["promiscuous-bridge", "hairpin-veth", "none"],
    ),
    (
        "tlsMinVersion",
        &[
            "VersionTLS10",
            "VersionTLS11",
            "VersionTLS12",
            "VersionTLS13",
        ],
    ),
];

/// The eviction signals that kubelet supports.
const SIGNALS: [&str; 9] = [
    "memory.available",
    "nodefs.available",
    "nodefs.inodesFree",
    "imagefs.available",
    "imagefs.inodesFree",
    "containerfs.available",
    "containerfs.inodesFree",
    "allocatableMemory.available",
    "pid.available",
];

/// The resources that `systemReserved` and `kubeReserved` can reserve.
const RESERVED: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pid"];

const QUANTITY: &str = "use a quantity such as 500Mi or 2G, without a trailing B";

/// A field's name, the key of its invalid map entry if there is one, and the error.
type Wrong = (&'static str, Option<String>, Fault);

/// Validates the values in kubelet's `extraConfig`. `reserved_by_flags` is true if kubelet's
/// arguments reserve CPUs.
pub(super) fn judge(
    config: &Map<String, Value>,
    by_flags: bool,
    at: &Path,
    report: &mut Report<'_>,
) {
    let mut wrong = words(config);
    wrong.extend(authorization(config));
    wrong.extend(evictions(config));
    wrong.extend(amounts(config));
    wrong.extend(processors(config, by_flags));
    wrong.extend(thresholds(config));
    wrong.extend(of_pods(config));
    for (field, entry, fault) in wrong {
        let at = at.key(field);
        let at = entry.map_or(at.clone(), |entry| at.key(&entry));
        report.later(&at, fault);
    }
    let servers = config.get("clusterDNS").and_then(Value::as_array);
    for (index, server) in servers.into_iter().flatten().enumerate() {
        let address = server.as_str().and_then(|text| text.parse::<IpAddr>().ok());
        if address.is_none() {
            let fault = Fault::new("is not an IP address, so pods could not resolve names");
            let fault =
                fault.hint("use an address such as 169.254.20.10, or remove the field to use the cluster DNS");
            report.later(&at.key("clusterDNS").index(index), fault);
        }
    }
}

/// The `resolv.conf` files that exist on every machine.
const RESOLVERS: [&str; 4] = [
    "/etc/resolv.conf",
    "/run/systemd/resolve/resolv.conf",
    "/run/systemd/resolve/stub-resolv.conf",
    "/usr/lib/systemd/resolv.conf",
];

/// Finds values that kubelet accepts, but that prevent pods from starting or from resolving names.
fn of_pods(config: &Map<String, Value>) -> Vec<Wrong> {
    let mut wrong = Vec::new();
    let field = "maxPods";
    if config.get(field).and_then(Value::as_i64) == Some(0) {
        let fault = Fault::new("must not be 0: no pods could run, including the control plane's");
        wrong.push((field, None, fault.hint("use a limit such as 110")));
    }
    let field = "resolvConf";
    let there =
        |path: &str| path.is_empty() || RESOLVERS.contains(&path) || path.starts_with("/var/");
    if text(config, field).is_some_and(|path| !there(path)) {
        let fault = Fault::new("the file does not exist on machines, so pods would not start");
        let hint = "use /run/systemd/resolve/resolv.conf, or a file under /var";
        wrong.push((field, None, fault.hint(hint)));
    }
    wrong
}

fn text<'c>(config: &'c Map<String, Value>, field: &str) -> Option<&'c str> {
    config.get(field)?.as_str()
}

/// Returns the entries of a map field that have string values. The type check reports the other
/// entries.
fn entries<'c>(
    config: &'c Map<String, Value>,
    field: &str,
) -> impl Iterator<Item = (&'c String, &'c str)> {
    let entries = config.get(field).and_then(Value::as_object);
    let entries = entries.into_iter().flatten();
    entries.filter_map(|(name, value)| Some((name, value.as_str()?)))
}

/// Checks the authorization mode of kubelet's API.
fn authorization(config: &Map<String, Value>) -> Option<Wrong> {
    let mut modes = entries(config, "authorization").filter(|(name, _)| *name == "mode");
    let (name, mode) = modes.next()?;
    let strange = !["", "AlwaysAllow", "Webhook"].contains(&mode);
    strange.then(|| {
        let fault = Fault::new("is not a valid kubelet authorization mode").hint("use AlwaysAllow or Webhook");
        ("authorization", Some(name.clone()), fault)
    })
}

fn words(config: &Map<String, Value>) -> Vec<Wrong> {
    let judged = WORDS.into_iter().filter_map(|(field, words)| {
        // An empty string selects the default.
        let word = text(config, field).filter(|word| !word.is_empty())?;
        let fault = Fault::new("is not a value that kubelet supports");
        let fault = fault.hint(format!("use one of {}", words.join(", ")));
        (!words.contains(&word)).then_some((field, None, fault))
    });
    judged.collect()
}

fn evictions(config: &Map<String, Value>) -> Vec<Wrong> {
    const GRACE: &str = "evictionSoftGracePeriod";
    let mut wrong = Vec::new();
    for field in [
        "evictionHard",
        "evictionSoft",
        "evictionMinimumReclaim",
        GRACE,
    ] {
        for (signal, value) in entries(config, field) {
            let fault = if !SIGNALS.contains(&signal.as_str()) {
                let fault = Fault::new("is not a kubelet eviction signal");
                fault.hint(format!("use one of {}", SIGNALS.join(", ")))
            } else if field != GRACE && !is_part(value) && !is_quantity(value) {
                Fault::new("must be a quantity or a percentage").hint("use a value such as 500Mi or 10%")
            } else if field == "evictionSoft"
                && entries(config, GRACE).all(|(known, _)| known != signal)
            {
                let fault = Fault::new(format!("the soft eviction threshold has no grace period in {GRACE}"));
                fault.hint(format!("add {signal}: 1m to {GRACE}"))
            } else {
                continue;
            };
            wrong.push((field, Some(signal.clone()), fault));
        }
    }
    wrong
}

fn amounts(config: &Map<String, Value>) -> Vec<Wrong> {
    let no_amount = || Fault::new("is not a valid Kubernetes quantity").hint(QUANTITY);
    let mut wrong = Vec::new();
    for field in ["systemReserved", "kubeReserved"] {
        for (name, value) in entries(config, field) {
            let fault = if !RESERVED.contains(&name.as_str()) {
                let fault = Fault::new("is not a resource that kubelet can reserve");
                fault.hint(format!("use one of {}", RESERVED.join(", ")))
            } else if !is_quantity(value) {
                no_amount()
            } else {
                continue;
            };
            wrong.push((field, Some(name.clone()), fault));
        }
    }
    let field = "containerLogMaxSize";
    if text(config, field).is_some_and(|size| !is_quantity(size)) {
        wrong.push((field, None, no_amount()));
    }
    wrong
}

fn processors(config: &Map<String, Value>, by_flags: bool) -> Option<Wrong> {
    const RESERVED: &str = "reservedSystemCPUs";
    let set = text(config, RESERVED).unwrap_or_default();
    if !set.is_empty() && !is_set(set) {
        let fault = Fault::new("is not a valid CPU set").hint("use a CPU list such as 0-3,8");
        return Some((RESERVED, None, fault));
    }
    let kept = |field: &str| {
        let some = |amount: &str| !amount.trim_matches(['0', '.', 'm']).is_empty();
        entries(config, field).any(|(name, amount)| name == "cpu" && some(amount))
    };
    let kept = by_flags || !set.is_empty() || kept("systemReserved") || kept("kubeReserved");
    let field = "cpuManagerPolicy";
    (text(config, field) == Some("static") && !kept).then(|| {
        let fault = Fault::new("the static CPU manager policy requires reserved CPUs");
        (field, None, fault.hint("add kubeReserved: {cpu: 200m}"))
    })
}

fn thresholds(config: &Map<String, Value>) -> Option<Wrong> {
    const LOW: &str = "imageGCLowThresholdPercent";
    const HIGH: &str = "imageGCHighThresholdPercent";
    let percent = |field, otherwise| config.get(field).map_or(Some(otherwise), Value::as_i64);
    let (low, high) = (percent(LOW, 80)?, percent(HIGH, 85)?);
    let field = if config.contains_key(LOW) { LOW } else { HIGH };
    (low >= high).then(|| {
        let fault = Fault::new("the low image garbage collection threshold must be less than the high threshold");
        let hint = "the defaults are 80 for the low threshold and 85 for the high threshold";
        (field, None, fault.hint(hint))
    })
}

fn is_part(text: &str) -> bool {
    let number = text.strip_suffix('%').and_then(|text| text.parse().ok());
    number.is_some_and(|part: f64| (0.0..=100.0).contains(&part))
}

/// Whether `text` is a Kubernetes resource quantity, such as `500Mi`.
fn is_quantity(text: &str) -> bool {
    const UNITS: [&str; 16] = [
        "", "n", "u", "m", "k", "M", "G", "T", "P", "E", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei",
    ];
    let bare = text.strip_prefix('+').unwrap_or(text);
    let end = bare.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = bare.split_at(end.unwrap_or(bare.len()));
    let exponent = unit.strip_prefix(['e', 'E']).map(str::parse::<i8>);
    number.parse::<f64>().is_ok() && (UNITS.contains(&unit) || matches!(exponent, Some(Ok(_))))
}

/// Whether `text` is a CPU set, such as `0-3,8`.
fn is_set(text: &str) -> bool {
    let number = |text: &str| text.parse::<u16>().ok();
    text.split(',').all(|part| match part.split_once('-') {
        Some((first, last)) => number(first)
            .zip(number(last))
            .is_some_and(|(first, last)| first <= last),
        None => number(part).is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_parts_and_sets_are_read_as_kubelet_does() {
        for right in ["500Mi", "2G", "0.5", "250m", "1e3", "10", "1.5Gi"] {
            assert!(is_quantity(right), "{right}");
        }
        for wrong in ["1GB", "50MB", "", "Mi", "1 Gi", "-1", "1.2.3", "e3"] {
            assert!(!is_quantity(wrong), "{wrong}");
        }
        assert!(is_part("10%") && is_part("7.5%") && !is_part("110%") && !is_part("10"));
        assert!(is_set("0-3,8") && !is_set("0..3") && !is_set("3-1") && !is_set("1,"));
    }
}
