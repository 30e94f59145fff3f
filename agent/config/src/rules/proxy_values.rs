//! Rejects `KubeProxyConfiguration` values that have the right type, but would make kube-proxy exit
//! on every node.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde_json::{Map, Value};

use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;

const MODES: [&str; 4] = [
    "ClusterCIDR",
    "NodeCIDR",
    "BridgeInterface",
    "InterfaceNamePrefix",
];

/// The kernel's IPVS schedulers.
const SCHEDULERS: [&str; 14] = [
    "rr", "wrr", "lc", "wlc", "lblc", "lblcr", "sh", "dh", "sed", "nq", "mh", "fo", "ovf", "twos",
];

/// Validates the values in kube-proxy's `extraConfig`.
pub(super) fn judge(config: &Map<String, Value>, at: &Path, report: &mut Report<'_>) {
    let mut wrong = |path: Path, why: &str, hint: &str| {
        report.later(&path, Fault::new(why).hint(hint));
    };
    let text = |map: &Map<String, Value>, field: &str| {
        let text = map.get(field).and_then(Value::as_str);
        // An empty string selects the default.
        text.filter(|text| !text.is_empty()).map(str::to_owned)
    };
    if text(config, "bindAddress").is_some_and(|text| text.parse::<IpAddr>().is_err()) {
        wrong(
            at.key("bindAddress"),
            "is not an IP address",
            "use an address such as 0.0.0.0",
        );
    }
    for field in ["healthzBindAddress", "metricsBindAddress"] {
        let right =
            |text: &str| text.parse::<SocketAddr>().is_ok() || text.parse::<IpAddr>().is_ok();
        if text(config, field).is_some_and(|text| !right(&text)) {
            wrong(
                at.key(field),
                "is not a valid IP address and port",
                "use an address such as 0.0.0.0:10249",
            );
        }
    }
    let subnets = |text: &str| {
        text.split(',')
            .all(|one| one.trim().parse::<IpNet>().is_ok())
    };
    if text(config, "clusterCIDR").is_some_and(|text| !subnets(&text)) {
        wrong(
            at.key("clusterCIDR"),
            "is not a valid CIDR range",
            "use a range such as 10.244.0.0/16",
        );
    }
    if text(config, "detectLocalMode").is_some_and(|text| !MODES.contains(&text.as_str())) {
        let hint = format!("use one of {}", MODES.join(", "));
        wrong(
            at.key("detectLocalMode"),
            "is not a mode that kube-proxy supports",
            &hint,
        );
    }
    let below = |section: &str| config.get(section).and_then(Value::as_object);
    if let Some(scheduler) = below("ipvs").and_then(|ipvs| text(ipvs, "scheduler"))
        && !SCHEDULERS.contains(&scheduler.as_str())
    {
        let hint = format!("use one of {}", SCHEDULERS.join(", "));
        wrong(
            at.key("ipvs").key("scheduler"),
            "is not a valid IPVS scheduler",
            &hint,
        );
    }
    let lists = [
        (Some(config), at.clone(), "nodePortAddresses"),
        (below("ipvs"), at.key("ipvs"), "excludeCIDRs"),
    ];
    for (section, at, field) in lists {
        let list = section.and_then(|section| section.get(field)?.as_array());
        for (index, one) in list.into_iter().flatten().enumerate() {
            let one = one.as_str().unwrap_or_default();
            // `primary` selects only the node's primary address.
            let primary = one == "primary" && field == "nodePortAddresses";
            if !primary && one.parse::<IpNet>().is_err() {
                let hint = "use a range such as 10.0.0.0/8";
                wrong(at.key(field).index(index), "is not a valid CIDR range", hint);
            }
        }
    }
    let ranges = [
        (Some(config), at.clone(), "oomScoreAdj", -1000..=1000),
        (
            below("iptables"),
            at.key("iptables"),
            "masqueradeBit",
            0..=31,
        ),
        (
            below("nftables"),
            at.key("nftables"),
            "masqueradeBit",
            0..=31,
        ),
    ];
    for (section, at, field, range) in ranges {
        let number = section.and_then(|section| section.get(field)?.as_i64());
        if number.is_some_and(|number| !range.contains(&number)) {
            let hint = format!("use a value from {} to {}", range.start(), range.end());
            wrong(at.key(field), "the value is out of range", &hint);
        }
    }
}
