//! The `rollout` subcommands. Each sends a request to one control plane; the cluster then carries
//! out the upgrade without the CLI.

pub(crate) mod shown;

use machine_plan::rollout::Phase;
use std::time::Duration;

use machine_config::Role;
use machined_proto::v1::prepare_upgrade_request::Part as Sent;
use machined_proto::v1::start_rollout_request::Part;
use machined_proto::v1::{
    AbortRolloutRequest, GetRolloutRequest, PauseRolloutRequest, ResumeRolloutRequest, Rollout,
    RolloutOptions, RolloutOrder, StartRolloutRequest, StartRolloutResponse, UpgradeWish,
    VersionRequest,
};
use tokio_stream::StreamExt;

use super::upgrade::file::Release;
use crate::args::{Common, Follow, Format, RolloutCommand, StartRolloutArgs};
use crate::client::Link;
use crate::failure::{Failure, Kind};
use crate::session::Session;
use crate::target::Target;
use crate::wait::Progress;
use crate::{files, output, time};

const POLL: Duration = Duration::from_secs(2);

/// Runs a `rollout` subcommand: start, status, pause, resume or abort.
pub(super) async fn run(common: &Common, command: RolloutCommand) -> Result<(), Failure> {
    let mut cluster = Cluster::new(common)?;
    let (rollout, follow, format) = match command {
        RolloutCommand::Start(args) => {
            let (rollout, gates) = start(&mut cluster, &args).await?;
            if args.dry_run {
                warn_about_pods(&cluster.session, &rollout).await;
                return files::print(&shown::planned(&rollout, &gates));
            }
            (rollout, args.follow, Format::Table)
        }
        RolloutCommand::Status { output, follow } => match cluster.last().await {
            // Keep waiting: the control planes may be rebooting.
            Err(failure) if follow.wait && failure.kind == Kind::Unreachable => {
                (Rollout::default(), follow, output.format)
            }
            last => (last?, follow, output.format),
        },
        RolloutCommand::Resume { retry, follow } => {
            let resume = async |link: &Link| {
                link.call(
                    "rollout resume",
                    link.rollouts()
                        .resume_rollout(ResumeRolloutRequest { retry }),
                )
                .await
            };
            (cluster.ask(resume).await?, follow, Format::Table)
        }
        RolloutCommand::Pause => {
            let pause = async |link: &Link| {
                link.call(
                    "rollout pause",
                    link.rollouts().pause_rollout(PauseRolloutRequest {}),
                )
                .await
            };
            return files::print(&shown::whole(&cluster.ask(pause).await?));
        }
        RolloutCommand::Abort => {
            let abort = async |link: &Link| {
                link.call(
                    "rollout abort",
                    link.rollouts().abort_rollout(AbortRolloutRequest {}),
                )
                .await
            };
            return files::print(&shown::whole(&cluster.ask(abort).await?));
        }
    };
    let rollout = if follow.wait {
        cluster.follow(rollout, follow).await?
    } else {
        rollout
    };
    output::show(format, &shown::shape(&rollout), || shown::whole(&rollout))?;
    if follow.wait && rollout.state != Phase::Done {
        Err(Failure::failed(format!(
            "the rollout of {} is {}: {}",
            rollout.version, rollout.state, rollout.message
        )))
    } else {
        Ok(())
    }
}

/// Prints the drain's warnings for the rollout's machines, as far as the context has their addresses.
async fn warn_about_pods(session: &Session, rollout: &Rollout) {
    let mut targets = crate::target::choose(&[], &session.context.nodes).unwrap_or_default();
    targets.retain(|target| {
        let mut machines = rollout.machines.iter();
        machines.any(|machine| machine.name == target.label() && machine.state != "skipped")
    });
    let options = rollout.options.as_ref();
    let max_grace_seconds = options.map_or(0, |options| options.max_grace_seconds);
    super::drain::warn_about_pods(session, targets, max_grace_seconds).await;
}

