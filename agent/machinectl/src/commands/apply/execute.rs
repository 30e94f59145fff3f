//! Carries out the steps of one phase.

use std::time::{Duration, Instant};

use machine_cluster::file::MachineEntry;
use machine_cluster::plan::{Action, ConfigPath, Phase, Plan, RolloutTarget, Step};
use machine_cluster::survey::{Survey, SurveyedMachine};
use machine_plan::formats::api_states::RolloutPhase;
use machine_plan::upgrade::minor_versions::VersionedComponent;
use machined_proto::v1::{BootstrapRequest, DeleteNodeRequest, EtcdRemoveMemberRequest};

use super::pacing::{CONFIG_UPDATE, ConfigChange, Pacing};
use super::{ManagedCluster, architectures, compare, config_rollout, report};
use crate::args::ApplyClusterArgs;
use crate::client::connection::ApiConnection;
use crate::client::session::Session;
use crate::client::target::{Target, target_of};
use crate::failure::Failure;
use crate::operations::reboot::reboot_and_wait;
use crate::operations::reset::{check_default_reset, reset_with_default_timeout};
use crate::operations::rollout::start::RolloutRequest;
use crate::operations::rollout::start_and_follow;
use crate::options::rollout::RolloutOptionArgs;
use crate::reports::rollout::changes_configs;
use crate::takeover::steps::TakeoverSteps;
use crate::wait::{self, PollOutcome, ProgressPrinter, Tolerance, WaitGoal, WaitOutcome};

/// How long a refused removal is retried. After a machine fails, etcd elects a leader within
/// seconds, and Kubernetes marks the Node as not Ready after about a minute.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(180);

const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Runs the steps of one plan.
pub(super) struct Executor<'a> {
    pub(super) cluster: &'a mut ManagedCluster,
    pub(super) args: &'a ApplyClusterArgs,
    pub(super) survey: &'a Survey,
    pub(super) plan: &'a Plan,
    pub(super) pacing: &'a mut Pacing,
    pub(super) completed: Vec<Step>,
}

