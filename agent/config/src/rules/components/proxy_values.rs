//! Rejects `KubeProxyConfiguration` values that have the right type, but would make kube-proxy exit
//! on every node.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde_json::{Map, Value};

use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;

const DETECT_LOCAL_MODES: [&str; 4] = [
    "ClusterCIDR",
    "NodeCIDR",
    "BridgeInterface",
    "InterfaceNamePrefix",
];

/// The kernel's IPVS schedulers.
const IPVS_SCHEDULERS: [&str; 14] = [
    "rr", "wrr", "lc", "wlc", "lblc", "lblcr", "sh", "dh", "sed", "nq", "mh", "fo", "ovf", "twos",
];

/// Validates the values in kube-proxy's `extraConfig`.
pub(super) fn validate_kube_proxy_config_values(
    config: &Map<String, Value>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    let mut reject = |path: DocumentPath, message: &str, hint: &str| {
        report.reject_unless_stored_config(&path, ValueError::new(message).with_hint(hint));
    };
    let text = |map: &Map<String, Value>, field: &str| {
        let text = map.get(field).and_then(Value::as_str);
        // An empty string selects the default.
        text.filter(|text| !text.is_empty()).map(str::to_owned)
    };
    if text(config, "bindAddress").is_some_and(|text| text.parse::<IpAddr>().is_err()) {
        reject(
            at.key("bindAddress"),
            "kube-proxy's bind address is not an IP address",
            "use a kube-proxy bind address such as 0.0.0.0",
        );
    }
    for field in ["healthzBindAddress", "metricsBindAddress"] {
        let is_valid =
            |text: &str| text.parse::<SocketAddr>().is_ok() || text.parse::<IpAddr>().is_ok();
        if text(config, field).is_some_and(|text| !is_valid(&text)) {
            reject(
                at.key(field),
                "kube-proxy's health or metrics address is not a valid IP address and port",
                "use an address and port for kube-proxy to listen on, such as 0.0.0.0:10249",
            );
        }
    }
    let subnets = |text: &str| {
        text.split(',')
            .all(|entry| entry.trim().parse::<IpNet>().is_ok())
    };
    if text(config, "clusterCIDR").is_some_and(|text| !subnets(&text)) {
        reject(
            at.key("clusterCIDR"),
            "is not a valid CIDR range",
            "use a range such as 10.244.0.0/16",
        );
    }
    if text(config, "detectLocalMode")
        .is_some_and(|text| !DETECT_LOCAL_MODES.contains(&text.as_str()))
    {
        let hint = format!("use one of {}", DETECT_LOCAL_MODES.join(", "));
        reject(
            at.key("detectLocalMode"),
            "is not a local traffic detection mode that kube-proxy supports",
            &hint,
        );
    }
    let subsection = |section: &str| config.get(section).and_then(Value::as_object);
    if let Some(scheduler) = subsection("ipvs").and_then(|ipvs| text(ipvs, "scheduler"))
        && !IPVS_SCHEDULERS.contains(&scheduler.as_str())
    {
        let hint = format!("use one of {}", IPVS_SCHEDULERS.join(", "));
        reject(
            at.key("ipvs").key("scheduler"),
            "is not a valid IPVS scheduler",
            &hint,
        );
    }
    let lists = [
        (Some(config), at.clone(), "nodePortAddresses"),
        (subsection("ipvs"), at.key("ipvs"), "excludeCIDRs"),
    ];
    for (section, at, field) in lists {
        let list = section.and_then(|section| section.get(field)?.as_array());
        for (index, entry) in list.into_iter().flatten().enumerate() {
            let entry = entry.as_str().unwrap_or_default();
            // `primary` selects only the node's primary address.
            let primary = entry == "primary" && field == "nodePortAddresses";
            if !primary && entry.parse::<IpNet>().is_err() {
                let hint = "use a CIDR range such as 10.0.0.0/8";
                reject(
                    at.key(field).index(index),
                    "is not a valid CIDR range",
                    hint,
                );
            }
        }
    }
    let ranges = [
        (Some(config), at.clone(), "oomScoreAdj", -1000..=1000),
        (
            subsection("iptables"),
            at.key("iptables"),
            "masqueradeBit",
            0..=31,
        ),
        (
            subsection("nftables"),
            at.key("nftables"),
            "masqueradeBit",
            0..=31,
        ),
    ];
    for (section, at, field, range) in ranges {
        let number = section.and_then(|section| section.get(field)?.as_i64());
        if number.is_some_and(|number| !range.contains(&number)) {
            let hint = format!(
                "set this kube-proxy field to a value from {} to {}",
                range.start(),
                range.end()
            );
            reject(
                at.key(field),
                "the value is out of range for this kube-proxy field",
                &hint,
            );
        }
    }
}
