//! The `upgrade` and `rollback` commands. They run the preflight checks on all machines first, then
//! change one machine at a time. Each machine must be healthy on its new version before the next
//! starts.

pub(super) mod file;
pub(super) mod rollback;

use machine_plan::api_states::UpgradeState;
use std::cell::Cell;
use std::time::{Duration, Instant};

use machine_config::Role;
use machined_proto::v1::prepare_upgrade_request::Part;
use machined_proto::v1::{
    PrepareUpgradeRequest, PrepareUpgradeResponse, StatusRequest, SystemVersions, UpgradeRequest,
    UpgradeWish, VersionRequest,
};

use super::drain;
use crate::args::{Common, PowerArgs, UpgradeArgs};
use crate::client::Link;
use crate::command;
use crate::failure::Failure;
use crate::files;
use crate::fleet::{self, Outcome};
use crate::output::table;
use crate::session::Session;
use crate::target::Target;
use crate::time;
use crate::wait::{self, Goal, Progress};
use file::Release;

const POLL: Duration = Duration::from_secs(2);

/// The default time for a machine to reboot and pass its health checks, after its drain.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// A machine's role and installed OS versions, and the preflight checks that it failed.
struct Asked {
    role: String,
    system: SystemVersions,
    refused: Vec<String>,
}

/// A request to boot the version in a machine's inactive slot.
struct Switch<'a> {
    version: &'a str,
    rollback: bool,
    power: PowerArgs,
    timeout: Option<Duration>,
}

/// The result for a machine that now runs the requested version and is healthy.
struct Switched {
    version: String,
    took: Duration,
}

/// Upgrades the named machines to a release.
pub(super) async fn run(common: &Common, args: UpgradeArgs) -> Result<(), Failure> {
    let release = &Release::open(&args.release, args.digest.as_deref())?;
    let session = &Session::open(common)?;
    let version = release.version.as_str();
    let asked = fleet::ask(session.named_targets("upgrade")?, |target| async move {
        let link = session.connect(&target).await?;
        let mut asked = ask(&link).await?;
        if asked.system.running != version {
            let wish = UpgradeWish {
                dry_run: true,
                ..release.wish.clone()
            };
            asked.refused = judged(&link, wish).await?;
        }
        Ok(asked)
    })
    .await;
    let (there, rest): (Vec<_>, Vec<_>) = asked.into_iter().partition(|outcome| {
        outcome
            .result
            .as_ref()
            .is_ok_and(|asked| asked.system.running == version)
    });
    let mut speaks_against = Vec::new();
    for outcome in &rest {
        match &outcome.result {
            Ok(asked) => speaks_against.extend(
                asked
                    .refused
                    .iter()
                    .map(|why| format!("{}: {why}", outcome.target.label())),
            ),
            Err(failure) => speaks_against.push(failure.message.clone()),
        }
    }
    if !speaks_against.is_empty() {
        let message = format!(
            "nothing was changed, because version {version} failed the preflight checks on some machines:\n  {}",
            speaks_against.join("\n  ")
        );
        return Err(Failure::refused(message)
            .next("fix the problems listed above, or leave those machines out of -n"));
    }
    for (name, asked) in fleet::good(&rest).filter(|_| !args.downgrade) {
        let running = &asked.system.running;
        if is_older(version, running) {
            crate::tell!(
                "{name}: warning: this downgrades from {running} to {version}; pass --downgrade to confirm"
            );
        }
    }
    drain::warn_about_hard_limit(args.power.drain, args.power.force);
    if args.dry_run {
        if !args.power.force {
            let targets = rest.iter().map(|one| one.target.clone()).collect();
            drain::warn_about_pods(session, targets, args.power.drain.max_grace_seconds()).await;
        }
        let rows = there
            .iter()
            .map(|one| (one, "already on this version"))
            .chain(rest.iter().map(|one| (one, "would be upgraded")));
        let rows = rows.map(|(one, what)| vec![one.target.label().to_owned(), what.to_owned()]);
        return files::print(&table(&["NODE", "RESULT"], rows));
    }
    let targets = in_order(rest);
    if targets.is_empty() {
        return files::print(&format!("all selected machines already run version {version}\n"));
    }
    // Stage the release on all machines in parallel while they keep running. No machine reboots
    // until every machine has it.
    let prepared = fleet::ask(targets, |target| async move {
        prepare(session, &target, release).await
    })
    .await;
    if prepared.iter().any(|outcome| outcome.result.is_err()) {
        crate::tell!("no machine was rebooted: version {version} could not be staged on every machine");
        return fleet::conclude(prepared);
    }
    let targets = prepared.into_iter().map(|one| one.target).collect();
    let done = fleet::one_by_one(targets, |target| async move {
        let switch = Switch {
            version,
            rollback: false,
            power: args.power,
            timeout: args.timeout,
        };
        Box::pin(start(session, &target, switch)).await
    });
    let mut again = command!("machinectl upgrade {}", args.release.display());
    if let Some(digest) = &args.digest {
        again.push_str(&command!(" --digest {}", digest));
    }
    conclude(session, done.await, "upgraded", again, args.power)
}

