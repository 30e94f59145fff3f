//! The `health` command, which checks the machines and the cluster and reports every problem, not
//! only the first.

use machine_plan::api_states::StageVerdict;
use machine_plan::rollout::Phase;
use std::fmt;

use machined_proto::v1::{
    EtcdMembersRequest, ListServicesRequest, Service, Stage, StatusRequest, StatusResponse,
    VersionRequest, VersionResponse,
};
use serde_json::json;

use super::rollout::shown;
use crate::args::{Common, Format, Output};
use crate::client::Link;
use crate::command;
use crate::failure::{Failure, Kind};
use crate::files;
use crate::fleet::{self, Outcome};
use crate::identity;
use crate::name;
use crate::output;
use crate::session::Session;
use crate::target::Target;
use crate::time;
use crate::wait;

/// The name of the stage that waits for the Kubernetes node to become Ready.
const READY: &str = "ready";

/// The status, version and services that one machine reported for the health check.
pub(super) struct Heard {
    pub(super) status: StatusResponse,
    pub(super) version: VersionResponse,
    pub(super) services: Vec<Service>,
    /// The IDs of the etcd members that the machine knows.
    members: Vec<u64>,
}

/// A problem that a health check found, with its cause and the suggested next step.
#[derive(Debug, PartialEq)]
pub(super) struct Finding {
    pub(super) node: String,
    pub(super) check: String,
    pub(super) cause: String,
    pub(super) next: String,
}

/// Formats a finding as a paragraph rather than a table row, because causes are long and a
/// suggested command must stay on one line.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = self.cause.trim_end().replace('\n', "\n    ");
        writeln!(f, "{}: {}: {cause}", self.node, self.check)?;
        match self.next.as_str() {
            "" => Ok(()),
            next => writeln!(f, "  next: {next}"),
        }
    }
}

impl Finding {
    fn new(node: &str, check: impl Into<String>, cause: impl Into<String>) -> Self {
        let (check, cause) = (check.into(), cause.into());
        Self {
            node: node.to_owned(),
            check,
            cause,
            next: String::new(),
        }
    }

    fn next(mut self, step: impl Into<String>) -> Self {
        self.next = step.into();
        self
    }
}

/// Runs the health checks on all selected machines.
pub(super) async fn run(common: &Common, output: Output) -> Result<(), Failure> {
    let session = &Session::open(common)?;
    let targets = session.targets()?;
    let outcomes = fleet::ask(targets, |target| hear(session, target)).await;
    let findings = found(session, &outcomes);
    // A change that waits for the next boot is reported, but is not a problem.
    for (node, heard) in fleet::good(&outcomes) {
        for change in &heard.status.next_boot {
            crate::tell!("{node}: next boot: {change}");
        }
    }
    report(&findings, outcomes.len(), output).map_err(|failure| match nobody(&outcomes) {
        Some(kind) => Failure { kind, ..failure },
        None => failure,
    })
}

/// Collects the findings for the client certificate, each machine and the cluster as a whole.
pub(super) fn found(session: &Session, outcomes: &[Outcome<Heard>]) -> Vec<Finding> {
    let mut findings = own_certificate(session);
    let of_machine = |outcome: &Outcome<Heard>| of_machine(outcome, &session.said(&outcome.target));
    findings.extend(outcomes.iter().flat_map(of_machine));
    findings.extend(of_cluster(outcomes));
    findings
}

/// Returns the failure kind for the exit code if no machine responded at all.
pub(super) fn nobody<T>(outcomes: &[Outcome<T>]) -> Option<Kind> {
    let kinds = outcomes
        .iter()
        .map(|o| o.result.as_ref().err().map(|f| f.kind));
    let kinds: Option<Vec<Kind>> = kinds.collect();
    kinds?.into_iter().max()
}

async fn hear(session: &Session, target: Target) -> Result<Heard, Failure> {
    heard(&session.connect_to_waiting(&target).await?).await
}

