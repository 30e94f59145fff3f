//! `upgrade` and `rollback`: all questions first, then one machine after the other, each on the new version and well before the next.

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

/// A machine that is asked about.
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

/// A machine that runs another version now and is healthy.
struct Switched {
    version: String,
    took: Duration,
}

/// Brings machines to a release.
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
            "nothing was done, for version {version} cannot go everywhere:\n  {}",
            speaks_against.join("\n  ")
        );
        return Err(Failure::refused(message)
            .next("leave those machines out of -n, or do what is said there first"));
    }
    for (name, asked) in fleet::good(&rest).filter(|_| !args.downgrade) {
        let running = &asked.system.running;
        if is_older(version, running) {
            crate::tell!(
                "{name}: warning: this downgrades from {running} to {version}; --downgrade confirms that"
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
            .map(|one| (one, "runs it already"))
            .chain(rest.iter().map(|one| (one, "takes it")));
        let rows = rows.map(|(one, what)| vec![one.target.label().to_owned(), what.to_owned()]);
        return files::print(&table(&["NODE", "RESULT"], rows));
    }
    let targets = in_order(rest);
    if targets.is_empty() {
        return files::print(&format!("version {version} runs there already\n"));
    }
    // On all of them at once, while they do their work: nothing restarts before it is there everywhere.
    let prepared = fleet::ask(targets, |target| async move {
        prepare(session, &target, release).await
    })
    .await;
    if prepared.iter().any(|outcome| outcome.result.is_err()) {
        crate::tell!("no machine was restarted: version {version} is not ready on all of them");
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
            "{}: its system cannot be upgraded in place",
            link.target()
        ))
        .next("put it on the new version with a medium: docs/operations/upgrade.md")
    })?;
    Ok(Asked {
        role,
        system,
        refused: Vec::new(),
    })
}

/// What speaks against a release on a machine.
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

/// Whose absence the others feel most comes first, while all of them are there.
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

/// Puts the release beside the system that runs there.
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
        // A line for each step, and one for each tenth of it.
        if answer.step != last.step || answer.percent / 10 != last.percent / 10 {
            progress.tell("upgrade", &format!("{} %, {}", answer.percent, answer.step));
        }
        last = answer;
    }
    if last.percent >= 100 {
        Ok(())
    } else {
        Err(Failure::failed(format!(
            "{target}: the release was not prepared: the machine said no more"
        ))
        .next("the same command again"))
    }
}

/// Restarts a machine with another version, and waits until that has proved itself.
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
    progress.tell("upgrade", &format!("restarting with version {version}"));
    wait::restarted(session, target, (&before, &down), timeout, progress).await?;
    match tokio::time::timeout(left(), proven(session, target, version, progress)).await {
        Ok(outcome) => outcome?,
        Err(_) => {
            let message = format!(
                "{target}: version {version} has not proved itself within {}",
                time::span(timeout)
            );
            return Err(Failure::unreachable(message)
                .next("machinectl status says what it lacks; it goes back by itself"));
        }
    }
    // One that was no part of a cluster yet, or ill, is none of this order's.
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
                        "{target}: went back to version {}: {}",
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
                format!("on {version} and well after {}", time::span(*took)),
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
    let left = |target: &Target| vec![target.label().to_owned(), "not begun".into(), String::new()];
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
        format!("when you know why, go on: {again}")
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
