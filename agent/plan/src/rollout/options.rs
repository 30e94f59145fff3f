//! The settings of a rollout, with their defaults and limits.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{Gate, Hours};

use crate::drain::DrainLimits;
use crate::machine_order::is_zero;
use std::time::Duration;

const DAY: u32 = 86_400;

/// The maximum number of gates, and of maintenance windows, in one rollout.
const MOST: usize = 16;

/// The settings that the operator chose for a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Options {
    /// How many workers may upgrade at once. Machines with other roles upgrade one at a time.
    pub max_unavailable: Bound,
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
    pub hours: Vec<Hours>,
    /// The conditions on Kubernetes objects that must hold before each machine starts upgrading.
    pub gates: Vec<Gate>,
    /// Whether to downgrade machines that run a newer version, instead of skipping them.
    pub downgrade: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_unavailable: Bound::Count(1),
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

impl Options {
    /// Returns the longest time that one machine's drain can take with these settings.
    pub fn longest_drain(&self) -> Duration {
        DrainLimits::from_seconds(
            self.drain_seconds,
            self.budget_seconds,
            self.max_grace_seconds,
        )
        .longest()
    }

    /// Returns an error message for each setting that is out of range.
    pub fn problems(&self) -> Vec<String> {
        let times = [
            ("--canary", self.canary_seconds, 0..=7 * DAY, "at most 7d"),
            ("--pause", self.pause_seconds, 0..=DAY, "at most 1d"),
            ("--drain-timeout", self.drain_seconds, 1..=3600, "between 1s and 1h"),
            ("--budget-timeout", self.budget_seconds, 1..=DAY, "between 1s and 1d"),
            (
                "--max-grace-period",
                self.max_grace_seconds,
                0..=DAY,
                "between 1s and 1d",
            ),
            (
                "--machine-timeout",
                self.timeout_seconds,
                60..=DAY,
                "between 1m and 1d",
            ),
        ];
        let times = times
            .into_iter()
            .filter(|(_, is, may, _)| !may.contains(is));
        let times = times.map(|(name, is, _, may)| format!("{name} is {is}s, but must be {may}"));
        let lists = [
            ("--hours", self.hours.len()),
            ("--wait-for", self.gates.len()),
        ];
        let lists = lists.into_iter().filter(|(_, count)| *count > MOST);
        let lists = lists.map(|(name, count)| {
            format!("{name} is given {count} times, but the limit is {MOST}")
        });
        times.chain(lists).collect()
    }
}

/// How many workers a rollout may upgrade at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Bound {
    /// A fixed number of workers.
    Count(u8),
    /// A percentage of all workers, rounded down as in Kubernetes.
    Percent(u8),
}

impl Bound {
    /// Returns the limit as a number for a cluster with `workers` workers. The result is between 1
    /// and 100.
    pub fn of(self, workers: usize) -> usize {
        match self {
            Self::Count(count) => count.into(),
            Self::Percent(percent) => (workers * usize::from(percent) / 100).clamp(1, 100),
        }
    }
}

impl FromStr for Bound {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let percent = text.strip_suffix('%');
        match percent.unwrap_or(text).parse() {
            Ok(number @ 1..=100) if percent.is_some() => Ok(Self::Percent(number)),
            Ok(number @ 1..=100) => Ok(Self::Count(number)),
            _ => Err("expected a number of workers from 1 to 100, or a percentage such as 10%".to_owned()),
        }
    }
}

impl fmt::Display for Bound {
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
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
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

as_text!(Bound, Gate, Hours);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_of_the_workers_is_one_at_least() {
        let of = |text: &str, workers| text.parse::<Bound>().unwrap().of(workers);
        assert_eq!(
            [of("3", 200), of("10%", 199), of("10%", 3), of("100%", 900)],
            [3, 19, 1, 100]
        );
        for wrong in ["", "0", "0%", "101", "-1", "1.5", "%", "all"] {
            assert!(wrong.parse::<Bound>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn budgets_cannot_be_turned_off() {
        assert_eq!(Options::default().problems(), Vec::<String>::new());
        let none = Options {
            budget_seconds: 0,
            ..Options::default()
        };
        assert_eq!(
            none.problems(),
            ["--budget-timeout is 0s, but must be between 1s and 1d"]
        );
    }
}
