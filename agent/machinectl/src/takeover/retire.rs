//! `machinectl takeover retire`, which observes the cluster and carries out one step at a time.

pub(crate) mod agent;
pub(crate) mod options;
pub(crate) mod plan;
mod virtual_ip;
mod workloads;

use std::io::IsTerminal;
use std::time::Duration;

use machine_cluster::survey::local_data::LocalData;
use serde_json::json;
use tokio::time::Instant;

use super::file::TakeoverFile;
use super::inventory::Inventory;
use super::live::{self, KubeClient, local_data};
use crate::failure::{Failure, FailureKind};
use crate::output::{self, confirm_by_typing};
use crate::wait::ProgressPrinter;
use crate::{files, tell};
use agent::RetiringAgent;
use options::RetireArgs;
use plan::{CompletedSteps, RetireGoal, RetireStep};
use workloads::replacements::{Replacements, eviction_patch};
use workloads::{ClusterWorkloads, WorkloadFinding, list_findings, override_hint};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The pause between two checks that list all pods of the cluster.
const WORKLOAD_POLL_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn run(cluster: &TakeoverFile, args: &RetireArgs) -> Result<(), Failure> {
    let (file, name) = (&cluster.file, &args.name);
    let machine = cluster.takeover.machine(name).ok_or_else(|| {
        let names: Vec<_> = cluster
            .takeover
            .machines
            .iter()
            .map(|old| old.name.as_str())
            .collect();
        Failure::usage(format!(
            "cluster.takeover in {} has no machine named {name}",
            file.path.display()
        ))
        .with_next_step(format!(
            "specify one of the old machines: {}",
            names.join(", ")
        ))
    })?;
    let mut retirement = Retirement {
        cluster,
        args,
        goal: RetireGoal {
            takeover: &cluster.takeover,
            machine,
            confirmed: args.confirmed,
            has_virtual_ip: cluster.config.virtual_ip().is_some(),
            has_gates: !file.rollout.options.wait_for.is_empty(),
            external_etcd: cluster.config.external_etcd_endpoints(),
        },
        completed: CompletedSteps::default(),
        needed_for_quorum: false,
        progress: ProgressPrinter::new(name),
    };
    let first = Box::pin(retirement.observe()).await?;
    if let Some(first) = first {
        let local = &first.local;
        for (what, items) in [
            ("PersistentVolumes", &local.volumes),
            ("static pods", &local.static_pods),
            ("hostPath mounts", &local.host_paths),
        ] {
            if !items.is_empty() {
                tell!(
                    "warning: the cluster loses these {what} with {name}: {}",
                    items.join(", ")
                );
            }
        }
        let members_left = first.inventory.members.len().saturating_sub(1);
        if first.inventory.has_member(machine) && members_left < 3 {
            tell!(
                "warning: without {name}, etcd has {} and tolerates no failure",
                output::pluralize(members_left, "member")
            );
        }
        // A drain that has already started waits for the workloads instead.
        let old_node = first.inventory.old_node(machine);
        let is_resumed = old_node.is_some_and(|node| node.cordoned && node.has_eviction_record);
        if first.in_service && !first.agent.probe.drained && (args.dry_run || !is_resumed) {
            Box::pin(check_workloads(&first.kube, args)).await?;
        }
        if args.dry_run {
            first.agent.retire_member(true).await?;
            return files::print_to_stdout(&format!(
                "{name} can be retired; nothing was changed\n"
            ));
        }
        if !args.yes {
            confirm(name)?;
        }
        Box::pin(retirement.run_steps()).await?;
    }
    files::print_to_stdout(&format!("{name} is retired\n"))
}

/// Refuses the retirement if the other machines cannot take over the old machine's pods.
async fn check_workloads(kube: &KubeClient, args: &RetireArgs) -> Result<(), Failure> {
    let workloads = Box::pin(ClusterWorkloads::read(kube)).await?;
    let findings = workloads.check_drain(&args.name, &args.allow_unavailable);
    if findings.is_empty() {
        return Ok(());
    }
    let list = list_findings(&findings, "\n  - ");
    let mut next = "join or repair the machines that replace this one".to_owned();
    next.extend(override_hint(&findings).map(|hint| format!("; {hint}")));
    Err(Failure::refused(format!("cannot retire {}:\n  - {list}", args.name)).with_next_step(next))
}

fn confirm(name: &str) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "retiring {name} needs confirmation, but standard input is not a terminal"
        ))
        .with_next_step("to confirm without a prompt, run the same command with --yes"));
    }
    tell!(
        "{name} will be drained and removed from the cluster. Its pods lose their emptyDir data, \
         and pods without a controller are not recreated."
    );
    if confirm_by_typing(name) {
        Ok(())
    } else {
        Err(Failure::failed(
            "the retirement was not confirmed; nothing was changed",
        ))
    }
}

