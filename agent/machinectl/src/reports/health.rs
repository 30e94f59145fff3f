//! Finds every problem of the machines and the cluster, not only the first.

mod cause_order;
pub(crate) mod host_checks;

use std::collections::BTreeSet;
use std::fmt;

use machine_plan::formats::api_states::{RolloutPhase, StageVerdict};
use machined_proto::v1::{
    EtcdMembersRequest, ListServicesRequest, Service, Stage, StatusRequest, StatusResponse,
    VersionRequest, VersionResponse,
};

use super::rollout;
use crate::client::connection::ApiConnection;
use crate::client::fleet::{self, MachineOutcome};
use crate::client::identity;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::failure::{Failure, FailureKind};
use crate::{command, output, time, wait};

/// The name of the stage that waits for the Kubernetes node to become Ready.
const READY_STAGE: &str = "ready";

/// The status, version and services that one machine reported for the health check.
pub(crate) struct MachineHealthReport {
    pub(crate) status: StatusResponse,
    pub(crate) version: VersionResponse,
    pub(crate) services: Vec<Service>,
    /// The IDs of the etcd members that the machine knows.
    etcd_member_ids: Vec<u64>,
    /// The names of the started etcd members that the machine cannot reach.
    unreachable_etcd_members: Vec<String>,
}

/// A problem that a health check found, with its cause and the suggested next step.
#[derive(Debug, PartialEq)]
pub(crate) struct HealthFinding {
    pub(crate) node: String,
    pub(crate) check: String,
    pub(crate) cause: String,
    pub(crate) next: String,
    /// The last log lines of a component that crashed.
    pub(crate) log: Vec<String>,
}

/// Formats a finding as a paragraph rather than a table row, because causes are long and a
/// suggested command must stay on one line.
impl fmt::Display for HealthFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = self.cause.trim_end().replace('\n', "\n    ");
        let log = wait::quote_log(&self.log);
        writeln!(f, "{}: {}: {cause}{log}", self.node, self.check)?;
        match self.next.as_str() {
            "" => Ok(()),
            next => writeln!(f, "  next: {next}"),
        }
    }
}

impl HealthFinding {
    fn new(node: &str, check: impl Into<String>, cause: impl Into<String>) -> Self {
        let (check, cause) = (check.into(), cause.into());
        Self {
            node: node.to_owned(),
            check,
            cause,
            next: String::new(),
            log: Vec::new(),
        }
    }

    fn with_next_step(mut self, step: impl Into<String>) -> Self {
        self.next = step.into();
        self
    }
}

/// Collects the findings for the client certificate, each machine and the cluster as a whole.
pub(crate) fn collect_findings(
    session: &Session,
    outcomes: &[MachineOutcome<MachineHealthReport>],
) -> Vec<HealthFinding> {
    let mut findings = check_client_certificate(session);
    let for_machine = |outcome: &MachineOutcome<MachineHealthReport>| {
        machine_findings(outcome, &session.node_flag_value(&outcome.target))
    };
    // One control plane's crash causes symptoms on all other machines.
    let mut machines: Vec<_> = outcomes.iter().collect();
    machines.sort_by_key(|outcome| {
        let report = outcome.result.as_ref().ok();
        report.map(|report| cause_order::lowest_layer(&report.status.conditions))
    });
    findings.extend(machines.into_iter().flat_map(for_machine));
    findings.extend(cluster_findings(outcomes));
    findings
}

/// Returns the failure kind for the exit code if no machine responded at all.
pub(crate) fn failure_kind_if_all_failed<T>(outcomes: &[MachineOutcome<T>]) -> Option<FailureKind> {
    let kinds = outcomes
        .iter()
        .map(|o| o.result.as_ref().err().map(|f| f.kind));
    let kinds: Option<Vec<FailureKind>> = kinds.collect();
    kinds?.into_iter().max()
}

pub(crate) async fn connect_and_fetch_report(
    session: &Session,
    target: Target,
) -> Result<MachineHealthReport, Failure> {
    fetch_report(&session.connect_allow_unconfigured(&target).await?).await
}

