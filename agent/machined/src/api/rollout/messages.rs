//! Converts rollouts and their options to and from protobuf messages.

use std::fmt::Display;
use std::str::FromStr;

use anyhow::anyhow;
use machine_config::Architecture;
use machine_plan::rollout::{MachineUpgradeState, Rollout, RolloutSettings, TargetMinorVersions};
use machine_plan::upgrade::minor_versions::VersionedComponent;
use machined_proto::v1;

use crate::rollout::requests::RolloutStartOutcome;

/// Parses the options of a rollout request. Unset fields get their default values.
pub(in crate::api) fn parse_options(
    request: &v1::RolloutOptions,
) -> anyhow::Result<RolloutSettings> {
    fn parse_all<T: FromStr<Err: Display>>(
        field: &str,
        texts: &[String],
    ) -> anyhow::Result<Vec<T>> {
        texts
            .iter()
            .map(|text| text.parse().map_err(|why| anyhow!("{field}: {why}")))
            .collect()
    }
    let default = RolloutSettings::default();
    let or = |seconds, default| if seconds == 0 { default } else { seconds };
    Ok(RolloutSettings {
        max_unavailable: match request.max_unavailable.as_str() {
            "" => default.max_unavailable,
            text => text
                .parse()
                .map_err(|why| anyhow!("max_unavailable: {why}"))?,
        },
        canary_seconds: request.canary_seconds,
        pause_seconds: request.pause_seconds,
        drain_seconds: or(request.drain_seconds, default.drain_seconds),
        budget_seconds: or(request.budget_seconds, default.budget_seconds),
        max_grace_seconds: request.max_grace_seconds,
        timeout_seconds: or(request.machine_timeout_seconds, default.timeout_seconds),
        hours: parse_all("hours", &request.hours)?,
        gates: parse_all("wait_for", &request.wait_for)?,
        downgrade: request.downgrade,
    })
}

pub(super) fn parse_target_minors(
    kubernetes: &str,
    etcd: &str,
) -> anyhow::Result<TargetMinorVersions> {
    let minor = |field: &str, component: VersionedComponent, text: &str| {
        (!text.is_empty())
            .then(|| {
                component
                    .parse_minor(text)
                    .map_err(|why| anyhow!("{field}: {why}"))
            })
            .transpose()
    };
    Ok(TargetMinorVersions {
        kubernetes: minor("kubernetes", VersionedComponent::ApiServer, kubernetes)?,
        etcd: minor("etcd", VersionedComponent::Etcd, etcd)?,
        release: None,
    })
}

/// Converts a rollout to protobuf, without the per-machine details.
pub(in crate::api) fn rollout_summary_to_proto(rollout: &Rollout) -> v1::Rollout {
    let (options, count) = (&rollout.options, |count: usize| {
        u32::try_from(count).unwrap_or(u32::MAX)
    });
    let (steps, at) = rollout.describe_steps();
    v1::Rollout {
        step: count((at + 1).min(steps.len())),
        steps,
        rotates_keys: rollout.rotates_keys(),
        extensions: (rollout.extension_builds())
            .map(|(architecture, name, id)| match architecture {
                Architecture::X86_64 => (name.clone(), id.clone()),
                other => (format!("{other}/{name}"), id.clone()),
            })
            .collect(),
        version: rollout.version.to_string(),
        state: rollout.phase.as_str().to_owned(),
        message: rollout.message.clone(),
        next_step: rollout.operator_hint(),
        by: rollout.by.clone(),
        ordered_ms: rollout.ordered_ms,
        leader: rollout.leader.clone(),
        looked_ms: rollout.looked_ms,
        done: count(
            rollout
                .machines
                .iter()
                .filter(|one| one.state == MachineUpgradeState::Done)
                .count(),
        ),
        total: count(rollout.machines.len()),
        next: rollout
            .next_machine()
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

pub(super) fn rollout_with_machines_to_proto(rollout: &Rollout) -> v1::Rollout {
    let machines = rollout.machines.iter().map(|one| v1::RolloutMachine {
        name: one.name.clone(),
        role: one.role.to_string(),
        version: one
            .running
            .map(|version| version.to_string())
            .unwrap_or_default(),
        state: one.state.as_str().to_owned(),
        message: rollout.machine_note(one),
    });
    v1::Rollout {
        machines: machines.collect(),
        others: rollout.others.clone(),
        ..rollout_summary_to_proto(rollout)
    }
}

pub(in crate::api) fn start_response(started: RolloutStartOutcome) -> v1::StartRolloutResponse {
    let was_open = matches!(started, RolloutStartOutcome::AlreadyOpen(_));
    match started {
        RolloutStartOutcome::Refused(refused) => v1::StartRolloutResponse {
            refused,
            ..Default::default()
        },
        RolloutStartOutcome::New(one) | RolloutStartOutcome::AlreadyOpen(one) => {
            v1::StartRolloutResponse {
                rollout: Some(rollout_with_machines_to_proto(&one)),
                was_open,
                ..Default::default()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_rollout_options_get_defaults_and_set_options_round_trip() {
        assert_eq!(
            parse_options(&v1::RolloutOptions::default()).unwrap(),
            RolloutSettings::default()
        );
        let record = Rollout::from_json(include_str!(
            "../../../../plan/src/rollout/tests/format-1.json"
        ))
        .unwrap();
        let shown = rollout_summary_to_proto(&record);
        assert_eq!((shown.done, shown.total, shown.next.as_str()), (1, 7, ""));
        assert_eq!(
            parse_options(&shown.options.unwrap()).unwrap(),
            record.options
        );
        let wrong = v1::RolloutOptions {
            hours: vec!["nights".to_owned()],
            ..Default::default()
        };
        assert!(
            parse_options(&wrong)
                .unwrap_err()
                .to_string()
                .starts_with("hours: ")
        );
    }
}
