//! What is offered in place of what machines do not accept.

use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::Endpoint;
use machine_config::checks::{check_label, default_service_subnet};
use serde_json::Value;

use super::draft::{Draft, at};
use super::ranges::{PODS, SERVICES};
use super::validation::is_placeholder;

/// The longest name of a cluster.
const LONGEST: usize = 63;

/// The nearest name that a cluster can have; none where a text has no letter for it, or nobody filled it in.
#[must_use]
pub fn cluster_name(text: &str) -> Option<String> {
    if check_label(text).is_ok() {
        return Some(text.to_owned());
    }
    if is_placeholder(text) {
        return None;
    }
    let lower = text.to_ascii_lowercase();
    let parts = lower.split(|c: char| !c.is_ascii_alphanumeric());
    let parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
    let name: String = parts.join("-").chars().take(LONGEST).collect();
    let name = name.trim_end_matches('-');
    (!name.is_empty()).then(|| name.to_owned())
}

/// Ranges for pods that are apart from services and from each address that the config names, one for each family that
/// services have. Of two that are written the one that is right stays.
pub(super) fn pods(draft: &Draft) -> String {
    let services = ranges(draft.text(&SERVICES))
        .unwrap_or_else(|| ranges(Some(&default_service_subnet())).unwrap_or_default());
    let written = ranges(draft.text(&PODS)).unwrap_or_default();
    let mut addresses = Vec::new();
    let others = draft.0.iter().filter(|entry| entry.at != at(&PODS));
    others.for_each(|entry| named(&entry.value, &mut addresses));
    let apart = |range: &IpNet| {
        let overlaps = |other: &IpNet| other.contains(range) || range.contains(other);
        !services.iter().any(overlaps) && !addresses.iter().any(|ip| range.contains(ip))
    };
    let one_is_wrong = !written.iter().all(apart);
    let each = services.iter().map(|service| {
        let v4 = service.addr().is_ipv4();
        let mut own = written.iter().filter(|range| range.addr().is_ipv4() == v4);
        let stays = own.find(|range| one_is_wrong && apart(range));
        stays.map_or_else(|| free(v4, apart), ToString::to_string)
    });
    each.collect::<Vec<_>>().join(",")
}

/// The built-in network's range, or the next below it that is free.
fn free(v4: bool, apart: impl Fn(&IpNet) -> bool) -> String {
    let range = |number: u8| {
        if v4 {
            format!("10.{number}.0.0/16")
        } else {
            format!("fd00:10:{number}::/56")
        }
    };
    let is_free = |range: &String| range.parse().is_ok_and(|range| apart(&range));
    let mut all = (0..=244).rev().map(range);
    all.find(is_free).unwrap_or_else(|| range(244))
}

fn ranges(text: Option<&str>) -> Option<Vec<IpNet>> {
    let each = text?.split(',').map(|range| range.trim().parse());
    each.collect::<Result<_, _>>().ok()
}

/// Addresses in a value, however deep.
fn named(value: &Value, found: &mut Vec<IpAddr>) {
    match value {
        Value::String(text) => {
            let text = text.strip_prefix("https://").unwrap_or(text);
            let endpoint = || text.parse::<Endpoint>().ok()?.ip();
            found.extend(text.parse().ok().or_else(endpoint));
        }
        Value::Array(values) => values.iter().for_each(|value| named(value, found)),
        Value::Object(fields) => fields.values().for_each(|value| named(value, found)),
        _ => {}
    }
}
