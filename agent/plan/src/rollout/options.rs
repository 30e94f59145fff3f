//! The settings of a rollout, with their defaults and limits.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{MaintenanceWindow, RolloutGate};

use crate::kube::drain::DrainLimits;
use crate::operation::is_zero;
use std::time::Duration;

const SECONDS_PER_DAY: u32 = 86_400;

/// The maximum number of gates, and of maintenance windows, in one rollout.
const MAX_LIST_LEN: usize = 16;

/// The settings that the operator chose for a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutSettings {
    /// How many workers may upgrade at once. Machines with other roles upgrade one at a time.
    pub max_unavailable: MaxUnavailable,
    /// How long the canary must stay healthy. The canary is the first machine of each role, and
    /// upgrades alone. Zero disables the canary.
    pub canary_seconds: u32,
    /// How long each upgraded machine must stay healthy before the next machine starts.
    pub pause_seconds: u32,
    /// How long a drain waits for pods to leave the node.
    pub drain_seconds: u32,
    /// How much longer a drain waits for a pod that a PodDisruptionBudget protects.
    pub budget_seconds: u32,
    /// The longest pod termination grace period that a drain honours. Zero selects the default.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_grace_seconds: u32,
    /// How long an upgrading machine may be unreachable or unhealthy before it counts as failed.
    pub timeout_seconds: u32,
    /// The maintenance windows in which a machine may start upgrading. Empty means at any time.
    pub hours: Vec<MaintenanceWindow>,
    /// The conditions on Kubernetes objects that must hold before each machine starts upgrading.
    pub gates: Vec<RolloutGate>,
    /// Whether to downgrade machines that run a newer version, instead of skipping them.
    pub downgrade: bool,
}

impl Default for RolloutSettings {
    fn default() -> Self {
        Self {
            max_unavailable: MaxUnavailable::Count(1),
            canary_seconds: 0,
            pause_seconds: 0,
            drain_seconds: 60,
            budget_seconds: 600,
            max_grace_seconds: 0,
            timeout_seconds: 1800,
            hours: Vec::new(),
            gates: Vec::new(),
            downgrade: false,
        }
    }
}

impl RolloutSettings {
    /// Returns the longest time that one machine's drain can take without progress.
    pub fn max_drain_duration(&self) -> Duration {
        DrainLimits::from_seconds(
            self.drain_seconds,
            self.budget_seconds,
            self.max_grace_seconds,
        )
        .max_duration()
    }

    /// Returns an error message for each setting that is out of range.
    pub fn out_of_range_errors(&self) -> Vec<String> {
        let times = [
            (
                "--canary",
                self.canary_seconds,
                0..=7 * SECONDS_PER_DAY,
                "at most 7d",
            ),
            (
                "--pause",
                self.pause_seconds,
                0..=SECONDS_PER_DAY,
                "at most 1d",
            ),
            (
                "--drain-timeout",
                self.drain_seconds,
                1..=3600,
                "between 1s and 1h",
            ),
            (
                "--budget-timeout",
                self.budget_seconds,
                1..=SECONDS_PER_DAY,
                "between 1s and 1d",
            ),
            (
                "--max-grace-period",
                self.max_grace_seconds,
                0..=SECONDS_PER_DAY,
                "between 1s and 1d",
            ),
            (
                "--machine-timeout",
                self.timeout_seconds,
                60..=SECONDS_PER_DAY,
                "between 1m and 1d",
            ),
        ];
        let times = times
            .into_iter()
            .filter(|(_, seconds, allowed, _)| !allowed.contains(seconds));
        let times = times.map(|(name, seconds, _, allowed)| {
            format!("{name} is {seconds}s, but must be {allowed}")
        });
        let lists = [
            ("--maintenance-window", self.hours.len()),
            ("--wait-for", self.gates.len()),
        ];
        let lists = lists.into_iter().filter(|(_, count)| *count > MAX_LIST_LEN);
        let lists = lists.map(|(name, count)| {
            format!(
                "the rollout option {name} is given {count} times, but the limit is {MAX_LIST_LEN}"
            )
        });
        times.chain(lists).collect()
    }
}

/// How many workers a rollout may upgrade at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum MaxUnavailable {
    /// A fixed number of workers.
    Count(u8),
    /// A percentage of all workers, rounded down as in Kubernetes.
    Percent(u8),
}

impl MaxUnavailable {
    /// Returns the limit as a number for a cluster with `workers` workers. The result is between 1
    /// and 100.
    pub fn for_worker_count(self, workers: usize) -> usize {
        match self {
            Self::Count(count) => count.into(),
            Self::Percent(percent) => (workers * usize::from(percent) / 100).clamp(1, 100),
        }
    }
}

impl FromStr for MaxUnavailable {
    type Err = ParseMaxUnavailableError;

    fn from_str(text: &str) -> Result<Self, ParseMaxUnavailableError> {
        let percent = text.strip_suffix('%');
        match percent.unwrap_or(text).parse() {
            Ok(number @ 1..=100) if percent.is_some() => Ok(Self::Percent(number)),
            Ok(number @ 1..=100) => Ok(Self::Count(number)),
            _ => Err(ParseMaxUnavailableError),
        }
    }
}

impl fmt::Display for MaxUnavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

/// Implements the string conversions with which the rollout record stores these types in their
/// command-line syntax.
macro_rules! as_text {
    ($($kind:ty),+) => {$(
        impl TryFrom<String> for $kind {
            type Error = <Self as FromStr>::Err;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$kind> for String {
            fn from(value: $kind) -> Self {
                value.to_string()
            }
        }
    )+};
}

as_text!(MaxUnavailable, RolloutGate, MaintenanceWindow);

/// The text is not a [`MaxUnavailable`] limit.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a number of workers from 1 to 100, or a percentage such as 10%")]
pub struct ParseMaxUnavailableError;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn max_unavailable_resolves_to_between_1_and_100_workers() {
        let resolve = |text: &str, workers| {
            text.parse::<MaxUnavailable>()
                .unwrap()
                .for_worker_count(workers)
        };
        assert_eq!(
            [
                resolve("3", 200),
                resolve("10%", 199),
                resolve("10%", 3),
                resolve("100%", 900)
            ],
            [3, 19, 1, 100]
        );
        for invalid in ["", "0", "0%", "101", "-1", "1.5", "%", "all"] {
            assert!(invalid.parse::<MaxUnavailable>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn pod_disruption_budget_timeout_cannot_be_zero() {
        assert_eq!(
            RolloutSettings::default().out_of_range_errors(),
            Vec::<String>::new()
        );
        let zero_timeout = RolloutSettings {
            budget_seconds: 0,
            ..RolloutSettings::default()
        };
        assert_eq!(
            zero_timeout.out_of_range_errors(),
            ["--budget-timeout is 0s, but must be between 1s and 1d"]
        );
    }
}