/// Queries a machine's status, version, services and etcd members over an existing connection.
pub(super) async fn heard(link: &Link) -> Result<Heard, Failure> {
    if link.awaits_enrolment() {
        return Err(
            Failure::failed("the machine is in maintenance mode and has no config yet").next(command!(
                "machinectl apply-config -n {} -f FILE",
                link.target().label()
            )),
        );
    }
    let status = link
        .call("status", link.machine().status(StatusRequest {}))
        .await?;
    let version = link
        .call("version", link.machine().version(VersionRequest {}))
        .await?;
    let mut machine = link.machine();
    let call = machine.list_services(ListServicesRequest {});
    let services = link.call("services", call).await?.services;
    // If the machine has no etcd member, or the member does not respond, the list stays empty.
    let members = match version.role.as_str() {
        "worker" => None,
        _ => link
            .machine()
            .etcd_members(EtcdMembersRequest {})
            .await
            .ok(),
    };
    let members = members.map(|list| list.into_inner().members);
    Ok(Heard {
        status,
        version,
        services,
        members: members.into_iter().flatten().map(|m| m.id).collect(),
    })
}

fn own_certificate(session: &Session) -> Vec<Finding> {
    let Ok(facts) = machine_pki::inspect(&session.context.certificate) else {
        return Vec::new();
    };
    if !identity::ends_soon(&facts, jiff::Timestamp::now().as_second()) {
        return Vec::new();
    }
    let when = time::shown(facts.not_after.saturating_mul(1000));
    let finding = Finding::new(
        "(you)",
        "client certificate",
        format!("the client certificate expires on {when}"),
    );
    vec![finding.next(identity::renewal(&session.context, &facts))]
}

/// Returns the findings for one machine. `node_arg` is the machine's `-n` value for suggested
/// commands.
fn of_machine(outcome: &Outcome<Heard>, said: &str) -> Vec<Finding> {
    let node = outcome.target.label();
    let heard = match &outcome.result {
        Ok(heard) => heard,
        Err(failure) => {
            let finding = Finding::new(node, "connection", failure.message.clone());
            return vec![finding.next(failure.next.clone().unwrap_or_default())];
        }
    };
    let mut findings = of_conditions(node, &heard.status);
    findings.extend(of_stages(node, said, &heard.status));
    findings.extend(of_services(node, said, &heard.services));
    // A blocked `ready` stage already explains why the node is not Ready.
    let told = |stage: &Stage| stage.name == READY && stage.verdict == StageVerdict::Blocked;
    let told = heard.status.stages.iter().any(told);
    if wait::is_node(&heard.status) && !heard.status.node_ready && !told {
        let finding = Finding::new(node, "node", "Kubernetes does not report the node as Ready");
        findings.push(finding.next(command!("machinectl logs kubelet --tail 50 -n {}", said)));
    }
    if heard.status.revert_at_ms != 0 {
        let at = time::shown(heard.status.revert_at_ms);
        let finding = Finding::new(node, "try", format!("the unconfirmed config will be reverted at {at}"));
        findings.push(finding.next(command!("to keep the config: machinectl confirm -n {}", said)));
    }
    findings
}

fn of_conditions(node: &str, status: &StatusResponse) -> Vec<Finding> {
    let conditions = status.conditions.iter().map(|condition| {
        let check = format!("{} {}", condition.name, condition.object)
            .trim_end()
            .to_owned();
        let (cause, next) = output::cause_and_next(&condition.message, &condition.next_step);
        Finding::new(node, check, cause).next(next)
    });
    conditions.collect()
}

fn of_stages(node: &str, said: &str, status: &StatusResponse) -> Vec<Finding> {
    // Skip held stages: each waits for another stage, which is reported instead.
    let open = status.stages.iter().filter(|stage| {
        !matches!(
            StageVerdict::parse(&stage.verdict),
            Some(StageVerdict::Settled | StageVerdict::Held)
        )
    });
    let findings = open.map(|stage| {
        // If the stage needs manual action, the machine reports the next step.
        let (message, told) = output::cause_and_next(&stage.message, &stage.next_step);
        let next = match (told.is_empty(), StageVerdict::parse(&stage.verdict)) {
            (false, _) => told,
            (true, Some(StageVerdict::Acting)) => {
                command!("wait for the stage to finish: machinectl status --wait -n {}", said)
            }
            (true, _) if stage.name == READY => {
                command!("machinectl logs kubelet --tail 50 -n {}", said)
            }
            (true, _) => command!("machinectl events -n {}", said),
        };
        let cause = format!("{}: {message}", stage.verdict);
        Finding::new(node, format!("stage {}", stage.name), cause).next(next)
    });
    findings.collect()
}

