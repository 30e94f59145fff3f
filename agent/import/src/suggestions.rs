//! Suggests a valid cluster name or pod subnet when the imported value is invalid.

use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::Endpoint;
use machine_config::checks::{check_dns_label, default_service_subnet};
use serde_json::Value;

use super::draft::{ConfigDraft, field_path};
use super::subnets::{POD_SUBNET_PATH, SERVICE_SUBNET_PATH};
use super::validation::has_template_placeholder;

/// The maximum length of a cluster name.
const MAX_CLUSTER_NAME_LENGTH: usize = 63;

/// Converts `text` to the closest valid cluster name. Returns `None` if it has no letters or
/// digits, or is a template placeholder.
#[must_use]
pub fn to_valid_cluster_name(text: &str) -> Option<String> {
    if check_dns_label(text).is_ok() {
        return Some(text.to_owned());
    }
    if has_template_placeholder(text) {
        return None;
    }
    let lower = text.to_ascii_lowercase();
    let parts = lower.split(|c: char| !c.is_ascii_alphanumeric());
    let parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
    let name: String = parts
        .join("-")
        .chars()
        .take(MAX_CLUSTER_NAME_LENGTH)
        .collect();
    let name = name.trim_end_matches('-');
    (!name.is_empty()).then(|| name.to_owned())
}

/// Suggests one pod subnet per service IP family that overlaps neither the service subnets nor any
/// address in the draft. If only one of two configured pod subnets conflicts, the other is kept.
pub(super) fn suggest_pod_subnets(draft: &ConfigDraft) -> String {
    let services = parse_subnets(draft.string_at(&SERVICE_SUBNET_PATH))
        .unwrap_or_else(|| parse_subnets(Some(&default_service_subnet())).unwrap_or_default());
    let written = parse_subnets(draft.string_at(&POD_SUBNET_PATH)).unwrap_or_default();
    let mut addresses = Vec::new();
    let others = draft
        .0
        .iter()
        .filter(|entry| entry.path != field_path(&POD_SUBNET_PATH));
    others.for_each(|entry| collect_addresses(&entry.value, &mut addresses));
    let has_no_conflict = |range: &IpNet| {
        let overlaps = |other: &IpNet| other.contains(range) || range.contains(other);
        !services.iter().any(overlaps) && !addresses.iter().any(|ip| range.contains(ip))
    };
    let one_is_wrong = !written.iter().all(has_no_conflict);
    let each = services.iter().map(|service| {
        let v4 = service.addr().is_ipv4();
        let mut own = written.iter().filter(|range| range.addr().is_ipv4() == v4);
        let kept = own.find(|range| one_is_wrong && has_no_conflict(range));
        kept.map_or_else(
            || first_free_subnet(v4, has_no_conflict),
            ToString::to_string,
        )
    });
    each.collect::<Vec<_>>().join(",")
}

/// Returns the default pod subnet, or the next lower subnet that has no conflict.
fn first_free_subnet(v4: bool, has_no_conflict: impl Fn(&IpNet) -> bool) -> String {
    let range = |number: u8| {
        if v4 {
            format!("10.{number}.0.0/16")
        } else {
            format!("fd00:10:{number}::/56")
        }
    };
    let is_free = |range: &String| range.parse().is_ok_and(|range| has_no_conflict(&range));
    let mut all = (0..=244).rev().map(range);
    all.find(is_free).unwrap_or_else(|| range(244))
}

fn parse_subnets(text: Option<&str>) -> Option<Vec<IpNet>> {
    let each = text?.split(',').map(|range| range.trim().parse());
    each.collect::<Result<_, _>>().ok()
}

/// Collects all IP addresses in a JSON value, recursively.
fn collect_addresses(value: &Value, found: &mut Vec<IpAddr>) {
    match value {
        Value::String(text) => {
            let text = text.strip_prefix("https://").unwrap_or(text);
            let endpoint = || text.parse::<Endpoint>().ok()?.ip();
            found.extend(text.parse().ok().or_else(endpoint));
        }
        Value::Array(values) => values
            .iter()
            .for_each(|value| collect_addresses(value, found)),
        Value::Object(fields) => fields
            .values()
            .for_each(|value| collect_addresses(value, found)),
        _ => {}
    }
}