struct Retirement<'a> {
    cluster: &'a TakeoverFile,
    args: &'a RetireArgs,
    goal: RetireGoal<'a>,
    completed: CompletedSteps,
    /// Whether etcd would lose its quorum if the old machine were powered off now.
    needed_for_quorum: bool,
    progress: ProgressPrinter,
}

/// The next step, the observation that it is based on, and the control plane that carries it out.
struct PlannedStep {
    step: RetireStep,
    inventory: Inventory,
    /// Whether the old machine still serves, so that its retirement can wait without harm.
    in_service: bool,
    local: LocalData,
    kube: KubeClient,
    agent: RetiringAgent,
}

enum StepOutcome {
    Done(&'static str),
    WaitsForCluster(String),
    WaitsForOperator(String),
}

impl StepOutcome {
    /// Returns `None` if there are no findings.
    fn waiting_for(subject: &str, findings: &[WorkloadFinding]) -> Option<Self> {
        let mut reason = format!("{subject}: {}", list_findings(findings, "; "));
        reason.extend(override_hint(findings).map(|hint| format!("; {hint}")));
        (!findings.is_empty()).then_some(Self::WaitsForCluster(reason))
    }
}

impl Retirement<'_> {
    /// Returns `None` if the machine is retired.
    async fn observe(&self) -> Result<Option<PlannedStep>, Failure> {
        let kube = live::connect_kube(&self.cluster.file, &self.cluster.config).await?;
        let inventory = Box::pin(Inventory::read(self.cluster, &kube)).await?;
        if !self.goal.has_work(&inventory)? {
            return Ok(None);
        }
        let targets = inventory.joined_control_planes(&self.cluster.file);
        if targets.is_empty() {
            return Err(Failure::refused(
                "no machined control plane that has joined has an address in the cluster file",
            )
            .with_next_step("list the new control planes with their addresses under machines"));
        }
        // A provisioner may create a volume while the command waits for a gate or for the operator.
        let local = Box::pin(local_data(&kube, &self.args.name)).await?;
        let agent = RetiringAgent::connect(self.cluster, &targets, &self.args.name).await?;
        let RetireGoal {
            machine, takeover, ..
        } = self.goal;
        let holds_virtual_ip = match self.cluster.config.virtual_ip() {
            Some(ip) if self.goal.may_strand_virtual_ip(&agent.probe) => {
                Box::pin(virtual_ip::is_held_by(
                    machine, ip.address, takeover, &inventory, &kube,
                ))
                .await
            }
            _ => false,
        };
        let step = self.goal.next_step(
            &inventory,
            &agent.probe,
            &local.volumes,
            holds_virtual_ip,
            &self.completed,
        )?;
        Ok(Some(PlannedStep {
            step,
            in_service: self.goal.is_in_service(&inventory, &agent.probe),
            inventory,
            local,
            kube,
            agent,
        }))
    }

    async fn run_steps(&mut self) -> Result<(), Failure> {
        let mut current: Option<RetireStep> = None;
        let mut last_done: Option<RetireStep> = None;
        let mut started = Instant::now();
        loop {
            let observed = Box::pin(self.observe()).await;
            let outcome = match observed {
                Ok(None) => return Ok(()),
                Ok(Some(planned)) => {
                    let step = planned.step;
                    if current.replace(step) != Some(step) {
                        started = Instant::now();
                    }
                    match Box::pin(self.carry_out(&planned)).await {
                        Ok(StepOutcome::Done(message)) => {
                            self.completed.record(step);
                            self.progress.print_if_changed("done", message);
                            StepOutcome::Done(message)
                        }
                        Err(failure) if failure.kind == FailureKind::Unreachable => {
                            StepOutcome::WaitsForCluster(failure.message)
                        }
                        other => other?,
                    }
                }
                Err(failure) if failure.kind == FailureKind::Refused => return Err(failure),
                // The server that was being queried may be the one that has just stopped.
                Err(failure) => StepOutcome::WaitsForCluster(failure.message),
            };
            let (subject, reason, may_wait) = match outcome {
                StepOutcome::Done(_) if last_done != current => {
                    last_done = current;
                    continue;
                }
                StepOutcome::Done(message) => (
                    "waiting",
                    format!(
                        "{message}, but the cluster does not show the change; check for finalizers on the Node"
                    ),
                    true,
                ),
                StepOutcome::WaitsForCluster(reason) => ("waiting", reason, true),
                StepOutcome::WaitsForOperator(reason) => {
                    ("action needed", reason, !self.args.no_wait)
                }
            };
            if !may_wait || started.elapsed() >= self.args.timeout {
                let message = format!("{} is not retired yet: {reason}", self.args.name);
                return Err(
                    Failure::unreachable(self.cluster.file.definition.scrub(message))
                        .with_next_step("run the same command again to continue"),
                );
            }
            self.progress.print_if_changed(subject, &reason);
            let pause = match current {
                Some(RetireStep::Drain | RetireStep::WaitForReplacements) => WORKLOAD_POLL_INTERVAL,
                _ => POLL_INTERVAL,
            };
            self.progress
                .pause_between_polls("the step above", pause)
                .await;
        }
    }