/// Queries a machine's status, version, services and etcd members over an existing connection.
pub(crate) async fn fetch_report(link: &ApiConnection) -> Result<MachineHealthReport, Failure> {
    if link.awaits_enrolment() {
        return Err(
            Failure::failed("the machine is in maintenance mode and has no config yet")
                .with_next_step(command!(
                    "machinectl apply-config -n {} -f FILE",
                    link.target().label()
                )),
        );
    }
    let status = link
        .await_response("status", link.machine_client().status(StatusRequest {}))
        .await?;
    let version = link
        .await_response("version", link.machine_client().version(VersionRequest {}))
        .await?;
    let mut machine = link.machine_client();
    let call = machine.list_services(ListServicesRequest {});
    let services = link.await_response("services", call).await?.services;
    // If the machine has no etcd member, or the member does not respond, the list stays empty.
    let members = match version.role.as_str() {
        "worker" => None,
        _ => {
            let call = machine.etcd_members(EtcdMembersRequest {});
            link.await_response("etcd members", call).await.ok()
        }
    };
    let members = members.map(|list| list.members).unwrap_or_default();
    Ok(MachineHealthReport {
        status,
        version,
        services,
        etcd_member_ids: members.iter().map(|member| member.id).collect(),
        unreachable_etcd_members: members
            .into_iter()
            .filter(|member| !member.silent.is_empty() && !member.name.is_empty())
            .map(|member| member.name)
            .collect(),
    })
}

fn check_client_certificate(session: &Session) -> Vec<HealthFinding> {
    let Ok(facts) = machine_pki::inspect_certificate(&session.context.certificate) else {
        return Vec::new();
    };
    if !identity::expires_soon(&facts, jiff::Timestamp::now().as_second()) {
        return Vec::new();
    }
    let when = time::format_timestamp(facts.not_after.saturating_mul(1000));
    let finding = HealthFinding::new(
        "(you)",
        "client certificate",
        format!("the client certificate expires on {when}"),
    );
    vec![
        finding.with_next_step(identity::client_certificate_renewal_hint(
            &session.context,
            &facts,
        )),
    ]
}

/// Returns the findings for one machine. `node_flag_value` is the machine's `-n` value for suggested
/// commands.
fn machine_findings(
    outcome: &MachineOutcome<MachineHealthReport>,
    node_flag_value: &str,
) -> Vec<HealthFinding> {
    let node = outcome.target.label();
    let report = match &outcome.result {
        Ok(report) => report,
        Err(failure) => {
            let finding = HealthFinding::new(node, "connection", failure.message.clone());
            return vec![finding.with_next_step(failure.next.clone().unwrap_or_default())];
        }
    };
    let mut findings = condition_findings(node, &report.status);
    findings.extend(stage_findings(node, node_flag_value, &report.status));
    findings.extend(service_findings(node, node_flag_value, &report.services));
    // A blocked `ready` stage already explains why the node is not Ready.
    let explained =
        |stage: &Stage| stage.name == READY_STAGE && stage.verdict == StageVerdict::Blocked;
    let explained = report.status.stages.iter().any(explained);
    if wait::is_kubernetes_node(&report.status) && !report.status.node_ready && !explained {
        let finding =
            HealthFinding::new(node, "node", "Kubernetes does not report the node as Ready");
        findings.push(finding.with_next_step(command!(
            "machinectl logs kubelet --tail 50 -n {}",
            node_flag_value
        )));
    }
    if report.status.revert_at_ms != 0 {
        let at = time::format_timestamp(report.status.revert_at_ms);
        let finding = HealthFinding::new(
            node,
            "try",
            format!("the unconfirmed config will be reverted at {at}"),
        );
        findings.push(finding.with_next_step(command!(
            "to keep the config: machinectl confirm -n {}",
            node_flag_value
        )));
    }
    findings
}

fn condition_findings(node: &str, status: &StatusResponse) -> Vec<HealthFinding> {
    let conditions = cause_order::causes_first(&status.conditions).map(|condition| {
        let check = format!("{} {}", condition.name, condition.object)
            .trim_end()
            .to_owned();
        let (cause, next) =
            output::split_cause_and_next_step(&condition.message, &condition.next_step);
        HealthFinding {
            log: condition.log.clone(),
            ..HealthFinding::new(node, check, cause).with_next_step(next)
        }
    });
    conditions.collect()
}