/// Sends rollout requests to any reachable control plane among the selected machines.
struct Cluster {
    session: Session,
    /// The machines to try, with the last one that responded first. Machines that turn out not to
    /// be control planes are removed.
    targets: Vec<Target>,
}

impl Cluster {
    fn new(common: &Common) -> Result<Self, Failure> {
        let session = Session::open(common)?;
        Ok(Self {
            targets: session.targets()?,
            session,
        })
    }

    /// Runs `call` on the first control plane that is reachable and has a working API server.
    async fn ask<T>(
        &mut self,
        call: impl AsyncFn(&Link) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut first = None;
        for _ in 0..self.targets.len() {
            let asked = async {
                let link = self.session.connect(&self.targets[0]).await?;
                let role = link
                    .call("version", link.machine().version(VersionRequest {}))
                    .await?
                    .role;
                if role == Role::ControlPlane.as_str() {
                    call(&link).await.map(Some)
                } else {
                    Ok(None)
                }
            };
            match asked.await {
                Ok(Some(answer)) => return Ok(answer),
                Ok(None) => drop(self.targets.remove(0)),
                Err(failure) if failure.kind == Kind::Unreachable => {
                    first.get_or_insert(failure);
                    self.targets.rotate_left(1);
                }
                Err(failure) => return Err(failure),
            }
        }
        Err(first.unwrap_or_else(|| {
            Failure::usage("none of the selected machines is a control plane")
                .next("select a control plane with -n; the rollout applies to its whole cluster")
        }))
    }

    async fn last(&mut self) -> Result<Rollout, Failure> {
        self.ask(async |link| {
            link.call("rollout", link.rollouts().get_rollout(GetRolloutRequest {}))
                .await
        })
        .await
    }