    /// Repeats the workload checks, records the evictions, and moves a DNS pod if necessary.
    /// Returns `None` if the drain may start.
    async fn prepare_drain(&self, kube: &KubeClient) -> Result<Option<StepOutcome>, Failure> {
        let name = &self.args.name;
        let workloads = Box::pin(ClusterWorkloads::read(kube)).await?;
        let findings = workloads.check_drain(name, &self.args.allow_unavailable);
        if !findings.is_empty() {
            return Ok(StepOutcome::waiting_for(
                "the drain cannot start",
                &findings,
            ));
        }
        let path = format!("/api/v1/nodes/{name}");
        kube.patch(&path, &eviction_patch(&workloads, name)).await?;
        let Some(dns) = workloads.dns_handover(name, &self.args.allow_unavailable) else {
            return Ok(None);
        };
        kube.patch(&path, &json!({ "spec": { "unschedulable": true } }))
            .await?;
        if let Some(pod) = &dns.evict {
            let path = format!("/api/v1/namespaces/kube-system/pods/{pod}/eviction");
            let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod } });
            kube.create(&path, &eviction).await?;
        }
        Ok(StepOutcome::waiting_for("moving a DNS pod", &[dns.finding]))
    }

    async fn carry_out(&mut self, planned: &PlannedStep) -> Result<StepOutcome, Failure> {
        let PlannedStep { kube, agent, .. } = planned;
        let (rollout, name) = (&self.cluster.file.rollout, &self.args.name);
        Ok(match planned.step {
            RetireStep::CheckEtcd => {
                agent.retire_member(true).await?;
                StepOutcome::Done("etcd keeps its quorum after the removal")
            }
            RetireStep::WaitForGates => {
                let gates = rollout.options.wait_for.iter().map(ToString::to_string);
                match agent.closed_gate(gates.collect()).await? {
                    Some(reason) => StepOutcome::WaitsForCluster(format!(
                        "a gate of rollout.waitFor is closed: {reason}"
                    )),
                    None => StepOutcome::Done("the gates are open"),
                }
            }
            RetireStep::Drain => {
                if planned.in_service {
                    match Box::pin(self.prepare_drain(kube)).await {
                        Ok(None) => {}
                        Ok(Some(waiting)) => return Ok(waiting),
                        Err(failure) => return Ok(StepOutcome::WaitsForCluster(failure.message)),
                    }
                }
                agent
                    .drain(&rollout.drain_args(), &mut self.progress)
                    .await?;
                StepOutcome::Done("the Node is drained")
            }
            RetireStep::WaitForReplacements => {
                match Box::pin(Replacements::read(kube, name)).await {
                    Ok(replacements) => StepOutcome::waiting_for(
                        "evicted pods have no ready replacement",
                        &replacements.find_missing(&self.args.allow_unavailable),
                    )
                    .unwrap_or(StepOutcome::Done("the evicted workloads have recovered")),
                    Err(failure) => StepOutcome::WaitsForCluster(failure.message),
                }
            }
            RetireStep::MoveLeadership => {
                self.needed_for_quorum = agent.retire_member(false).await?;
                StepOutcome::Done("another etcd member is the leader")
            }
            RetireStep::WaitForApiServerStop => StepOutcome::WaitsForOperator(
                self.goal.api_server_instruction(self.needed_for_quorum),
            ),
            RetireStep::RemoveMember => {
                agent.retire_member(false).await?;
                StepOutcome::Done("the etcd member is removed")
            }
            RetireStep::WaitForPowerOff => StepOutcome::WaitsForOperator(format!(
                "power off {name}; if its address still responds when the old OS no longer runs, pass --powered-off"
            )),
            RetireStep::WaitForNotReady => StepOutcome::WaitsForCluster(format!(
                "the kubelet of {name} does not respond, but its Node is still Ready; Kubernetes needs about a minute to notice a power-off"
            )),
            RetireStep::DeleteNode => {
                agent.delete_node().await?;
                StepOutcome::Done("the Node is deleted")
            }
        })
    }
}
