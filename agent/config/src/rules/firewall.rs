//! Validates the firewall's ingress rules, which open ports in addition to those that the machine's
//! role needs.

use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::network::validate_cidrs;
use crate::document::{FirewallSection, IngressSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{FirewallSettings, IngressRule, check_dns_label};

/// The maximum number of rules, and of ports and subnets per rule. The overlap checks compare all
/// pairs.
const MAX_ENTRIES: usize = 64;

pub(super) fn validate(
    section: FirewallSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> FirewallSettings {
    let mut ingress: Vec<IngressRule> = Vec::new();
    check_list_length(section.ingress.len(), &at.key("ingress"), report);
    for (index, section) in section.ingress.into_iter().take(MAX_ENTRIES).enumerate() {
        let at = at.key("ingress").index(index);
        let entry = validate_rule(section, &at, report);
        if ingress.iter().any(|earlier| earlier.name == entry.name) {
            let error = ValueError::new("an earlier ingress rule has the same name");
            report.reject_value(
                &at.key("name"),
                error.with_hint("give each ingress rule a unique name"),
            );
        }
        // Skip the overlap check for a rule whose errors are already reported.
        let find_overlap = || {
            ingress
                .iter()
                .find_map(|earlier| overlap_error(earlier, &entry))
        };
        if let Some(error) = report.is_subtree_valid(&at).then(find_overlap).flatten() {
            report.reject_value(&at, error);
        }
        ingress.push(entry);
    }
    FirewallSettings {
        enabled: section.enabled,
        ingress,
        block_pod_metadata_access: section.block_pod_metadata_access,
    }
}

fn validate_rule(
    section: IngressSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> IngressRule {
    if let Err(error) = check_dns_label(&section.name) {
        report.reject_value(&at.key("name"), error);
    }
    let ports_at = at.key("ports");
    if section.ports.is_empty() {
        let error = ValueError::new("an ingress rule must list at least one port");
        report.reject_value(
            &ports_at,
            error.with_hint("use a port such as 9100, or a range such as 5000-5010"),
        );
    }
    let subnets_at = at.key("subnets");
    check_list_length(section.ports.len(), &ports_at, report);
    check_list_length(section.subnets.len(), &subnets_at, report);
    let mut ports: Vec<RangeInclusive<u16>> = Vec::new();
    for (index, text) in section.ports.iter().take(MAX_ENTRIES).enumerate() {
        let at = ports_at.index(index);
        match parse_port_range(text) {
            Ok(range) => {
                if let Some(other) = ports.iter().find(|other| ports_overlap(other, &range)) {
                    let error = ValueError::new(format!(
                        "overlaps the earlier port entry {} of this ingress rule",
                        format_port_range(other)
                    ));
                    report.reject_value(
                        &at,
                        error.with_hint("list each port only once in an ingress rule"),
                    );
                }
                ports.push(range);
            }
            Err(error) => report.reject_subtree(&at, error),
        }
    }
    let listed = section.subnets.len().min(MAX_ENTRIES);
    let subnets = validate_cidrs(&section.subnets[..listed], &subnets_at, report);
    for (index, subnet) in subnets.iter().enumerate() {
        let earlier = subnets[..index].iter();
        if let Some(other) = earlier
            .copied()
            .find(|other| subnets_overlap(other, subnet))
        {
            let error = ValueError::new(format!(
                "overlaps the earlier subnet {other} of this ingress rule"
            ));
            // Invalid subnets are dropped, so the indexes match the document only if all subnets
            // are valid.
            if report.is_subtree_valid(&subnets_at) {
                let hint = "use subnets that do not overlap within an ingress rule";
                report.reject_value(&subnets_at.index(index), error.with_hint(hint));
            }
        }
    }
    if section.allow_cluster == Some(false) && section.subnets.is_empty() {
        let error =
            ValueError::new("has no effect, because a rule without subnets admits all sources");
        let error = error.with_hint("list the allowed sources in subnets");
        report.reject_value(&at.key("allowCluster"), error);
    }
    IngressRule {
        allow_cluster: section.allow_cluster,
        name: section.name,
        protocol: section.protocol,
        ports,
        subnets,
    }
}

fn check_list_length(count: usize, at: &DocumentPath, report: &mut ProblemReport<'_>) {
    if count > MAX_ENTRIES {
        let error = ValueError::new(format!("this firewall list has too many entries ({count})"));
        report.reject_value(
            at,
            error.with_hint(format!(
                "the limit is {MAX_ENTRIES}; combine entries into ranges of ports or larger subnets"
            )),
        );
    }
}

/// Parses a port such as `9100`, or a range such as `5000-5010`.
fn parse_port_range(text: &str) -> Result<RangeInclusive<u16>, ValueError> {
    let port = |text: &str| -> Option<u16> {
        // Reject `+80`, which the integer parser would accept.
        let digits = text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse().ok().filter(|port| digits && *port > 0)
    };
    let bounds = match text.split_once('-') {
        Some((first, last)) => port(first).zip(port(last)),
        None => port(text).map(|only| (only, only)),
    };
    match bounds {
        Some((first, last)) if first <= last => Ok(first..=last),
        Some((first, last)) => Err(ValueError::new("the port range ends before it starts")
            .with_hint(format!("write the port range as {last}-{first}"))),
        None => Err(ValueError::new("is not a valid port or port range")
            .with_hint("use ports from 1 to 65535, such as 9100 or 5000-5010")),
    }
}

/// Returns an error for the later rule if both rules allow some of the same traffic.
fn overlap_error(earlier: &IngressRule, later: &IngressRule) -> Option<ValueError> {
    let sources_overlap = |a: &[IpNet], b: &[IpNet]| {
        a.is_empty() || b.is_empty() || a.iter().any(|a| b.iter().any(|b| subnets_overlap(a, b)))
    };
    if earlier.protocol != later.protocol || !sources_overlap(&earlier.subnets, &later.subnets) {
        return None;
    }
    let shared = later.ports.iter().find_map(|range| {
        let other = earlier
            .ports
            .iter()
            .find(|other| ports_overlap(other, range))?;
        Some(*range.start().max(other.start())..=*range.end().min(other.end()))
    })?;
    let traffic = format!("{} {}", earlier.protocol, format_port_range(&shared));
    let error = ValueError::new(format!(
        "allows {traffic}, which the rule {} already allows; ingress rules must not overlap",
        earlier.name
    ));
    Some(error.with_hint("list these ports in only one ingress rule"))
}

fn ports_overlap(a: &RangeInclusive<u16>, b: &RangeInclusive<u16>) -> bool {
    a.start() <= b.end() && b.start() <= a.end()
}

fn subnets_overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}

fn format_port_range(range: &RangeInclusive<u16>) -> String {
    if range.start() == range.end() {
        range.start().to_string()
    } else {
        format!("{}-{}", range.start(), range.end())
    }
}
