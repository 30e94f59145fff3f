//! Waits for a machine to apply a config or become ready, and prints each state change to standard
//! error.

mod boots;
mod progress;

use std::time::Duration;

use machine_config::Role;
use machine_plan::api_states::StageVerdict;
use machine_plan::stable_text::WAITING_FOR_BOOTSTRAP;
use machined_proto::v1::{Condition, Stage, StatusRequest, StatusResponse, VersionRequest};

pub use boots::{gone, rebooted, restarted};
pub use progress::Progress;

use crate::client::Link;
use crate::failure::{Failure, Kind};
use crate::session::Session;
use crate::target::Target;
use crate::time;

/// How often a machine's status is polled. The call is cheap and triggers no work on the machine.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The machine state to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// This config generation or a later one is active and applied, as far as that is possible
    /// before the cluster is bootstrapped.
    Applied(u64),
    /// The config is fully applied and, if the machine is a Kubernetes node, the node is Ready.
    Ready,
}

/// How a successful wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reached {
    /// The goal was reached completely.
    Goal,
    /// The goal was reached, except for changes that take effect on the next boot.
    NextBoot,
    /// The machine cannot progress further until the user bootstraps the cluster.
    NeedsBootstrap,
}

/// Waits until the machine reaches the goal or the timeout expires, printing its progress.
pub async fn until(
    session: &Session,
    target: &Target,
    goal: Goal,
    timeout: Duration,
) -> Result<Reached, Failure> {
    follow(
        session,
        target,
        goal,
        timeout,
        &mut Progress::new(target.label()),
    )
    .await
}

/// Waits like [`until`], but prints progress through the caller's [`Progress`].
pub async fn follow(
    session: &Session,
    target: &Target,
    goal: Goal,
    timeout: Duration,
    progress: &mut Progress,
) -> Result<Reached, Failure> {
    let mut last = None;
    let watching = watch(session, target, goal, progress, &mut last);
    match tokio::time::timeout(timeout, watching).await {
        Ok(ended) => ended,
        Err(_) => Err(too_long(target, timeout, last)),
    }
}

/// Returns the ID of the machine's current boot.
pub async fn boot(link: &Link) -> Result<String, Failure> {
    let version = link
        .call("version", link.machine().version(VersionRequest {}))
        .await?;
    Ok(version.boot_id)
}

