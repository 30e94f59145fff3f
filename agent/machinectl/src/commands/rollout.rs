//! The `rollout` subcommands. Each sends a request to one control plane; the cluster then carries
//! out the upgrade without the CLI.

pub(crate) mod display;
mod extensions;
mod releases;

use machine_plan::formats::api_states::RolloutMachineState;
use machine_plan::formats::api_states::RolloutPhase;
use machine_plan::formats::os_version::OsVersion;
use machine_plan::rollout::ARCHITECTURES_METADATA_KEY;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use machine_cluster::file::ReleaseFileReference;
use machine_config::{Architecture, Role};
use machined_proto::v1::prepare_upgrade_request::Part as RequestPart;
use machined_proto::v1::start_rollout_request::Part;
use machined_proto::v1::{
    AbortRolloutRequest, GetRolloutRequest, PauseRolloutRequest, ResumeRolloutRequest, Rollout,
    RolloutOptions, RolloutOrder, StartRolloutRequest, StartRolloutResponse, UpgradeWish,
    VersionRequest,
};
use tokio_stream::StreamExt;

use super::upgrade::file::ReleaseFile;
use crate::args::{GlobalArgs, OutputFormat, RolloutCommand, RolloutWaitArgs, StartRolloutArgs};
use crate::client::ApiConnection;
use crate::failure::{Failure, FailureKind};
use crate::session::Session;
use crate::target::Target;
use crate::wait::ProgressPrinter;
use crate::{files, output, time};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// `--wait` exits when the rollout has been waiting for unavailable workers for this long. The delay is
/// needed because workers are briefly unhealthy after the only control plane has rebooted.
const WORKER_RECOVERY_TIME: Duration = Duration::from_secs(120);

/// Runs a `rollout` subcommand: start, status, pause, resume or abort.
pub(super) async fn run(common: &GlobalArgs, command: RolloutCommand) -> Result<(), Failure> {
    let mut cluster = ControlPlaneClient::new(common)?;
    let (rollout, follow, format) = match command {
        RolloutCommand::Start(args) => {
            let (rollout, gates) =
                start(&mut cluster, &args, &releases::from_args(&args)?, None).await?;
            if args.dry_run {
                warn_about_pods(&cluster.session, &rollout).await;
                return files::print_to_stdout(&display::format_dry_run(&rollout, &gates));
            }
            (rollout, args.follow, OutputFormat::Table)
        }
        RolloutCommand::Status { output, follow } => match cluster.latest_rollout().await {
            // Keep waiting: the control planes may be rebooting.
            Err(failure) if follow.wait && failure.kind == FailureKind::Unreachable => {
                (Rollout::default(), follow, output.format)
            }
            last => (last?, follow, output.format),
        },
        RolloutCommand::Resume { retry, follow } => {
            let resume = async |link: &ApiConnection| {
                link.await_response(
                    "rollout resume",
                    link.rollout_client()
                        .resume_rollout(ResumeRolloutRequest { retry }),
                )
                .await
            };
            (cluster.call_any(resume).await?, follow, OutputFormat::Table)
        }
        RolloutCommand::Pause => {
            let pause = async |link: &ApiConnection| {
                link.await_response(
                    "rollout pause",
                    link.rollout_client().pause_rollout(PauseRolloutRequest {}),
                )
                .await
            };
            return files::print_to_stdout(&display::format_status(
                &cluster.call_any(pause).await?,
            ));
        }
        RolloutCommand::Abort => {
            let abort = async |link: &ApiConnection| {
                link.await_response(
                    "rollout abort",
                    link.rollout_client().abort_rollout(AbortRolloutRequest {}),
                )
                .await
            };
            return files::print_to_stdout(&display::format_status(
                &cluster.call_any(abort).await?,
            ));
        }
    };
    cluster.follow_and_print(rollout, follow, format).await
}

/// Fails unless the rollout is done.
pub(super) fn require_done(rollout: &Rollout) -> Result<(), Failure> {
    if rollout.state == RolloutPhase::Done {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "the {} is {}: {}",
        display::title(rollout),
        rollout.state,
        rollout.message
    )))
}

