//! Validates the firewall's ingress rules, which open ports in addition to those that the machine's
//! role needs.

use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::network::ranges;
use crate::document::{FirewallSection, IngressSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{Firewall, Ingress, check_label};

/// The maximum number of rules, and of ports and subnets per rule. The overlap checks compare all
/// pairs.
const MOST: usize = 64;

pub(super) fn judge(section: FirewallSection, at: &Path, report: &mut Report<'_>) -> Firewall {
    let mut ingress: Vec<Ingress> = Vec::new();
    few(section.ingress.len(), &at.key("ingress"), report);
    for (index, section) in section.ingress.into_iter().take(MOST).enumerate() {
        let at = at.key("ingress").index(index);
        let entry = entry(section, &at, report);
        if ingress.iter().any(|earlier| earlier.name == entry.name) {
            let fault = Fault::new("an earlier ingress rule has the same name");
            report.value(&at.key("name"), fault.hint("give each rule a unique name"));
        }
        // Skip the overlap check for a rule whose errors are already reported.
        let twice = || ingress.iter().find_map(|earlier| both(earlier, &entry));
        if let Some(fault) = report.whole(&at).then(twice).flatten() {
            report.value(&at, fault);
        }
        ingress.push(entry);
    }
    Firewall {
        enabled: section.enabled,
        ingress,
    }
}

fn entry(section: IngressSection, at: &Path, report: &mut Report<'_>) -> Ingress {
    if let Err(fault) = check_label(&section.name) {
        report.value(&at.key("name"), fault);
    }
    let ports_at = at.key("ports");
    if section.ports.is_empty() {
        let fault = Fault::new("must list at least one port");
        report.value(&ports_at, fault.hint("use a port such as 9100, or a range such as 5000-5010"));
    }
    let subnets_at = at.key("subnets");
    few(section.ports.len(), &ports_at, report);
    few(section.subnets.len(), &subnets_at, report);
    let mut ports: Vec<RangeInclusive<u16>> = Vec::new();
    for (index, text) in section.ports.iter().take(MOST).enumerate() {
        let at = ports_at.index(index);
        match port_range(text) {
            Ok(range) => {
                if let Some(other) = ports.iter().find(|other| meet(other, &range)) {
                    let fault = Fault::new(format!("overlaps the earlier port entry {}", shown(other)));
                    report.value(&at, fault.hint("list each port only once"));
                }
                ports.push(range);
            }
            Err(fault) => report.wrong(&at, fault),
        }
    }
    let listed = section.subnets.len().min(MOST);
    let subnets = ranges(&section.subnets[..listed], &subnets_at, report);
    for (index, subnet) in subnets.iter().enumerate() {
        let earlier = subnets[..index].iter();
        if let Some(other) = earlier.copied().find(|other| overlap(other, subnet)) {
            let fault = Fault::new(format!("overlaps the earlier subnet {other}"));
            // Invalid subnets are dropped, so the indexes match the document only if all subnets
            // are valid.
            if report.whole(&subnets_at) {
                let hint = "use subnets that do not overlap";
                report.value(&subnets_at.index(index), fault.hint(hint));
            }
        }
    }
    Ingress {
        name: section.name,
        protocol: section.protocol,
        ports,
        subnets,
    }
}

fn few(count: usize, at: &Path, report: &mut Report<'_>) {
    if count > MOST {
        let fault = Fault::new(format!("has too many entries ({count})"));
        report.value(
            at,
            fault.hint(format!("the limit is {MOST}; combine entries into ranges")),
        );
    }
}

/// Parses a port such as `9100`, or a range such as `5000-5010`.
fn port_range(text: &str) -> Result<RangeInclusive<u16>, Fault> {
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
        Some((first, last)) => {
            Err(Fault::new("the port range ends before it starts").hint(format!("write the range as {last}-{first}")))
        }
        None => Err(Fault::new("is not a valid port or port range")
            .hint("use ports from 1 to 65535, such as 9100 or 5000-5010")),
    }
}

/// Returns an error for the later rule if both rules allow some of the same traffic.
fn both(earlier: &Ingress, later: &Ingress) -> Option<Fault> {
    let from_both = |a: &[IpNet], b: &[IpNet]| {
        a.is_empty() || b.is_empty() || a.iter().any(|a| b.iter().any(|b| overlap(a, b)))
    };
    if earlier.protocol != later.protocol || !from_both(&earlier.subnets, &later.subnets) {
        return None;
    }
    let shared = later.ports.iter().find_map(|range| {
        let other = earlier.ports.iter().find(|other| meet(other, range))?;
        Some(*range.start().max(other.start())..=*range.end().min(other.end()))
    })?;
    let what = format!("{} {}", earlier.protocol, shown(&shared));
    let fault = Fault::new(format!(
        "allows {what}, which the rule {} already allows",
        earlier.name
    ));
    Some(fault.hint("list these ports in only one rule"))
}

fn meet(a: &RangeInclusive<u16>, b: &RangeInclusive<u16>) -> bool {
    a.start() <= b.end() && b.start() <= a.end()
}

fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}

fn shown(range: &RangeInclusive<u16>) -> String {
    if range.start() == range.end() {
        range.start().to_string()
    } else {
        format!("{}-{}", range.start(), range.end())
    }
}