async fn watch(
    session: &Session,
    target: &Target,
    goal: Goal,
    progress: &mut Progress,
    last: &mut Option<StatusResponse>,
) -> Result<Reached, Failure> {
    let mut link = None;
    loop {
        let subject = waiting_for(last.as_ref().filter(|_| link.is_some()));
        let answer = progress.during(&subject, Box::pin(ask(session, target, &mut link)));
        match answer.await {
            Ok(status) => {
                progress.tell("connection", "up");
                progress.status(&status);
                refused(target, goal, &status)?;
                if let Some(reached) = reached(goal, &status) {
                    return Ok(reached);
                }
                taken_back(target, goal, last.as_ref(), &status)?;
                *last = Some(status);
            }
            // Keep waiting while the machine's API is restarting or not up yet. Certificate errors
            // may be temporary too, because the machine replaces its certificate after enrollment.
            Err(failure) => {
                if failure.kind == Kind::Usage {
                    return Err(failure);
                }
                link = None;
                progress.tell("connection", &failure.message);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Names the stages that are not done yet, according to the machine's latest status.
fn waiting_for(status: Option<&StatusResponse>) -> String {
    let Some(status) = status else {
        return "the machine API".to_owned();
    };
    let pending = |stage: &&Stage| {
        !matches!(
            StageVerdict::parse(&stage.verdict),
            Some(StageVerdict::Settled | StageVerdict::Held)
        )
    };
    let describe = |stage: &Stage| match stage.message.as_str() {
        "" => format!("stage {}", stage.name),
        message => format!("stage {} ({message})", stage.name),
    };
    let stages: Vec<_> = status.stages.iter().filter(pending).map(describe).collect();
    if !stages.is_empty() {
        stages.join(", ")
    } else if is_node(status) && !status.node_ready {
        "the node to be Ready".to_owned()
    } else {
        "the config to take effect".to_owned()
    }
}

async fn ask(
    session: &Session,
    target: &Target,
    link: &mut Option<Link>,
) -> Result<StatusResponse, Failure> {
    let open = match link {
        Some(open) => open,
        None => link.insert(session.connect(target).await?),
    };
    open.call("status", open.machine().status(StatusRequest {}))
        .await
}

/// Fails if the machine reverted the awaited config, because a config in `try` mode was not
/// confirmed in time.
fn taken_back(
    target: &Target,
    goal: Goal,
    last: Option<&StatusResponse>,
    now: &StatusResponse,
) -> Result<(), Failure> {
    let there = |status: &StatusResponse| matches!(goal, Goal::Applied(wanted) if status.generation >= wanted);
    if last.is_some_and(there) && !there(now) {
        let message = format!(
            "{target}: rolled back to config generation {}: the new config was not confirmed in time",
            now.generation
        );
        return Err(Failure::refused(message).next("see what the machine was waiting for with: machinectl events"));
    }
    Ok(())
}

/// The conditions that mean that part of a config could not be applied.
const REFUSED: [&str; 3] = ["kernel-refused", "settings-refused", "volume-missing"];

/// Fails if a component rejected part of the awaited config. This is checked only after the machine
/// has settled, when every component has tried the config.
fn refused(target: &Target, goal: Goal, status: &StatusResponse) -> Result<(), Failure> {
    let Goal::Applied(generation) = goal else {
        return Ok(());
    };
    let asked = status.settled || needs_bootstrap(status);
    let counts = |found: &&Condition| asked && REFUSED.contains(&found.name.as_str());
    let found: Vec<_> = status.conditions.iter().filter(counts).collect();
    let (false, Some(first)) = (status.generation < generation, found.first()) else {
        return Ok(());
    };
    let mut message =
        format!("{target}: config generation {generation} is active, but parts of it could not be applied:");
    for Condition {
        name,
        object,
        message: why,
        ..
    } in &found
    {
        message.push_str(&format!("\n  {name} {object}: {why}"));
    }
    Err(Failure::failed(message).next(first.next_step.clone()))
}

fn reached(goal: Goal, status: &StatusResponse) -> Option<Reached> {
    match goal {
        Goal::Ready => {
            let ready = status.node_ready || !is_node(status);
            (status.settled && ready).then_some(Reached::Goal)
        }
        Goal::Applied(generation) if status.generation < generation => None,
        // A config does not count as applied while a component is in a crash loop.
        Goal::Applied(_) if status.settled => {
            let loops = status
                .conditions
                .iter()
                .any(|found| found.name.ends_with("-crash-loop"));
            let reached = if status.next_boot.is_empty() {
                Reached::Goal
            } else {
                Reached::NextBoot
            };
            (!loops).then_some(reached)
        }
        Goal::Applied(_) => needs_bootstrap(status).then_some(Reached::NeedsBootstrap),
    }
}

/// Whether the machine's role makes it a Kubernetes node, which is true for every role except
/// `etcd`.
pub fn is_node(status: &StatusResponse) -> bool {
    status.role != Role::Etcd.as_str()
}

/// Whether the only unsettled stages are those that wait for `bootstrap` and the stages held behind
/// them. A status that was computed for an earlier config does not count.
fn needs_bootstrap(status: &StatusResponse) -> bool {
    if ![0, status.generation].contains(&status.looked_at) {
        return false;
    }
    let waits = |stage: &Stage| match stage.cause.as_str() {
        // Older agents report no cause.
        "" => {
            stage.verdict == StageVerdict::Blocked && stage.message.contains(WAITING_FOR_BOOTSTRAP)
        }
        cause => cause == "needs-bootstrap",
    };
    let behind = |stage: &Stage| {
        matches!(
            StageVerdict::parse(&stage.verdict),
            Some(StageVerdict::Settled | StageVerdict::Held)
        )
    };
    let stages = &status.stages;
    stages.iter().any(waits) && stages.iter().all(|stage| behind(stage) || waits(stage))
}

fn too_long(target: &Target, timeout: Duration, last: Option<StatusResponse>) -> Failure {
    let mut message = format!("{target}: timed out after {} waiting for the machine", time::span(timeout));
    match last {
        None => message.push_str("; the machine never responded"),
        Some(status) => {
            for stage in status
                .stages
                .iter()
                .filter(|stage| stage.verdict != StageVerdict::Settled)
            {
                message.push_str(&format!(
                    "\n  {}: {} {}",
                    stage.name, stage.verdict, stage.message
                ));
            }
            if status.settled && is_node(&status) && !status.node_ready {
                message.push_str("\n  the node is not Ready");
            }
            for found in &status.conditions {
                message.push_str(&format!(
                    "\n  {} {}: {}",
                    found.name, found.object, found.message
                ));
            }
        }
    }
    Failure::unreachable(message).next("the machine keeps trying; find the cause with: machinectl health")
}

#[cfg(test)]
mod tests {
    use super::*;
    fn status(stages: &[(&str, &str)]) -> StatusResponse {
        let stages = stages.iter().map(|(verdict, message)| Stage {
            name: "s".into(),
            verdict: (*verdict).into(),
            message: (*message).into(),
            ..Default::default()
        });
        StatusResponse {
            generation: 2,
            stages: stages.collect(),
            ..Default::default()
        }
    }

    #[test]
    fn reminders_name_only_the_stages_that_are_in_progress() {
        assert_eq!(waiting_for(None), "the machine API");
        let dns = status(&[("settled", ""), ("blocked", "CoreDNS"), ("held", "by s")]);
        assert_eq!(waiting_for(Some(&dns)), "stage s (CoreDNS)");
        let settled = status(&[("settled", "")]);
        assert_eq!(waiting_for(Some(&settled)), "the node to be Ready");
    }

    #[test]
    fn a_try_that_has_gone_back_is_not_waited_for() {
        let target: Target = "cp1=192.0.2.11".parse().unwrap();
        let at = |generation| StatusResponse {
            generation,
            ..Default::default()
        };
        let ends = |last: Option<u64>, now| {
            let last = last.map(at);
            taken_back(&target, Goal::Applied(2), last.as_ref(), &at(now)).is_err()
        };
        assert!(ends(Some(2), 1));
        // The generation is not active yet, or a newer generation has replaced it.
        assert!(!ends(None, 1) && !ends(Some(1), 1) && !ends(Some(2), 3));
    }

    #[test]
    fn what_a_program_refuses_is_not_in_effect() {
        let target: Target = "cp1=192.0.2.11".parse().unwrap();
        let with = |name: &str, settled| StatusResponse {
            generation: 2,
            settled,
            conditions: vec![Condition {
                name: name.into(),
                object: "vm.x".into(),
                message: "`9` is refused".into(),
                next_step: "change it".into(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let ends = |goal, status: &StatusResponse| refused(&target, goal, status).err();
        for name in REFUSED {
            let why = ends(Goal::Applied(2), &with(name, true)).unwrap();
            assert_eq!(why.kind, Kind::Failed);
            assert!(
                why.message
                    .contains(&format!("{name} vm.x: `9` is refused")),
                "{why}"
            );
            assert_eq!(why.next.as_deref(), Some("change it"));
            assert_eq!(
                ends(Goal::Applied(3), &with(name, true)),
                None,
                "the condition belongs to an earlier generation"
            );
            assert_eq!(ends(Goal::Ready, &with(name, true)), None);
            // Until the machine has settled, the condition may stem from a setting that has just
            // been corrected.
            assert_eq!(ends(Goal::Applied(2), &with(name, false)), None);
        }
        assert_eq!(ends(Goal::Applied(2), &with("backup-failed", true)), None);
    }

    #[test]
    fn waiting_for_an_applied_config_ends_where_only_bootstrap_is_missing() {
        let waiting = status(&[
            ("settled", ""),
            ("blocked", "waiting for the bootstrap order"),
            ("held", ""),
        ]);
        assert_eq!(
            reached(Goal::Applied(2), &waiting),
            Some(Reached::NeedsBootstrap)
        );
        // If the agent reports a cause, the message text is ignored.
        let mut told = waiting.clone();
        told.stages[1].cause = "needs-bootstrap".into();
        told.stages[1].message = "in other words".into();
        assert_eq!(
            reached(Goal::Applied(2), &told),
            Some(Reached::NeedsBootstrap)
        );
        let before = StatusResponse {
            looked_at: 1,
            ..told.clone()
        };
        assert_eq!(reached(Goal::Applied(2), &before), None, "the stages describe generation 1");
        told.stages[1].cause = "needs-help".into();
        assert_eq!(reached(Goal::Applied(2), &told), None);
        assert_eq!(reached(Goal::Applied(3), &waiting), None);
        assert_eq!(reached(Goal::Ready, &waiting), None);
        let busy = status(&[
            ("acting", ""),
            ("blocked", "waiting for the bootstrap order"),
        ]);
        assert_eq!(reached(Goal::Applied(2), &busy), None);
        let settled = StatusResponse {
            settled: true,
            ..status(&[("settled", "")])
        };
        assert_eq!(reached(Goal::Applied(2), &settled), Some(Reached::Goal));
        let later = StatusResponse {
            next_boot: vec!["machine.sysctls: vm.x keeps its value".into()],
            ..settled.clone()
        };
        assert_eq!(reached(Goal::Applied(2), &later), Some(Reached::NextBoot));
        let mut looping = settled.clone();
        looping.conditions.push(machined_proto::v1::Condition {
            name: "pod-crash-loop".into(),
            ..Default::default()
        });
        assert_eq!(reached(Goal::Applied(2), &looping), None);
        assert_eq!(reached(Goal::Ready, &settled), None);
        let of_etcd = StatusResponse {
            role: "etcd".into(),
            ..settled.clone()
        };
        assert_eq!(reached(Goal::Ready, &of_etcd), Some(Reached::Goal));
        let ready = StatusResponse {
            node_ready: true,
            ..settled
        };
        assert_eq!(reached(Goal::Ready, &ready), Some(Reached::Goal));
    }
}