/// Starts a rollout if `args` is set, and follows the cluster's rollout until it ends or needs manual
/// action. `releases` replaces those of `args`, and each must contain `expected_version`.
pub(super) async fn start_and_follow(
    session: Session,
    args: Option<&StartRolloutArgs>,
    releases: &[ReleaseFileReference],
    expected_version: Option<OsVersion>,
    timeout: Duration,
) -> Result<Rollout, Failure> {
    let targets = session.all_targets();
    let mut cluster = ControlPlaneClient { session, targets };
    if let Some(args) = args {
        start(&mut cluster, args, releases, expected_version).await?;
    }
    let wait = true;
    cluster
        .follow(Rollout::default(), RolloutWaitArgs { wait, timeout })
        .await
}

/// Prints the drain warnings for those of the rollout's machines whose addresses are in the
/// context.
async fn warn_about_pods(session: &Session, rollout: &Rollout) {
    let mut targets =
        crate::target::resolve_targets(&[], &session.context.nodes).unwrap_or_default();
    targets.retain(|target| {
        let mut machines = rollout.machines.iter();
        machines.any(|machine| {
            machine.name == target.label() && machine.state != RolloutMachineState::Skipped
        })
    });
    let options = rollout.options.as_ref();
    let max_grace_seconds = options.map_or(0, |options| options.max_grace_seconds);
    super::drain::print_eviction_warnings(session, targets, max_grace_seconds).await;
}

/// Sends rollout requests to any reachable control plane among the selected machines.
pub(super) struct ControlPlaneClient {
    pub session: Session,
    /// The machines to try, with the last one that responded first. Machines that turn out not to
    /// be control planes are removed.
    targets: Vec<Target>,
}

impl ControlPlaneClient {
    fn new(common: &GlobalArgs) -> Result<Self, Failure> {
        Self::from_session(Session::open(common)?)
    }

    pub fn from_session(session: Session) -> Result<Self, Failure> {
        Ok(Self {
            targets: session.targets()?,
            session,
        })
    }

