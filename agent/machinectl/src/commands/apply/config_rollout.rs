//! Hands config updates to the control planes, and follows the rollout that carries them out.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use machine_cluster::plan::{Action, Step};
use machine_cluster::survey::{ConfigDifference, OpenConfigRollout, SurveyedMachine};
use machine_plan::formats::api_states::{RolloutMachineState, RolloutPhase};
use machine_plan::formats::digest::digest;
use machine_plan::formats::stable_text::WAITING_FOR_OPERATOR;
use machined_proto::v1;

use super::execute::Executor;
use super::pacing::ConfigChange;
use super::survey::query_any;
use super::{ManagedCluster, report};
use crate::client::connection::ApiConnection;
use crate::failure::Failure;
use crate::operations::rollout::ControlPlaneClient;
use crate::options::rollout::RolloutWaitArgs;
use crate::reports::rollout::changes_configs;
use crate::time::format_duration;
use crate::wait::{PollOutcome, ProgressPrinter};

/// The shortest machine timeout that a rollout accepts.
const MIN_MACHINE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long an aborted rollout may take to revert its machines, including a change of leader.
const ABORT_TIMEOUT: Duration = Duration::from_secs(600);
const ABORT_POLL_INTERVAL: Duration = Duration::from_secs(1);

const CONTACT_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the facts about the `latest` rollout, if that is a config rollout that has not finished.
pub(super) async fn observe(
    cluster: &ManagedCluster,
    machines: &[SurveyedMachine],
    latest: Option<&v1::Rollout>,
) -> Option<OpenConfigRollout> {
    latest.filter(|rollout| changes_configs(rollout) && !has_finished(rollout))?;
    let is_control_plane = |machine: &SurveyedMachine| machine.role.is_control_plane();
    let origin = query_any(cluster, machines, is_control_plane, async |link| {
        let mut client = link.config_rollout_client();
        let call = client.get_config_rollout(v1::GetConfigRolloutRequest::default());
        link.await_response("config rollout", call).await
    });
    let origin = Box::pin(origin).await.unwrap_or_default();
    Some(OpenConfigRollout {
        is_from_this_file: origin.file_digest == file_digest(cluster),
        is_for_pools: origin.file_digest == machine_plan::rollout::POOL_ROLLOUT_NAME,
        revision: origin.revision.parse().ok(),
    })
}

/// Identifies the configs of all machines, and the options with which they are rolled out.
fn file_digest(cluster: &ManagedCluster) -> String {
    let file = &cluster.file;
    let configs = file
        .definition
        .present_machines()
        .filter_map(|machine| file.configs.render(&machine.name));
    let digests: String = configs
        .map(|config| digest(config.text.expose().as_bytes()))
        .collect();
    digest(format!("{digests}{:?}", file.rollout.config_options().to_proto()).as_bytes())
}

/// The tunnel takes over the pod subnet, which may contain the workstation. The firewall cannot close the machine API.
fn could_lock_out_operator(update: &ConfigDifference) -> bool {
    [
        "machine.network.interfaces",
        "machine.network.unmanagedInterfaces",
        "cluster.networkAddon.tunnel",
    ]
    .iter()
    .any(|field| update.changes_field(field))
}

pub(super) fn has_finished(rollout: &v1::Rollout) -> bool {
    RolloutPhase::parse(&rollout.state).is_some_and(RolloutPhase::has_ended)
        && trying(rollout).next().is_none()
}

/// Returns the machines that are trying or reverting a config.
fn trying(rollout: &v1::Rollout) -> impl Iterator<Item = &v1::RolloutMachine> {
    let machines = rollout.machines.iter();
    machines.filter(|one| {
        one.state == RolloutMachineState::Upgrading || one.state == RolloutMachineState::Proving
    })
}

fn has_state(rollout: &v1::Rollout, step: &Step, state: RolloutMachineState) -> bool {
    let mut machines = rollout.machines.iter();
    machines.any(|one| Some(&one.name) == step.machine.as_ref() && one.state == state)
}