fn is_older(version: &str, than: &str) -> bool {
    let parse = |text: &str| text.parse::<machine_plan::release::Version>().ok();
    parse(version)
        .zip(parse(than))
        .is_some_and(|(version, than)| version < than)
}

async fn ask(link: &Link) -> Result<Asked, Failure> {
    let role = link
        .call("version", link.machine().version(VersionRequest {}))
        .await?
        .role;
    let system = link
        .call("status", link.machine().status(StatusRequest {}))
        .await?
        .system;
    let system = system.ok_or_else(|| {
        Failure::refused(format!(
            "{}: the installed OS does not support in-place upgrades",
            link.target()
        ))
        .next("reinstall the machine with the new version from an installer image; see docs/operations/upgrade.md")
    })?;
    Ok(Asked {
        role,
        system,
        refused: Vec::new(),
    })
}

/// Runs a machine's preflight checks for a release, and returns the reasons why it cannot be
/// installed.
async fn judged(link: &Link, wish: UpgradeWish) -> Result<Vec<String>, Failure> {
    let wish = PrepareUpgradeRequest {
        part: Some(Part::Wish(wish)),
    };
    let asked = link
        .machine()
        .prepare_upgrade(tokio_stream::iter([wish]))
        .await;
    let mut answers = asked
        .map_err(|status| link.told("upgrade", &status))?
        .into_inner();
    let first = answers
        .message()
        .await
        .map_err(|status| link.told("upgrade", &status))?;
    Ok(first.map(|first| first.refused).unwrap_or_default())
}

/// Sorts the machines into upgrade order: etcd machines, control planes, then workers. The machines
/// that the others depend on most go first, while all the others are still up.
fn in_order(outcomes: Vec<Outcome<Asked>>) -> Vec<Target> {
    let turn = |role: &str| match role {
        role if role == Role::Etcd.as_str() => 0,
        role if role == Role::ControlPlane.as_str() => 1,
        _ => 2,
    };
    let mut targets: Vec<_> = outcomes
        .into_iter()
        .filter_map(|outcome| {
            outcome
                .result
                .ok()
                .map(|asked| (turn(&asked.role), outcome.target))
        })
        .collect();
    targets.sort_by_key(|(turn, _)| *turn);
    targets.into_iter().map(|(_, target)| target).collect()
}

/// Uploads the release and stages it in the machine's inactive slot.
async fn prepare(session: &Session, target: &Target, release: &Release) -> Result<(), Failure> {
    let mut progress = Progress::new(target.label());
    let link = session.connect(target).await?;
    let told = |status: tonic::Status| link.told("upgrade", &status);
    let asked = link.machine().prepare_upgrade(release.stream()?).await;
    let mut answers = asked.map_err(told)?.into_inner();
    let mut last = PrepareUpgradeResponse::default();
    while let Some(answer) = answers.message().await.map_err(told)? {
        if let Some(why) = answer.refused.first() {
            return Err(Failure::refused(format!("{target}: {why}")));
        }
        // Print a line for each new step and for every 10 % of progress.
        if answer.step != last.step || answer.percent / 10 != last.percent / 10 {
            progress.tell("upgrade", &format!("{} %, {}", answer.percent, answer.step));
        }
        last = answer;
    }
    if last.percent >= 100 {
        Ok(())
    } else {
        Err(Failure::failed(format!(
            "{target}: cannot stage the release: the machine closed the stream before it finished"
        ))
        .next("run the same command again"))
    }
}