fn stage_findings(
    node: &str,
    node_flag_value: &str,
    status: &StatusResponse,
) -> Vec<HealthFinding> {
    // Skip held stages: each waits for another stage, which is reported instead.
    let unsettled = status.stages.iter().filter(|stage| {
        !wait::is_observing(stage)
            && !matches!(
                StageVerdict::parse(&stage.verdict),
                Some(StageVerdict::Settled | StageVerdict::Held)
            )
    });
    let findings = unsettled.map(|stage| {
        // If the stage needs manual action, the machine reports the next step.
        let (message, reported_next) =
            output::split_cause_and_next_step(&stage.message, &stage.next_step);
        let next = match (
            reported_next.is_empty(),
            StageVerdict::parse(&stage.verdict),
        ) {
            (false, _) => reported_next,
            (true, Some(StageVerdict::Acting)) => {
                command!(
                    "wait for the machine to finish this reconcile stage: machinectl status \
                     --wait -n {}",
                    node_flag_value
                )
            }
            (true, _) if stage.name == READY_STAGE => {
                command!("machinectl logs kubelet --tail 50 -n {}", node_flag_value)
            }
            (true, _) => command!("machinectl events -n {}", node_flag_value),
        };
        let cause = format!("{}: {message}", stage.verdict);
        HealthFinding::new(node, format!("stage {}", stage.name), cause).with_next_step(next)
    });
    findings.collect()
}

fn service_findings(node: &str, node_flag_value: &str, services: &[Service]) -> Vec<HealthFinding> {
    let failed = services
        .iter()
        .filter(|service| service.active_state == "failed");
    let findings = failed.map(|service| {
        let cause = format!("{} ({})", service.active_state, service.result);
        HealthFinding::new(node, format!("service {}", service.name), cause).with_next_step(
            command!(
                "machinectl logs {} --tail 50 -n {}",
                service.name,
                node_flag_value
            ),
        )
    });
    findings.collect()
}

fn cluster_findings(outcomes: &[MachineOutcome<MachineHealthReport>]) -> Vec<HealthFinding> {
    let mut findings = Vec::new();
    let report: Vec<_> = fleet::successes(outcomes).collect();
    let rollout = rollout::freshest_rollout_status(report.iter().map(|(_, report)| &report.status));
    if let Some(stopped) = rollout.filter(|rollout| rollout.state == RolloutPhase::Stopped) {
        let finding = HealthFinding::new("(cluster)", "rollout", rollout::summary_line(stopped));
        findings.push(finding.with_next_step(&stopped.next_step));
    }
    let version_hint = match rollout.map(|rollout| RolloutPhase::parse(&rollout.state)) {
        None | Some(Some(RolloutPhase::Done | RolloutPhase::Aborted)) => {
            "upgrade all nodes to the same version"
        }
        Some(_) => "a rollout has not finished; check it with: machinectl rollout status",
    };
    let mut differ = |what: &str, of: &dyn Fn(&VersionResponse) -> String| {
        let mut versions: Vec<String> = report
            .iter()
            .map(|(_, report)| of(&report.version))
            .collect();
        versions.sort();
        versions.dedup();
        if versions.len() > 1 {
            findings.push(
                HealthFinding::new("(cluster)", format!("{what} versions"), versions.join(", "))
                    .with_next_step(version_hint),
            );
        }
    };
    differ("machined", &|version| version.version.clone());
    differ("Kubernetes", &|version| version.kubernetes_version.clone());
    let (mut lists, mut first) = (
        report.iter().filter(|(_, h)| !h.etcd_member_ids.is_empty()),
        None,
    );
    let split_pair = lists.find_map(|(node, report)| {
        let (first_node, members) = *first.get_or_insert((*node, &report.etcd_member_ids));
        let disjoint = report
            .etcd_member_ids
            .iter()
            .all(|id| !members.contains(id));
        disjoint.then_some((first_node, *node))
    });
    if let Some((first_node, other)) = split_pair {
        let cause = format!(
            "{first_node} and {other} have no etcd member in common: two separate clusters were bootstrapped with the same secrets"
        );
        findings.push(
            HealthFinding::new("(cluster)", "etcd", cause).with_next_step(command!(
                "keep the cluster that has your data; on each machine of the other cluster run \
             machinectl etcd leave --discard -n {}, and that machine then joins the remaining \
             cluster",
                other
            )),
        );
    }
    findings
}

#[cfg(test)]
mod tests;

/// Returns the unreachable etcd members on machines that were not checked, such as the old machines
/// of a takeover.
pub(crate) fn unchecked_unreachable_members(
    outcomes: &[MachineOutcome<MachineHealthReport>],
) -> BTreeSet<&str> {
    fleet::successes(outcomes)
        .flat_map(|(_, report)| &report.unreachable_etcd_members)
        .map(String::as_str)
        .filter(|member| {
            outcomes
                .iter()
                .all(|outcome| outcome.target.label() != *member)
        })
        .collect()
}