/// Fails unless every machine that is available has kept its config.
pub(super) fn require_success(ended: &v1::Rollout) -> Result<(), Failure> {
    // A rollout that waits has only unavailable workers left, which the next survey reports.
    if ended.state == RolloutPhase::Done || ended.state == RolloutPhase::Waiting {
        return Ok(());
    }
    let next = match ended.next_step.as_str() {
        "" => "see what still differs with machinectl diff",
        next => next,
    };
    Err(Failure::failed(format!(
        "the config rollout is {}: {}",
        ended.state, ended.message
    ))
    .with_next_step(next))
}

impl Executor<'_> {
    /// Carries out consecutive `UpdateConfig` steps as one rollout.
    pub(super) async fn roll_out_configs(&mut self, steps: &[Step]) -> Result<(), Failure> {
        let name = &self.cluster.file.definition.name;
        let described = steps.first().map(|step| report::describe(step, self.plan));
        crate::tell!("==> {name}: {}", described.unwrap_or_default());
        let mut control_planes = ControlPlaneClient::for_whole_context(self.new_session());
        let start = async || {
            let id = Box::pin(self.store_configs(steps)).await?;
            Box::pin(self.start_config_rollout(&mut control_planes, id)).await
        };
        let started = Box::pin(self.retry_after_pool_rollout(start)).await?;

        let (included, left_out): (Vec<_>, Vec<_>) = steps
            .iter()
            .partition(|step| has_state(&started, step, RolloutMachineState::Prepared));
        let mut later = self
            .plan
            .steps
            .iter()
            .rev()
            .take_while(|step| !steps.contains(step));
        let has_later_changes =
            !left_out.is_empty() || later.any(|step| step.action != Action::Wait);
        let changes_network = |step: &&Step| {
            let machine = step
                .machine
                .as_deref()
                .and_then(|name| self.survey.machine(name));
            machine
                .and_then(SurveyedMachine::difference)
                .is_some_and(could_lock_out_operator)
        };
        let advice = if included.iter().any(changes_network) {
            "stay connected, because apply must reach the machines with their new network settings"
        } else if has_later_changes {
            "it continues if you disconnect, but the plan's other steps do not"
        } else {
            "it continues if you disconnect. Follow it with: machinectl rollout status"
        };
        crate::tell!("config rollout started; {advice}");
        let follow = RolloutWaitArgs {
            wait: true,
            timeout: self.args.rollout_timeout,
        };
        let ordered_ms = started.ordered_ms;
        let followed = Box::pin(control_planes.follow(started, follow));
        let ended = Box::pin(self.while_contacting_machines(followed)).await?;
        if ended.ordered_ms != ordered_ms {
            return Err(Failure::failed(format!(
                "the config rollout was replaced by a rollout that {} started",
                ended.by
            ))
            .with_next_step("see what still differs with machinectl diff"));
        }
        let done = included
            .into_iter()
            .filter(|step| has_state(&ended, step, RolloutMachineState::Done));
        self.completed.extend(done.cloned());
        require_success(&ended)?;
        for step in left_out
            .into_iter()
            .filter(|_| ended.state == RolloutPhase::Done)
        {
            let name = step.machine.as_deref().unwrap_or_default();
            crate::tell!(
                "warning: {name} gets its config directly and permanently, because the control planes cannot connect to {name}"
            );
            Box::pin(self.run_and_record(step)).await?;
        }
        Ok(())
    }

    /// Runs `work`, and meanwhile connects to each machine whose trial waits for that. Fails if the
    /// rollout stays held for longer than `--timeout`.
    pub(super) async fn while_contacting_machines<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut control_planes = ControlPlaneClient::for_whole_context(self.new_session());
        let contact = async {
            let mut last_not_held = Instant::now();
            loop {
                tokio::time::sleep(CONTACT_INTERVAL).await;
                let latest = control_planes.latest_rollout().await.unwrap_or_default();
                if latest.state != RolloutPhase::Held {
                    last_not_held = Instant::now();
                } else if last_not_held.elapsed() > self.args.timeout {
                    let (timeout, why) = (format_duration(self.args.timeout), &latest.message);
                    let message = format!(
                        "the config rollout is still held after {timeout}, and stays open: {why}"
                    );
                    return Failure::unreachable(message).with_next_step(latest.next_step);
                }
                let waiting =
                    trying(&latest).filter(|machine| machine.message == WAITING_FOR_OPERATOR);
                // The leader reverts the config of a machine that this workstation cannot reach.
                join_all(waiting.map(|machine| self.report_contact(&machine.name))).await;
            }
        };
        tokio::select! {
            result = work => result,
            held = contact => Err(held),
        }
    }

    async fn report_contact(&self, name: &str) -> Result<(), Failure> {
        let target = self.target(self.find(name)?.0)?;
        let link = self.cluster.session.connect_configured(&target).await?;
        let mut client = link.config_rollout_client();
        let call = client.report_operator_contact(v1::ReportOperatorContactRequest::default());
        link.await_response("report the contact", call)
            .await
            .map(drop)
    }

    /// Sends the configs to every control plane, so that each can lead the rollout. Returns the set's ID.
    pub(super) async fn store_configs(&self, steps: &[Step]) -> Result<String, Failure> {
        let cluster = &*self.cluster;
        let no_randomness = |error: machine_pki::PkiError| Failure::failed(error.to_string());
        let (mut first, mut header) = (
            v1::StoreConfigSetRequest::default(),
            v1::ConfigSetHeader::default(),
        );
        let id = machine_pki::random_id().map_err(no_randomness)?;
        header.id.clone_from(&id);
        header.key = machine_pki::random_encryption_key()
            .map_err(no_randomness)?
            .expose()
            .to_owned();
        header.file_digest = file_digest(cluster);
        header.revision = cluster
            .revision
            .map(|time| time.to_string())
            .unwrap_or_default();
        header.count = u32::try_from(steps.len()).unwrap_or(u32::MAX);
        first.header = Some(header);
        let mut messages = vec![first];
        messages.extend(
            cluster
                .file
                .definition
                .hidden_values()
                .values()
                .iter()
                .map(|value| {
                    let mut message = v1::StoreConfigSetRequest::default();
                    message.hidden_values.push(value.expose().to_owned());
                    message
                }),
        );
        messages.extend(self.config_messages(steps)?);
        for target in cluster.configured_targets(&self.survey.machines, |machine| {
            machine.role.is_control_plane()
        }) {
            let link = cluster.session.connect_configured(&target).await?;
            let mut client = link.config_rollout_client();
            let call = client.store_config_set(tokio_stream::iter(messages.clone()));
            Box::pin(link.await_slow_response("store the configs", call)).await?;
        }
        Ok(id)
    }

    fn config_messages(&self, steps: &[Step]) -> Result<Vec<v1::StoreConfigSetRequest>, Failure> {
        let mut changes = Vec::new();
        let message = |step: &Step| {
            let (entry, machine) = self.find(step.machine.as_deref().unwrap_or_default())?;
            let (config, compared) = self.cluster.config_update_for(entry, machine)?;
            let change = ConfigChange::new(entry, compared);
            let index = changes
                .iter()
                .position(|known| *known == change)
                .unwrap_or_else(|| {
                    changes.push(change);
                    changes.len() - 1
                });
            let (mut message, mut stored) = (
                v1::StoreConfigSetRequest::default(),
                v1::ConfigSetEntry::default(),
            );
            stored.machine.clone_from(&entry.name);
            stored.document = config.text.expose().as_bytes().to_vec();
            stored.base_generation = compared.newest_generation;
            stored.change = u32::try_from(index).unwrap_or(u32::MAX);
            stored.restarts = compared
                .restarts
                .as_ref()
                .is_none_or(|names| !names.is_empty());
            // Git still reaches a cluster that has locked out its operator.
            stored.needs_operator_contact =
                self.cluster.gitops.is_none() && could_lock_out_operator(compared);
            message.config = Some(stored);
            Ok(message)
        };
        steps.iter().map(message).collect()
    }

    pub(super) fn config_rollout_options(&self) -> v1::RolloutOptions {
        let mut options = self.cluster.file.rollout.config_options();
        options.machine_timeout = options
            .machine_timeout
            .min(self.args.timeout)
            .max(MIN_MACHINE_TIMEOUT);
        // A new cluster has no data to protect, and its applications may need the config to start.
        if self.pacing.has_bootstrapped {
            (options.wait_for, options.hours) = Default::default();
        }
        options.to_proto()
    }

    pub(super) async fn start_config_rollout(
        &self,
        control_planes: &mut ControlPlaneClient,
        id: String,
    ) -> Result<v1::Rollout, Failure> {
        let mut request = v1::StartConfigRolloutRequest::default();
        (request.id, request.options) = (id, Some(self.config_rollout_options()));
        request.tolerate_refused_objects = self.plan.is_adding_machines();
        let call = async |link: &ApiConnection| {
            let mut client = link.config_rollout_client();
            link.await_slow_response(
                "start the config rollout",
                client.start_config_rollout(request.clone()),
            )
            .await
        };
        let response = control_planes.call_any(call).await?;
        response.rollout.ok_or_else(|| {
            let has_gate_problem = response
                .refused
                .iter()
                .any(|why| why.starts_with("--wait-for"));
            let next = if has_gate_problem {
                "correct rollout.waitFor, or add --ignore-gates if this config creates \
                 the gate's objects"
            } else {
                "fix the problems listed above, or update machines directly with \
                 machinectl apply -n NAME"
            };
            let reasons = response.refused.join("\n  ");
            Failure::refused(format!("the config rollout was not started:\n  {reasons}"))
                .with_next_step(next)
        })
    }

    /// Aborts the open config rollout, and waits until its machines have reverted their unconfirmed configs.
    pub(super) async fn abort_config_rollout(&self) -> Result<(), Failure> {
        let mut control_planes = ControlPlaneClient::for_whole_context(self.new_session());
        // Another rollout may have started since the survey.
        let latest = control_planes.latest_rollout().await?;
        if !changes_configs(&latest) || has_finished(&latest) {
            return Ok(());
        }
        let abort = async |link: &ApiConnection| {
            let mut client = link.rollout_client();
            link.await_response(
                "rollout abort",
                client.abort_rollout(v1::AbortRolloutRequest {}),
            )
            .await
        };
        control_planes.call_any(abort).await?;
        let poll = async || {
            let states: Vec<_> = match control_planes.latest_rollout().await {
                Ok(rollout) if rollout.ordered_ms != latest.ordered_ms => Vec::new(),
                Ok(rollout) => trying(&rollout)
                    .map(|one| (one.name.clone(), one.message.clone()))
                    .collect(),
                Err(failure) => vec![("state".to_owned(), failure.message)],
            };
            if states.is_empty() {
                return PollOutcome::Finished(Ok(()));
            }
            let failure = Failure::unreachable(
                "timed out waiting for the aborted \
             config rollout to revert its machines",
            )
            .with_next_step(
                "see machinectl rollout status, or update a machine \
                 directly with machinectl apply -n NAME",
            );
            PollOutcome::Pending {
                states,
                on_timeout: Err(failure),
            }
        };
        ProgressPrinter::new("rollout")
            .poll_until_finished(
                "the machines to revert",
                ABORT_POLL_INTERVAL,
                ABORT_TIMEOUT,
                poll,
            )
            .await
    }
}