    /// Runs `call` on the first control plane that is reachable and has a working API server.
    pub async fn call_any<T>(
        &mut self,
        call: impl AsyncFn(&ApiConnection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut first = None;
        for _ in 0..self.targets.len() {
            let attempt = async {
                let link = self.session.connect(&self.targets[0]).await?;
                let role = link
                    .await_response("version", link.machine_client().version(VersionRequest {}))
                    .await?
                    .role;
                if role == Role::ControlPlane.as_str() {
                    call(&link).await.map(Some)
                } else {
                    Ok(None)
                }
            };
            match attempt.await {
                Ok(Some(response)) => return Ok(response),
                Ok(None) => drop(self.targets.remove(0)),
                Err(failure) if failure.kind == FailureKind::Unreachable => {
                    first.get_or_insert(failure);
                    self.targets.rotate_left(1);
                }
                Err(failure) => return Err(failure),
            }
        }
        Err(first.unwrap_or_else(|| {
            Failure::usage("none of the selected machines is a control plane").with_next_step(
                "select a control plane with -n; the rollout applies to its whole cluster",
            )
        }))
    }

    async fn latest_rollout(&mut self) -> Result<Rollout, Failure> {
        self.call_any(async |link| {
            link.await_response(
                "rollout",
                link.rollout_client().get_rollout(GetRolloutRequest {}),
            )
            .await
        })
        .await
    }

    /// Prints the rollout's status. With `--wait`, first follows the rollout, and fails unless the
    /// rollout succeeds.
    pub async fn follow_and_print(
        &mut self,
        mut rollout: Rollout,
        follow: RolloutWaitArgs,
        format: OutputFormat,
    ) -> Result<(), Failure> {
        if follow.wait {
            rollout = self.follow(rollout, follow).await?;
        }
        output::print_result(format, &display::rollout_to_json(&rollout), || {
            display::format_status(&rollout)
        })?;
        if follow.wait {
            require_done(&rollout)?;
        }
        Ok(())
    }

    /// Polls the rollout and prints its progress until it ends or needs manual action.
    pub async fn follow(
        &mut self,
        mut rollout: Rollout,
        follow: RolloutWaitArgs,
    ) -> Result<Rollout, Failure> {
        let mut progress = ProgressPrinter::new("rollout");
        // Do not print states that were reached earlier; the final table shows them.
        for machine in rollout.machines.iter().filter(|machine| {
            !matches!(
                RolloutMachineState::parse(&machine.state),
                Some(RolloutMachineState::Upgrading | RolloutMachineState::Proving)
            )
        }) {
            progress.record_without_printing(
                &machine.name,
                &display::state_with_reason(&machine.state, &machine.message),
            );
        }
        let followed = async {
            let mut last_not_waiting = None;
            while !needs_no_more_polls(&rollout, &mut last_not_waiting, Instant::now()) {
                tokio::time::sleep(POLL_INTERVAL).await;
                match self.latest_rollout().await {
                    Ok(now) => rollout = now,
                    Err(failure) if failure.kind == FailureKind::Unreachable => {
                        progress.print_if_changed("state", "no control plane is reachable to report the rollout's progress; retrying");
                        continue;
                    }
                    Err(failure) => return Err(failure),
                }
                if let Some(step) = display::format_current_step(&rollout) {
                    progress.print_if_changed("step", &step);
                }
                for machine in &rollout.machines {
                    progress.print_phase(
                        &machine.name,
                        &machine.state,
                        &display::state_with_reason(&machine.state, &machine.message),
                    );
                }
                progress.print_if_changed("leader", &rollout.leader);
                progress.print_if_changed(
                    "state",
                    &display::state_with_reason(
                        &rollout.state,
                        if rollout.state == RolloutPhase::Running {
                            ""
                        } else {
                            &rollout.message
                        },
                    ),
                );
            }
            Ok(rollout)
        };
        tokio::time::timeout(follow.timeout, followed)
            .await
            .unwrap_or_else(|_| {
                let message = format!(
                    "the rollout did not finish within {}",
                    time::format_duration(follow.timeout)
                );
                Err(Failure::unreachable(message).with_next_step("the rollout continues in the cluster; follow it with: machinectl rollout status"))
            })
    }
}

/// Whether a rollout has ended or needs manual action. `last_not_waiting` is the time of the last poll
/// at which the rollout did not wait for workers.
fn needs_no_more_polls(
    rollout: &Rollout,
    last_not_waiting: &mut Option<Instant>,
    now: Instant,
) -> bool {
    match RolloutPhase::parse(&rollout.state) {
        Some(
            RolloutPhase::Done
            | RolloutPhase::Aborted
            | RolloutPhase::Stopped
            | RolloutPhase::Paused,
        ) => true,
        Some(RolloutPhase::Waiting) => {
            last_not_waiting.is_none_or(|since| now - since >= WORKER_RECOVERY_TIME)
        }
        _ => {
            *last_not_waiting = Some(now);
            false
        }
    }
}

fn build_request(args: &StartRolloutArgs) -> RolloutOrder {
    // Round up, because zero seconds would select the machine's default.
    let seconds =
        |time: Duration| u32::try_from(time.as_millis().div_ceil(1000)).unwrap_or(u32::MAX);
    RolloutOrder {
        release: Some(UpgradeWish {
            dry_run: args.dry_run,
            ..UpgradeWish::default()
        }),
        options: Some(RolloutOptions {
            max_unavailable: args.options.max_unavailable.to_string(),
            canary_seconds: args.options.canary.map_or(0, seconds),
            pause_seconds: args.options.pause.map_or(0, seconds),
            drain_seconds: seconds(args.options.drain_timeout),
            budget_seconds: seconds(args.options.budget_timeout),
            max_grace_seconds: args.options.max_grace_period.map_or(0, seconds),
            machine_timeout_seconds: seconds(args.options.machine_timeout),
            hours: args.options.hours.iter().map(ToString::to_string).collect(),
            wait_for: args
                .options
                .wait_for
                .iter()
                .map(ToString::to_string)
                .collect(),
            downgrade: args.downgrade,
        }),
        except: args.options.except.clone(),
        retry: args.retry,
        kubernetes: args.kubernetes.clone().unwrap_or_default(),
        etcd: args.etcd.clone().unwrap_or_default(),
        extensions: Vec::new(),
    }
}

/// Starts a rollout. Returns the rollout and, for a dry run, the current result of each gate.
async fn start(
    cluster: &mut ControlPlaneClient,
    args: &StartRolloutArgs,
    releases: &[ReleaseFileReference],
    expected_version: Option<OsVersion>,
) -> Result<(Rollout, Vec<String>), Failure> {
    for warning in args
        .options
        .hours
        .iter()
        .filter_map(machine_plan::rollout::MaintenanceWindow::cron_weekday_warning)
    {
        crate::tell!("warning: {warning}");
    }
    let releases = &releases::open(releases, expected_version)?;
    let release = releases.first();
    let last = cluster
        .call_any(async |link| {
            let request = build_request(args);
            Box::pin(extensions::start_with_extensions(
                link,
                request,
                releases,
                &args.extensions,
            ))
            .await
        })
        .await?;
    let Some(rollout) = last.rollout else {
        let message = format!(
            "nothing was changed, because {}:\n  {}",
            release.map_or_else(
                || match args.extensions.paths[..] {
                    [] => "Kubernetes or etcd cannot be upgraded".to_owned(),
                    _ => "the extensions cannot be rolled out".to_owned(),
                },
                |release| format!("version {} cannot be rolled out", release.version)
            ),
            last.refused.join("\n  ")
        );
        return Err(
            Failure::refused(crate::name::insert_program_name_and_context(message)).with_next_step(
                "fix the problems listed above, or leave workers out of the rollout with --except",
            ),
        );
    };
    if last.was_open {
        crate::tell!(
            "this release is already being rolled out with its original options; to change them, run machinectl rollout abort and start the rollout again"
        );
    } else if !args.dry_run {
        crate::tell!(
            "rollout started: the cluster has received the {} and continues if you disconnect. Follow it with: machinectl rollout status",
            release.map_or("request", |_| "release")
        );
    }
    Ok((rollout, last.gates))
}

/// Sends the orders and uploads their releases, if any, printing the progress. Returns the
/// machine's final response.
async fn send_start_request(
    link: &ApiConnection,
    orders: BTreeMap<Architecture, RolloutOrder>,
    releases: &[ReleaseFile],
) -> Result<StartRolloutResponse, Failure> {
    let (verb, mut progress) = ("rollout start", ProgressPrinter::new(link.target().label()));
    let label = releases.first().map_or("request", |_| "release");
    let blobs = releases.iter().map(ReleaseFile::stream);
    let blobs = blobs.collect::<Result<Vec<_>, _>>()?;
    let blobs = futures_util::StreamExt::flatten(tokio_stream::iter(blobs)).filter_map(|sent| {
        match sent.part? {
            RequestPart::Wish(_) => None,
            RequestPart::Blob(blob) => Some(Part::Blob(blob)),
        }
    });
    let announced: Vec<_> = orders.keys().map(|one| one.name()).collect();
    let parts = tokio_stream::iter(Vec::from_iter(orders.into_values().map(Part::Order)))
        .chain(blobs)
        .map(|part| StartRolloutRequest { part: Some(part) });
    let mut request = tonic::Request::new(parts);
    if let Ok(value) = announced.join(",").parse() {
        request
            .metadata_mut()
            .insert(ARCHITECTURES_METADATA_KEY, value);
    }
    let mut responses = link
        .await_response(verb, link.rollout_client().start_rollout(request))
        .await?;
    while let Some(response) = responses
        .message()
        .await
        .map_err(|status| link.grpc_status_to_failure(verb, &status))?
    {
        match response.percent / 20 * 20 {
            _ if response.rollout.is_some() || !response.refused.is_empty() => return Ok(response),
            0 => progress.print_if_changed(label, &response.step),
            percent => progress.print_if_changed(label, &format!("{}, {percent} %", response.step)),
        }
    }
    Err(Failure::failed(format!(
        "{}: {verb}: the machine closed the stream without a result",
        link.target()
    ))
    .with_next_step("run the same command again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followed_rollout_ends_only_if_it_keeps_waiting_for_workers() {
        let (start, mut last) = (Instant::now(), None);
        let mut ends = |state: &str, seconds| {
            let rollout = Rollout {
                state: state.to_owned(),
                ..Rollout::default()
            };
            needs_no_more_polls(&rollout, &mut last, start + Duration::from_secs(seconds))
        };
        assert!(
            ends("waiting", 0),
            "the rollout was waiting before the command started"
        );
        assert!(!ends("running", 0) && !ends("waiting", 119) && !ends("running", 130));
        assert!(!ends("waiting", 249) && ends("waiting", 250) && ends("stopped", 131));
    }
}