/// Reboots a machine into its inactive slot, and waits until that version passes its health checks.
async fn start(
    session: &Session,
    target: &Target,
    switch: Switch<'_>,
) -> Result<Switched, Failure> {
    let Switch {
        version,
        rollback,
        power,
        timeout,
    } = switch;
    let timeout = power.drain.timeout(timeout, UPGRADE_TIMEOUT);
    let progress = &mut Progress::new(target.label());
    let link = session.connect(target).await?;
    let before = wait::boot(&link).await?;
    let status = link
        .call("status", link.machine().status(StatusRequest {}))
        .await?;
    let request = UpgradeRequest {
        version: version.to_owned(),
        drain_seconds: power.drain.drain_seconds(),
        budget_seconds: power.drain.budget_seconds(),
        max_grace_seconds: power.drain.max_grace_seconds(),
        force: power.force,
        strict_drain: false,
        rollback,
    };
    link.call("upgrade", link.machine().upgrade(request))
        .await?;
    drop(link);
    let (began, down) = (Instant::now(), Cell::new(false));
    let left = || timeout.saturating_sub(began.elapsed()).max(POLL);
    progress.tell("upgrade", &format!("rebooting into version {version}"));
    wait::restarted(session, target, (&before, &down), timeout, progress).await?;
    match tokio::time::timeout(left(), proven(session, target, version, progress)).await {
        Ok(outcome) => outcome?,
        Err(_) => {
            let message = format!(
                "{target}: version {version} did not pass its health checks within {}",
                time::span(timeout)
            );
            return Err(Failure::unreachable(message)
                .next("see the failing checks with machinectl status; if they keep failing, the machine rolls back automatically"));
        }
    }
    // Wait for readiness only if the machine was ready before. It may have been unhealthy already,
    // or not yet part of a cluster.
    if status.settled && (status.node_ready || !wait::is_node(&status)) {
        wait::follow(session, target, Goal::Ready, left(), progress).await?;
    }
    Ok(Switched {
        version: version.to_owned(),
        took: began.elapsed(),
    })
}

async fn proven(
    session: &Session,
    target: &Target,
    version: &str,
    progress: &mut Progress,
) -> Result<(), Failure> {
    loop {
        let asked = async { ask(&session.connect(target).await?).await };
        if let Ok(Asked { system, .. }) = asked.await {
            let state = match system.message.as_str() {
                "" => format!("{} {}", system.running, system.state),
                why => format!("{} {}: {why}", system.running, system.state),
            };
            progress.tell("version", &state);
            match UpgradeState::parse(&system.state) {
                Some(UpgradeState::Kept) if system.running == version => return Ok(()),
                // The agent reports this state before it reboots, while it still runs the failed version.
                Some(UpgradeState::RolledBack) if system.running != version => {
                    let message = format!(
                        "{target}: rolled back to version {}: {}",
                        system.running, system.message
                    );
                    return Err(Failure::failed(message).next(command!(
                        "machinectl logs machined-trial --boot=-1 -n {}",
                        session.said(target)
                    )));
                }
                _ => {}
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

fn conclude(
    session: &Session,
    done: fleet::OneByOne<Switched>,
    verb: &str,
    again: String,
    power: PowerArgs,
) -> Result<(), Failure> {
    let row = |outcome: &Outcome<Switched>| {
        let (result, detail) = match &outcome.result {
            Ok(Switched { version, took }) => (
                verb.to_owned(),
                format!("healthy on version {version} after {}", time::span(*took)),
            ),
            Err(failure) => (
                format!("not {verb}"),
                failure
                    .message
                    .lines()
                    .next()
                    .unwrap_or_default()
                    .to_owned(),
            ),
        };
        vec![outcome.target.label().to_owned(), result, detail]
    };
    let left = |target: &Target| vec![target.label().to_owned(), "not started".into(), String::new()];
    let rows = done
        .outcomes
        .iter()
        .map(row)
        .chain(done.left.iter().map(left));
    files::print(&table(&["NODE", "RESULT", "DETAIL"], rows))?;
    let nodes: Vec<_> = done
        .left
        .iter()
        .map(|target| session.said(target))
        .collect();
    let next = (!nodes.is_empty()).then(|| {
        let again = again + &command!(" -n {}", nodes.join(",")) + &power.drain.as_flags();
        format!("when you have found the cause, continue with: {again}")
    });
    done.conclude(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_of_role_etcd_go_first_and_workers_last() {
        let asked = |name: &str, role: Role| Outcome {
            target: name.parse().unwrap(),
            result: Ok(Asked {
                role: role.as_str().to_owned(),
                system: SystemVersions::default(),
                refused: Vec::new(),
            }),
        };
        let given = vec![
            asked("w1", Role::Worker),
            asked("cp2", Role::ControlPlane),
            asked("cp1", Role::ControlPlane),
            asked("e1", Role::Etcd),
        ];
        let order: Vec<_> = in_order(given)
            .iter()
            .map(|target| target.label().to_owned())
            .collect();
        assert_eq!(order, ["e1", "cp2", "cp1", "w1"]);
    }
}
