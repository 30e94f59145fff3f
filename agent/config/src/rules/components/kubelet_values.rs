//! Rejects `KubeletConfiguration` values that have the right type, but would make kubelet exit or
//! break its pods.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::{Map, Value};

use super::kubelet_flags;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::rules::duration;
use crate::types::Arg;

/// The enum fields, each with its allowed values.
const ENUM_FIELDS: [(&str, &[&str]); 6] = [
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
const EVICTION_SIGNALS: [&str; 9] = [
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
const RESERVABLE_RESOURCES: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pid"];

const QUANTITY_HINT: &str = "use a quantity such as 500Mi or 2G, without a trailing B";

/// A field's name, the key of its invalid map entry if there is one, and the error.
type KubeletFieldError = (&'static str, Option<String>, ValueError);

/// Validates the values that kubelet gets from `extraConfig` and from the flags that override it.
/// `at` is the path of the `kubelet` section.
pub(super) fn validate_values(
    extra_config: &Map<String, Value>,
    flags: &[Arg],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    let mut config = extra_config.clone();
    config.extend(kubelet_flags::fields_set_by_flags(flags));
    let config = &config;
    let flag_path = |field: &str| {
        let index = kubelet_flags::index_of_flag(flags, field)?;
        Some(at.key("extraArgs").index(index).key("value"))
    };
    let mut errors = enum_errors(config);
    errors.extend(authorization_error(config));
    errors.extend(eviction_errors(config));
    errors.extend(quantity_errors(config));
    errors.extend(cpu_reservation_error(config));
    errors.extend(image_gc_threshold_error(config));
    errors.extend(image_gc_age_error(config));
    errors.extend(pod_errors(config));
    for (field, entry, error) in errors {
        let at = at.key("extraConfig").key(field);
        let at = entry.map_or(at.clone(), |entry| at.key(&entry));
        report.reject_unless_stored_config(&flag_path(field).unwrap_or(at), error);
    }
    let servers = config.get("clusterDNS").and_then(Value::as_array);
    for (index, server) in servers.into_iter().flatten().enumerate() {
        let address = server.as_str().and_then(|text| text.parse::<IpAddr>().ok());
        if address.is_none() {
            let error = ValueError::new(
                "the cluster DNS server is not an IP address, so pods could not resolve names",
            );
            let error = error.with_hint(
                "use an address such as 169.254.20.10, or remove the field to use the cluster DNS",
            );
            let at = at.key("extraConfig").key("clusterDNS").index(index);
            report.reject_unless_stored_config(&flag_path("clusterDNS").unwrap_or(at), error);
        }
    }
}

/// The `resolv.conf` files that exist on every machine.
const RESOLV_CONF_PATHS: [&str; 4] = [
    "/etc/resolv.conf",
    "/run/systemd/resolve/resolv.conf",
    "/run/systemd/resolve/stub-resolv.conf",
    "/usr/lib/systemd/resolv.conf",
];

/// Finds values that kubelet accepts, but that prevent pods from starting or from resolving names.
fn pod_errors(config: &Map<String, Value>) -> Vec<KubeletFieldError> {
    let mut errors = Vec::new();
    let field = "maxPods";
    if config.get(field).and_then(Value::as_i64) == Some(0) {
        let error = ValueError::new(
            "the pod limit must not be 0: no pods could run, including the control plane's",
        );
        errors.push((field, None, error.with_hint("use a limit such as 110 pods")));
    }
    let field = "resolvConf";
    let exists = |path: &str| {
        path.is_empty() || RESOLV_CONF_PATHS.contains(&path) || path.starts_with("/var/")
    };
    if string_field(config, field).is_some_and(|path| !exists(path)) {
        let error = ValueError::new(
            "kubelet's resolvConf is a file that does not exist on machines, so pods would not start",
        );
        let hint = "use /run/systemd/resolve/resolv.conf, or a file under /var";
        errors.push((field, None, error.with_hint(hint)));
    }
    errors
}

fn string_field<'c>(config: &'c Map<String, Value>, field: &str) -> Option<&'c str> {
    config.get(field)?.as_str()
}

/// Returns the entries of a map field that have string values. The type check reports the other
/// entries.
fn string_entries<'c>(
    config: &'c Map<String, Value>,
    field: &str,
) -> impl Iterator<Item = (&'c String, &'c str)> {
    let entries = config.get(field).and_then(Value::as_object);
    let entries = entries.into_iter().flatten();
    entries.filter_map(|(name, value)| Some((name, value.as_str()?)))
}

/// Checks the authorization mode of kubelet's API.
fn authorization_error(config: &Map<String, Value>) -> Option<KubeletFieldError> {
    let mut modes = string_entries(config, "authorization").filter(|(name, _)| *name == "mode");
    let (name, mode) = modes.next()?;
    let is_unknown = !["", "AlwaysAllow", "Webhook"].contains(&mode);
    is_unknown.then(|| {
        let error = ValueError::new("is not a valid kubelet authorization mode")
            .with_hint("use AlwaysAllow or Webhook");
        ("authorization", Some(name.clone()), error)
    })
}

fn enum_errors(config: &Map<String, Value>) -> Vec<KubeletFieldError> {
    let checked = ENUM_FIELDS.into_iter().filter_map(|(field, words)| {
        // An empty string selects the default.
        let word = string_field(config, field).filter(|word| !word.is_empty())?;
        let error = ValueError::new("is not a value that kubelet supports");
        let error = error.with_hint(format!("use one of {}", words.join(", ")));
        (!words.contains(&word)).then_some((field, None, error))
    });
    checked.collect()
}

