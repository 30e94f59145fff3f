//! Converts rollouts and their options to and from protobuf messages.

use std::str::FromStr;

use machine_plan::minors::Part;
use machine_plan::rollout::{Goal, Options, Rollout, State};
use machined_proto::v1;

use crate::rollout::orders::Started;

/// Parses the options of a rollout request. Unset fields get their default values.
pub(super) fn options(given: &v1::RolloutOptions) -> Result<Options, String> {
    fn all<T: FromStr<Err = String>>(field: &str, texts: &[String]) -> Result<Vec<T>, String> {
        texts
            .iter()
            .map(|text| text.parse().map_err(|why| format!("{field}: {why}")))
            .collect()
    }
    let default = Options::default();
    let or = |seconds, default| if seconds == 0 { default } else { seconds };
    Ok(Options {
        max_unavailable: match given.max_unavailable.as_str() {
            "" => default.max_unavailable,
            text => text
                .parse()
                .map_err(|why| format!("max_unavailable: {why}"))?,
        },
        canary_seconds: given.canary_seconds,
        pause_seconds: given.pause_seconds,
        drain_seconds: or(given.drain_seconds, default.drain_seconds),
        budget_seconds: or(given.budget_seconds, default.budget_seconds),
        max_grace_seconds: given.max_grace_seconds,
        timeout_seconds: or(given.machine_timeout_seconds, default.timeout_seconds),
        hours: all("hours", &given.hours)?,
        gates: all("wait_for", &given.wait_for)?,
        downgrade: given.downgrade,
    })
}

pub(super) fn goal(kubernetes: &str, etcd: &str) -> Result<Goal, String> {
    let minor = |field: &str, part: Part, text: &str| {
        (!text.is_empty())
            .then(|| part.minor(text).map_err(|why| format!("{field}: {why}")))
            .transpose()
    };
    Ok(Goal {
        kubernetes: minor("kubernetes", Part::ApiServer, kubernetes)?,
        etcd: minor("etcd", Part::Etcd, etcd)?,
        release: None,
    })
}

/// Converts a rollout to protobuf, without the per-machine details.
pub(in crate::api) fn summary(rollout: &Rollout) -> v1::Rollout {
    let (options, count) = (&rollout.options, |count: usize| {
        u32::try_from(count).unwrap_or(u32::MAX)
    });
    let (steps, at) = rollout.route();
    v1::Rollout {
        step: count((at + 1).min(steps.len())),
        steps,
        version: rollout.version.to_string(),
        state: rollout.phase.as_str().to_owned(),
        message: rollout.message.clone(),
        next_step: rollout.next_step(),
        by: rollout.by.clone(),
        ordered_ms: rollout.ordered_ms,
        leader: rollout.leader.clone(),
        looked_ms: rollout.looked_ms,
        done: count(
            rollout
                .machines
                .iter()
                .filter(|one| one.state == State::Done)
                .count(),
        ),
        total: count(rollout.machines.len()),
        next: rollout
            .next()
            .map(|one| one.name.clone())
            .unwrap_or_default(),
        options: Some(v1::RolloutOptions {
            max_unavailable: options.max_unavailable.to_string(),
            canary_seconds: options.canary_seconds,
            pause_seconds: options.pause_seconds,
            drain_seconds: options.drain_seconds,
            budget_seconds: options.budget_seconds,
            max_grace_seconds: options.max_grace_seconds,
            machine_timeout_seconds: options.timeout_seconds,
            hours: options.hours.iter().map(ToString::to_string).collect(),
            wait_for: options.gates.iter().map(ToString::to_string).collect(),
            downgrade: options.downgrade,
        }),
        machines: Vec::new(),
        others: Vec::new(),
    }
}

pub(super) fn rollout(rollout: &Rollout) -> v1::Rollout {
    let machines = rollout.machines.iter().map(|one| v1::RolloutMachine {
        name: one.name.clone(),
        role: one.role.to_string(),
        version: one
            .running
            .map(|version| version.to_string())
            .unwrap_or_default(),
        state: one.state.word().to_owned(),
        message: one.note.clone(),
    });
    v1::Rollout {
        machines: machines.collect(),
        others: rollout.others.clone(),
        ..summary(rollout)
    }
}

pub(super) fn started(started: Started) -> v1::StartRolloutResponse {
    let was_open = matches!(started, Started::Open(_));
    match started {
        Started::Refused(refused) => v1::StartRolloutResponse {
            refused,
            ..Default::default()
        },
        Started::New(one) | Started::Open(one) => v1::StartRolloutResponse {
            rollout: Some(rollout(&one)),
            was_open,
            ..Default::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_are_left_out_have_their_defaults_and_the_others_come_back() {
        assert_eq!(
            options(&v1::RolloutOptions::default()),
            Ok(Options::default())
        );
        let record = Rollout::read(include_str!(
            "../../../../plan/src/rollout/tests/format-1.json"
        ))
        .unwrap();
        let shown = summary(&record);
        assert_eq!((shown.done, shown.total, shown.next.as_str()), (1, 7, ""));
        assert_eq!(options(&shown.options.unwrap()), Ok(record.options));
        let wrong = v1::RolloutOptions {
            hours: vec!["nights".to_owned()],
            ..Default::default()
        };
        assert!(options(&wrong).unwrap_err().starts_with("hours: "));
    }
}
