//! Runs `host check` on the machines that have a problem, and adds the failed checks to the findings.

use machined_proto::v1::HostCheck;

use super::{HealthFinding, MachineHealthReport};
use crate::client::fleet::{self, MachineOutcome};
use crate::client::identity::ClientRole;
use crate::client::session::Session;
use crate::output::pluralize;
use crate::reports::host::{self, HostQuery};

/// The checks whose failure is the likely cause of the machine's other findings.
const CAUSE_KINDS: [&str; 4] = ["link", "gateway", "port", "path-mtu"];

/// The maximum number of machines that are checked. If more have a problem, they probably share its cause.
const MAX_CHECKED_MACHINES: usize = fleet::MAX_CONCURRENT_MACHINES;

pub(crate) async fn add_failed_host_checks(
    session: &Session,
    machines: &[MachineOutcome<MachineHealthReport>],
    findings: &mut Vec<HealthFinding>,
) {
    let mut with_problem: Vec<_> = findings
        .iter()
        .map(|finding| finding.node.as_str())
        .collect();
    with_problem.dedup();
    let responding = with_problem.into_iter().filter_map(|node| {
        machines
            .iter()
            .find(|machine| machine.result.is_ok() && machine.target.label() == node)
    });
    let targets: Vec<_> = responding
        .map(|machine| machine.target.clone())
        .take(MAX_CHECKED_MACHINES)
        .collect();
    if targets.is_empty() {
        return;
    }
    if session.client_role() < ClientRole::Operator {
        return crate::tell!(
            "the host checks were skipped, because they require the operator role"
        );
    }
    crate::tell!(
        "running the host checks on {} with problems",
        pluralize(targets.len(), "machine")
    );
    let outcomes = fleet::run_concurrently(targets, |target| async move {
        host::fetch_report(&session.connect(&target).await?, &HostQuery::Check).await
    });
    for outcome in outcomes.await {
        match outcome.result {
            Ok(report) => insert_checks(findings, outcome.target.label(), report.failed_checks),
            Err(failure) => crate::tell!("warning: {failure}"),
        }
    }
}

/// Inserts likely causes before the machine's findings, and the other checks after them.
fn insert_checks(findings: &mut Vec<HealthFinding>, node: &str, checks: Vec<HostCheck>) {
    let (causes, others): (Vec<_>, Vec<_>) = checks
        .into_iter()
        .partition(|check| CAUSE_KINDS.contains(&check.kind.as_str()));
    let to_finding = |check: HostCheck| {
        HealthFinding::new(
            node,
            format!("{} {}", check.kind, check.target).trim_end(),
            check.message,
        )
        .with_next_step(check.next_step)
    };
    let start = findings
        .iter()
        .take_while(|finding| finding.node != node)
        .count();
    let end = start
        + findings[start..]
            .iter()
            .take_while(|finding| finding.node == node)
            .count();
    findings.splice(end..end, others.into_iter().map(to_finding));
    findings.splice(start..start, causes.into_iter().map(to_finding));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_conflict_comes_before_the_crash_and_the_dead_endpoint_after_it() {
        let mut findings =
            Vec::from(["cp1", "cp2", "w1"].map(|node| HealthFinding::new(node, node, "")));
        let checks = ["endpoint", "port"].map(|kind| HostCheck {
            kind: kind.to_owned(),
            ..HostCheck::default()
        });
        insert_checks(&mut findings, "cp2", checks.into());
        let order: Vec<_> = findings
            .iter()
            .map(|finding| finding.check.as_str())
            .collect();
        assert_eq!(order, ["cp1", "port", "cp2", "endpoint", "w1"]);
    }
}