    /// Polls the rollout and prints its progress until it ends or needs manual action.
    async fn follow(&mut self, mut rollout: Rollout, follow: Follow) -> Result<Rollout, Failure> {
        let mut progress = Progress::new("rollout");
        // Do not print states that were reached earlier; the final table shows them.
        for one in rollout
            .machines
            .iter()
            .filter(|one| !matches!(one.state.as_str(), "upgrading" | "proving"))
        {
            progress.knows(&one.name, &shown::said(&one.state, &one.message));
        }
        let followed = async {
            while !matches!(
                Phase::parse(&rollout.state),
                Some(
                    Phase::Done | Phase::Aborted | Phase::Stopped | Phase::Paused | Phase::Waiting
                )
            ) {
                tokio::time::sleep(POLL).await;
                match self.last().await {
                    Ok(now) => rollout = now,
                    Err(failure) if failure.kind == Kind::Unreachable => {
                        progress.tell("state", "no control plane is reachable");
                        continue;
                    }
                    Err(failure) => return Err(failure),
                }
                if let Some(step) = shown::step(&rollout) {
                    progress.tell("step", &step);
                }
                for one in &rollout.machines {
                    progress.tell(&one.name, &shown::said(&one.state, &one.message));
                }
                progress.tell("leader", &rollout.leader);
                progress.tell(
                    "state",
                    &shown::said(
                        &rollout.state,
                        if rollout.state == Phase::Running {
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
                    time::span(follow.timeout)
                );
                Err(Failure::unreachable(message).next("the rollout continues in the cluster; follow it with: machinectl rollout status"))
            })
    }
}

fn order(args: &StartRolloutArgs, release: Option<&Release>) -> RolloutOrder {
    // Round up, because zero seconds would select the machine's default.
    let seconds =
        |time: Duration| u32::try_from(time.as_millis().div_ceil(1000)).unwrap_or(u32::MAX);
    RolloutOrder {
        release: Some(UpgradeWish {
            dry_run: args.dry_run,
            ..release
                .map(|release| release.wish.clone())
                .unwrap_or_default()
        }),
        options: Some(RolloutOptions {
            max_unavailable: args.max_unavailable.to_string(),
            canary_seconds: args.canary.map_or(0, seconds),
            pause_seconds: args.pause.map_or(0, seconds),
            drain_seconds: seconds(args.drain_timeout),
            budget_seconds: seconds(args.budget_timeout),
            max_grace_seconds: args.max_grace_period.map_or(0, seconds),
            machine_timeout_seconds: seconds(args.machine_timeout),
            hours: args.hours.iter().map(ToString::to_string).collect(),
            wait_for: args.wait_for.iter().map(ToString::to_string).collect(),
            downgrade: args.downgrade,
        }),
        except: args.except.clone(),
        retry: args.retry,
        kubernetes: args.kubernetes.clone().unwrap_or_default(),
        etcd: args.etcd.clone().unwrap_or_default(),
    }
}

/// Starts a rollout. Returns the rollout and, for a dry run, the current result of each gate.
async fn start(
    cluster: &mut Cluster,
    args: &StartRolloutArgs,
) -> Result<(Rollout, Vec<String>), Failure> {
    for warning in args
        .hours
        .iter()
        .filter_map(machine_plan::rollout::Hours::ambiguity)
    {
        crate::tell!("warning: {warning}");
    }
    let release = args
        .release
        .as_ref()
        .map(|file| Release::open(file, args.digest.as_deref()))
        .transpose()?;
    let release = release.as_ref();
    let last = cluster
        .ask(async |link| give(link, order(args, release), release).await)
        .await?;
    let Some(rollout) = last.rollout else {
        let message = format!(
            "nothing was changed, because {}:\n  {}",
            release.map_or_else(
                || "Kubernetes or etcd cannot be upgraded".to_owned(),
                |release| format!("version {} cannot be rolled out", release.version)
            ),
            last.refused.join("\n  ")
        );
        return Err(Failure::refused(crate::name::told(message))
            .next("fix the problems listed above, or skip workers with --except"));
    };
    if last.was_open {
        crate::tell!(
            "this release is already being rolled out with its original options; to change them, run machinectl rollout abort and start the rollout again"
        );
    } else if !args.dry_run {
        crate::tell!(
            "rollout started: the cluster has received the {} and continues if you disconnect. Follow it with: machinectl rollout status",
            release.map_or("order", |_| "release")
        );
    }
    Ok((rollout, last.gates))
}

/// Sends the rollout request and uploads the release, if any, printing the progress. Returns the
/// machine's final response.
async fn give(
    link: &Link,
    order: RolloutOrder,
    release: Option<&Release>,
) -> Result<StartRolloutResponse, Failure> {
    let (verb, mut progress) = ("rollout start", Progress::new(link.target().label()));
    let given = release.map_or("order", |_| "release");
    let blobs = release.map(Release::stream).transpose()?;
    let blobs = futures_util::StreamExt::flatten(tokio_stream::iter(blobs)).filter_map(|sent| {
        match sent.part? {
            Sent::Wish(_) => None,
            Sent::Blob(blob) => Some(Part::Blob(blob)),
        }
    });
    let parts = tokio_stream::once(Part::Order(order))
        .chain(blobs)
        .map(|part| StartRolloutRequest { part: Some(part) });
    let mut answers = link
        .call(verb, link.rollouts().start_rollout(parts))
        .await?;
    while let Some(answer) = answers
        .message()
        .await
        .map_err(|status| link.told(verb, &status))?
    {
        match answer.percent / 20 * 20 {
            _ if answer.rollout.is_some() || !answer.refused.is_empty() => return Ok(answer),
            0 => progress.tell(given, &answer.step),
            percent => progress.tell(given, &format!("{}, {percent} %", answer.step)),
        }
    }
    Err(Failure::failed(format!(
        "{}: {verb}: the machine closed the stream without a result",
        link.target()
    ))
    .next("run the same command again"))
}