impl Executor<'_> {
    /// Runs the steps in order, and stops at the first failure.
    pub(super) async fn run_phase(&mut self, steps: &[Step]) -> Result<(), Failure> {
        if steps.iter().all(|step| step.action == Action::Enrol) {
            return Box::pin(self.enrol_all(steps)).await;
        }
        let (plan, mut remaining) = (self.plan, steps.len());
        let is_rolled_out = |step: &Step| plan.config_path(step) == Some(ConfigPath::Rollout);
        for group in steps.chunk_by(|a, b| is_rolled_out(a) && is_rolled_out(b)) {
            remaining -= group.len();
            let result = match group {
                [step] if step.action == Action::Enrol => {
                    Box::pin(self.enrol_all(group)).await?;
                    continue;
                }
                [step] if !is_rolled_out(step) => {
                    self.announce(step);
                    Box::pin(self.run_and_record(step)).await
                }
                _ => Box::pin(self.roll_out_configs(group)).await,
            };
            result.map_err(|mut failure| {
                if remaining > 0 {
                    failure.message += &format!(
                        "\napply stopped at this failure; steps of this phase that were not \
                         started: {remaining}"
                    );
                }
                failure
            })?;
        }
        Ok(())
    }

    pub(super) async fn run_and_record(&mut self, step: &Step) -> Result<(), Failure> {
        Box::pin(self.run_step(step)).await?;
        self.pacing.record_completed(step.action);
        self.completed.push(step.clone());
        Ok(())
    }

    pub(super) fn announce(&self, step: &Step) {
        let subject = step
            .machine
            .as_ref()
            .unwrap_or(&self.cluster.file.definition.name);
        crate::tell!("==> {subject}: {}", report::describe(step, self.plan));
    }

    async fn run_step(&mut self, step: &Step) -> Result<(), Failure> {
        let Some(name) = step.machine.as_deref() else {
            if step.action == Action::AbortConfigRollout {
                return self.abort_config_rollout().await;
            }
            if step.action == Action::UpdatePools {
                return Box::pin(self.update_pools()).await;
            }
            let starts = step.action == Action::StartRollout;
            return self
                .run_rollout(self.plan.rollout.as_ref().filter(|_| starts))
                .await;
        };
        let (entry, machine) = self.find(name)?;
        let (session, target) = (&self.cluster.session, self.target(entry));
        let drain = self.cluster.file.rollout.drain_args();
        match step.action {
            Action::RemoveEtcdMember => self.remove_etcd_member(name).await,
            Action::SaveSnapshot => {
                self.takeover_steps()?
                    .save_snapshot(name, self.args.snapshot_dir.as_deref())
                    .await
            }
            Action::VerifyTakeover => {
                Box::pin(self.takeover_steps()?.verify(name, self.args.timeout)).await
            }
            Action::DeleteNode if self.survey.takeover.is_some() => {
                let steps = self.takeover_steps()?;
                let attempt = async || Box::pin(steps.delete_node_directly(name)).await;
                Box::pin(retry(name, "node", attempt)).await
            }
            Action::DeleteNode => self.delete_node(name).await,
            Action::UpdateConfig => {
                let may_wait = matches!(
                    self.plan.config_path(step),
                    Some(
                        ConfigPath::Rollout
                            | ConfigPath::Direct {
                                is_urgent: false,
                                ..
                            }
                    )
                );
                if may_wait && self.cluster.file.rollout.applies_to_all() {
                    Box::pin(self.wait_for_window_and_gates(name, CONFIG_UPDATE)).await?;
                }
                let change = machine
                    .difference()
                    .map(|compared| ConfigChange::new(entry, compared));
                let is_new = change
                    .as_ref()
                    .is_none_or(|change| !self.pacing.has_observed(change));
                Box::pin(self.update_config(entry, machine, is_new)).await?;
                self.pacing
                    .record_observed(change.filter(|_| self.plan.is_running));
                self.cluster.old_addresses.remove(name);
                Ok(())
            }
            Action::SendExtensions => self.send_extensions(&target?).await,
            Action::Wait => {
                let generation = machine.configured().map_or(1, |found| found.generation);
                let mut tolerance = self.tolerance_for(name);
                if step.phase == Phase::Configs && self.survey.has_working_pod_network() {
                    tolerance.missing_pod_network = !self.cluster.expects_ready(name);
                }
                let waited = self.wait_tolerating(&target?, generation, tolerance).await;
                waited.map_err(|failure| report::add_bypass_hint(failure, name, self.plan))
            }
            Action::Bootstrap => {
                let target = target?;
                let link = self.cluster.session.connect_configured(&target).await?;
                let mut client = link.machine_client();
                link.await_response("bootstrap", client.bootstrap(BootstrapRequest {}))
                    .await?;
                self.wait_until_healthy(&target, 1).await
            }
            Action::Reboot => {
                let target = &target?;
                Box::pin(self.wait_for_pause_and_gates(name, "reboot")).await?;
                Box::pin(reboot_and_wait(session, target, drain)).await
            }
            Action::Reset => {
                let target = &target?;
                // The next survey finds the Node that an interrupted run's reset leaves behind.
                if let Some(id) = machine
                    .configured()
                    .and_then(|found| found.reset_operation.as_ref())
                {
                    let (timeout, progress) = (self.args.timeout, &mut ProgressPrinter::new(name));
                    return Box::pin(wait::until_down_for_reset(
                        session, target, id, timeout, progress,
                    ))
                    .await;
                }
                Box::pin(self.wait_for_pause_and_gates(name, "reset")).await?;
                let preflight = async || check_default_reset(session, target, drain).await;
                let request = Box::pin(retry(name, "reset", preflight)).await?;
                Box::pin(reset_with_default_timeout(session, target, &request, drain)).await
            }
            Action::Enrol
            | Action::StartRollout
            | Action::FollowRollout
            | Action::UpdatePools
            | Action::AbortConfigRollout => Err(Failure::failed(format!(
                "the plan has a misplaced step for {name}; please report this as a bug"
            ))),
        }
    }

    fn takeover_steps(&self) -> Result<TakeoverSteps<'_>, Failure> {
        let takeover = self.survey.takeover.as_deref().ok_or_else(|| {
            Failure::failed(
                "the plan has a takeover step without a takeover; please report this as a bug",
            )
        })?;
        let is_member = |machine: &SurveyedMachine| self.survey.member(&machine.name).is_some();
        Ok(TakeoverSteps {
            file: &self.cluster.file,
            takeover,
            session: &self.cluster.session,
            etcd_machines: self
                .cluster
                .configured_targets(&self.survey.machines, is_member),
        })
    }

    pub(super) fn find(&self, name: &str) -> Result<(&MachineEntry, &SurveyedMachine), Failure> {
        let mut entries = self.cluster.file.definition.machines.iter();
        let found = entries
            .find(|entry| entry.name == name)
            .zip(self.survey.machine(name));
        found.ok_or_else(|| Failure::failed(format!("the plan names the unknown machine {name}")))
    }

    pub(super) fn target(&self, entry: &MachineEntry) -> Result<Target, Failure> {
        let target = self.cluster.target(entry);
        target.ok_or_else(|| Failure::failed(format!("{} has no address", entry.name)))
    }

    /// Sends the config. If no machine has made the same change yet, also waits to see whether the
    /// restarted components stay up.
    async fn update_config(
        &self,
        entry: &MachineEntry,
        machine: &SurveyedMachine,
        is_new_change: bool,
    ) -> Result<(), Failure> {
        let (config, compared) = self.cluster.config_update_for(entry, machine)?;
        let stream = self.cluster.file.with_secrets(&config)?;
        let request = compare::apply_request(&stream, Some(compared.newest_generation));
        let target = self.target(entry)?;
        let link = self.cluster.session.connect_configured(&target).await?;
        let mut client = link.machine_client();
        let response = link
            .await_response("apply-config", client.apply_config(request))
            .await?;
        drop(link);
        if !self.plan.is_running {
            return Ok(());
        }
        // The new config may move the machine to the address in the file.
        let target = target_of(entry).unwrap_or(target);
        let mut tolerance = self.tolerance_for(&entry.name);
        tolerance.observation = !is_new_change;
        if machine
            .configured()
            .is_some_and(|found| found.is_node_ready)
        {
            tolerance.missing_pod_network = !self.cluster.expects_ready(&entry.name);
        }
        self.wait_tolerating(&target, response.generation, tolerance)
            .await
    }

    /// Sends a machine the extension files for the config that it has from the cluster file.
    pub(super) async fn send_extensions(&self, target: &Target) -> Result<(), Failure> {
        let ManagedCluster {
            file,
            session,
            extensions,
            ..
        } = &*self.cluster;
        let (_, config) = file.present_machine(target.label())?;
        Box::pin(extensions.send_for_config(session, target, &config.config, self.args.timeout))
            .await
    }

    /// Waits until a config generation has taken effect in a bootstrapped cluster.
    pub(super) async fn wait_until_healthy(
        &self,
        target: &Target,
        generation: u64,
    ) -> Result<(), Failure> {
        self.wait_tolerating(target, generation, self.tolerance_for(target.label()))
            .await
    }

    /// The next survey finds a tolerated problem that remains, and a later step waits for its end.
    fn tolerance_for(&self, name: &str) -> Tolerance {
        let tolerance = if self.plan.is_adding_machines() {
            Tolerance::BEFORE_ENROLMENT
        } else {
            self.cluster.tolerance_of(name)
        };
        Tolerance {
            observation: false,
            ..tolerance
        }
    }

    async fn wait_tolerating(
        &self,
        target: &Target,
        generation: u64,
        tolerance: Tolerance,
    ) -> Result<(), Failure> {
        let (session, started) = (&self.cluster.session, Instant::now());
        let remaining = || self.args.timeout.saturating_sub(started.elapsed());
        let progress = &mut ProgressPrinter::new(target.label());
        let applied = WaitGoal::Applied(generation);
        // A machine still waits for a bootstrap until it has found the bootstrapped machine.
        while wait::until_goal_tolerating(
            session,
            target,
            applied,
            tolerance,
            remaining(),
            progress,
        )
        .await?
            == WaitOutcome::NeedsBootstrap
        {
            progress
                .pause_between_polls("the machine to join the cluster", RETRY_DELAY)
                .await;
        }
        if self.cluster.expects_ready(target.label()) {
            let ready = WaitGoal::Ready;
            wait::until_goal_tolerating(session, target, ready, tolerance, remaining(), progress)
                .await?;
        }
        Ok(())
    }

    async fn remove_etcd_member(&self, name: &str) -> Result<(), Failure> {
        let Some(member) = self.survey.member(name) else {
            return Ok(());
        };
        let request = EtcdRemoveMemberRequest {
            id: member.id,
            force: false,
        };
        let is_member = |machine: &SurveyedMachine| self.survey.member(&machine.name).is_some();
        self.retry_on_any(name, "etcd member", is_member, async |link| {
            let mut client = link.machine_client();
            let call = client.etcd_remove_member(request);
            link.await_response("etcd remove-member", call)
                .await
                .map(drop)
        })
        .await
    }

    async fn delete_node(&self, name: &str) -> Result<(), Failure> {
        let node = self.survey.node(name).cloned().unwrap_or_default();
        let request = DeleteNodeRequest {
            name: name.to_owned(),
            not_ready: node.reset_operation.is_empty(),
            order: node.reset_operation,
        };
        let is_control_plane = |machine: &SurveyedMachine| machine.role.is_control_plane();
        self.retry_on_any(name, "node", is_control_plane, async |link| {
            let mut client = link.machine_client();
            let call = client.delete_node(request.clone());
            link.await_response("delete the node", call).await.map(drop)
        })
        .await
    }

    /// Sends a request to the candidates in turn, until one accepts it.
    async fn retry_on_any(
        &self,
        name: &str,
        subject: &str,
        is_candidate: impl Fn(&SurveyedMachine) -> bool,
        request: impl AsyncFn(&ApiConnection) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let targets = self
            .cluster
            .configured_targets(&self.survey.machines, is_candidate);
        let mut targets = targets.iter().cycle();
        let attempt = async || {
            let target = targets.next().ok_or_else(|| {
                Failure::unreachable(format!("no machine can remove the {subject} {name}"))
            })?;
            request(&self.cluster.session.connect_configured(target).await?).await
        };
        Box::pin(retry(name, subject, attempt)).await
    }

    /// Starts a rollout to `target`, if that is set, and follows the cluster's rollout to its end.
    async fn run_rollout(&self, target: Option<&RolloutTarget>) -> Result<(), Failure> {
        let request = target.map(|target| self.rollout_request(target));
        let timeout = self.args.rollout_timeout;
        let start = async || {
            let session = self.new_session();
            Box::pin(start_and_follow(session, request.as_ref(), timeout)).await
        };
        let followed = Box::pin(self.retry_after_pool_rollout(start));
        let ended = if self.survey.config_rollout.is_some() && request.is_none() {
            Box::pin(self.while_contacting_machines(followed)).await?
        } else {
            followed.await?
        };
        if changes_configs(&ended) {
            return config_rollout::require_success(&ended);
        }
        match RolloutPhase::parse(&ended.state) {
            // A rollout that waits has only unreachable workers left, which the next survey reports.
            Some(RolloutPhase::Done | RolloutPhase::Waiting) => Ok(()),
            _ => Err(Failure::failed(format!(
                "the rollout of {} is {}: {}",
                ended.version, ended.state, ended.message
            ))
            .with_next_step(
                "continue with machinectl rollout resume, or end it with machinectl rollout \
                 abort; then run machinectl apply again",
            )),
        }
    }

    /// Returns another session with the control planes.
    pub(super) fn new_session(&self) -> Session {
        let own = &self.cluster.session;
        Session::from_context(own.context.clone(), own.limits)
    }

    pub(super) fn rollout_request(&self, target: &RolloutTarget) -> RolloutRequest {
        let file = &self.cluster.file;
        let release = target.release.and(file.definition.release.as_ref());
        let extensions = release.map_or_else(Vec::new, |_| file.definition.extension_files.clone());
        RolloutRequest {
            releases: target.release.map_or_else(Vec::new, |_| {
                architectures::releases_in_use(file, self.survey)
            }),
            expected_version: target.release,
            kubernetes: target
                .kubernetes_minor
                .map(|minor| VersionedComponent::ApiServer.format_version(minor)),
            etcd: target
                .etcd_minor
                .map(|minor| VersionedComponent::Etcd.format_version(minor)),
            extensions,
            options: RolloutOptionArgs {
                except: target.except.clone(),
                ..file.rollout.options.clone()
            },
            ..RolloutRequest::default()
        }
    }
}

/// Repeats an attempt until it succeeds or [`REMOVAL_TIMEOUT`] has passed, and prints each new error.
async fn retry<T>(
    name: &str,
    subject: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let poll = async || match attempt().await {
        Err(failure) => PollOutcome::Pending {
            states: vec![(subject.to_owned(), format!("retrying: {}", failure.message))],
            on_timeout: Err(failure),
        },
        accepted => PollOutcome::Finished(accepted),
    };
    ProgressPrinter::new(name)
        .poll_until_finished(
            "the removal to be accepted",
            RETRY_DELAY,
            REMOVAL_TIMEOUT,
            poll,
        )
        .await
}