fn eviction_errors(config: &Map<String, Value>) -> Vec<KubeletFieldError> {
    const GRACE: &str = "evictionSoftGracePeriod";
    let mut errors = Vec::new();
    for field in [
        "evictionHard",
        "evictionSoft",
        "evictionMinimumReclaim",
        GRACE,
    ] {
        for (signal, value) in string_entries(config, field) {
            let error = if !EVICTION_SIGNALS.contains(&signal.as_str()) {
                let error = ValueError::new("is not a kubelet eviction signal");
                error.with_hint(format!("use one of {}", EVICTION_SIGNALS.join(", ")))
            } else if field != GRACE && !is_percentage(value) && !is_quantity(value) {
                ValueError::new(
                    "an eviction threshold or minimum reclaim must be a quantity or a percentage",
                )
                .with_hint("use an eviction value such as 500Mi or 10%")
            } else if field == "evictionSoft"
                && string_entries(config, GRACE).all(|(known, _)| known != signal)
            {
                let error = ValueError::new(format!(
                    "the soft eviction threshold has no grace period in {GRACE}"
                ));
                error.with_hint(format!("add {signal}: 1m to {GRACE}"))
            } else {
                continue;
            };
            errors.push((field, Some(signal.clone()), error));
        }
    }
    errors
}

fn quantity_errors(config: &Map<String, Value>) -> Vec<KubeletFieldError> {
    let invalid_quantity =
        || ValueError::new("is not a valid Kubernetes quantity").with_hint(QUANTITY_HINT);
    let mut errors = Vec::new();
    for field in ["systemReserved", "kubeReserved"] {
        for (name, value) in string_entries(config, field) {
            let error = if !RESERVABLE_RESOURCES.contains(&name.as_str()) {
                let error = ValueError::new("is not a resource that kubelet can reserve");
                error.with_hint(format!("use one of {}", RESERVABLE_RESOURCES.join(", ")))
            } else if !is_quantity(value) {
                invalid_quantity()
            } else {
                continue;
            };
            errors.push((field, Some(name.clone()), error));
        }
    }
    let field = "containerLogMaxSize";
    if string_field(config, field).is_some_and(|size| !is_quantity(size)) {
        errors.push((field, None, invalid_quantity()));
    }
    errors
}

fn cpu_reservation_error(config: &Map<String, Value>) -> Option<KubeletFieldError> {
    const RESERVED: &str = "reservedSystemCPUs";
    let set = string_field(config, RESERVED).unwrap_or_default();
    if !set.is_empty() && !is_cpu_set(set) {
        let error =
            ValueError::new("is not a valid CPU set").with_hint("use a CPU list such as 0-3,8");
        return Some((RESERVED, None, error));
    }
    let reserves_cpu = |field: &str| {
        let some = |amount: &str| !amount.trim_matches(['0', '.', 'm']).is_empty();
        string_entries(config, field).any(|(name, amount)| name == "cpu" && some(amount))
    };
    let reserves_cpu =
        !set.is_empty() || reserves_cpu("systemReserved") || reserves_cpu("kubeReserved");
    let field = "cpuManagerPolicy";
    (string_field(config, field) == Some("static") && !reserves_cpu).then(|| {
        let error = ValueError::new("the static CPU manager policy requires reserved CPUs");
        (
            field,
            None,
            error.with_hint("add kubeReserved: {cpu: 200m}"),
        )
    })
}

fn image_gc_threshold_error(config: &Map<String, Value>) -> Option<KubeletFieldError> {
    const LOW: &str = "imageGCLowThresholdPercent";
    const HIGH: &str = "imageGCHighThresholdPercent";
    let percent = |field, fallback| config.get(field).map_or(Some(fallback), Value::as_i64);
    let (low, high) = (percent(LOW, 80)?, percent(HIGH, 85)?);
    let field = if config.contains_key(LOW) { LOW } else { HIGH };
    (low >= high).then(|| {
        let error = ValueError::new(
            "the low image garbage collection threshold must be less than the high threshold",
        );
        let hint = "the defaults are 80 for the low threshold and 85 for the high threshold of \
                    image garbage collection";
        (field, None, error.with_hint(hint))
    })
}

fn image_gc_age_error(config: &Map<String, Value>) -> Option<KubeletFieldError> {
    const MAXIMUM: &str = "imageMaximumGCAge";
    const DEFAULT_MINIMUM: Duration = Duration::from_secs(120);
    // kubelet treats an age of zero as unset.
    let age =
        |field: &str| duration::parse(config.get(field)?.as_str()?).filter(|age| !age.is_zero());
    (age(MAXIMUM)? <= age("imageMinimumGCAge").unwrap_or(DEFAULT_MINIMUM)).then(|| {
        let error = ValueError::new("must be greater than imageMinimumGCAge, which defaults to 2m");
        let hint = "use a longer duration, or 0s to keep unused images regardless of their age";
        (MAXIMUM, None, error.with_hint(hint))
    })
}

fn is_percentage(text: &str) -> bool {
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
fn is_cpu_set(text: &str) -> bool {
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
    fn parses_quantities_percentages_and_cpu_sets_like_kubelet() {
        for right in ["500Mi", "2G", "0.5", "250m", "1e3", "10", "1.5Gi"] {
            assert!(is_quantity(right), "{right}");
        }
        for wrong in ["1GB", "50MB", "", "Mi", "1 Gi", "-1", "1.2.3", "e3"] {
            assert!(!is_quantity(wrong), "{wrong}");
        }
        assert!(
            is_percentage("10%")
                && is_percentage("7.5%")
                && !is_percentage("110%")
                && !is_percentage("10")
        );
        assert!(
            is_cpu_set("0-3,8") && !is_cpu_set("0..3") && !is_cpu_set("3-1") && !is_cpu_set("1,")
        );
    }
}