fn of_services(node: &str, said: &str, services: &[Service]) -> Vec<Finding> {
    let failed = services
        .iter()
        .filter(|service| service.active_state == "failed");
    let findings = failed.map(|service| {
        let cause = format!("{} ({})", service.active_state, service.result);
        Finding::new(node, format!("service {}", service.name), cause).next(command!(
            "machinectl logs {} --tail 50 -n {}",
            service.name,
            said
        ))
    });
    findings.collect()
}

fn of_cluster(outcomes: &[Outcome<Heard>]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let heard: Vec<_> = fleet::good(outcomes).collect();
    let rollout = shown::latest(heard.iter().map(|(_, heard)| &heard.status));
    if let Some(stopped) = rollout.filter(|rollout| rollout.state == Phase::Stopped) {
        let finding = Finding::new("(cluster)", "rollout", shown::line(stopped));
        findings.push(finding.next(&stopped.next_step));
    }
    let alike = match rollout.map(|rollout| Phase::parse(&rollout.state)) {
        None | Some(Some(Phase::Done | Phase::Aborted)) => "upgrade all nodes to the same version",
        Some(_) => "a rollout has not finished; check it with: machinectl rollout status",
    };
    let mut differ = |what: &str, of: &dyn Fn(&VersionResponse) -> String| {
        let mut seen: Vec<String> = heard.iter().map(|(_, heard)| of(&heard.version)).collect();
        seen.sort();
        seen.dedup();
        if seen.len() > 1 {
            findings.push(
                Finding::new("(cluster)", format!("{what} versions"), seen.join(", ")).next(alike),
            );
        }
    };
    differ("machined", &|version| version.version.clone());
    differ("Kubernetes", &|version| version.kubernetes_version.clone());
    let (mut lists, mut first) = (heard.iter().filter(|(_, h)| !h.members.is_empty()), None);
    let apart = lists.find_map(|(node, heard)| {
        let (one, members) = *first.get_or_insert((*node, &heard.members));
        let strangers = heard.members.iter().all(|id| !members.contains(id));
        strangers.then_some((one, *node))
    });
    if let Some((one, other)) = apart {
        let cause = format!(
            "{one} and {other} have no etcd member in common: two separate clusters were bootstrapped with the same secrets"
        );
        findings.push(Finding::new("(cluster)", "etcd", cause).next(command!(
            "keep the cluster that has your data; on each machine of the other cluster run \
             machinectl etcd leave --discard -n {}, and that machine then joins the remaining \
             cluster",
            other
        )));
    }
    findings
}

fn report(findings: &[Finding], asked: usize, output: Output) -> Result<(), Failure> {
    let entries = findings.iter().map(|finding| {
        json!({
            "node": finding.node,
            "check": finding.check,
            "cause": finding.cause,
            "next": finding.next,
        })
    });
    let value = json!({
        "healthy": findings.is_empty(),
        "nodes": asked,
        "findings": entries.collect::<Vec<_>>(),
    });
    match (output.format, findings.is_empty()) {
        (Format::Table, true) => files::print(&format!("all {asked} nodes are healthy\n"))?,
        (Format::Table, false) => {
            let texts: String = findings.iter().map(Finding::to_string).collect();
            files::print(&name::told(texts))?;
        }
        (format, _) => files::print(&output::encode(&value, format)?)?,
    }
    match findings.len() {
        0 => Ok(()),
        1 => Err(Failure::failed("1 health check failed")),
        count => Err(Failure::failed(format!("{count} health checks failed"))),
    }
}

#[cfg(test)]
mod tests;
