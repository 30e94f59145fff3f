//! How a rollout is to go.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{Gate, Hours};

use crate::drain::DrainLimits;
use crate::machine_order::is_zero;
use std::time::Duration;

const DAY: u32 = 86_400;

/// Of gates, and of windows.
const MOST: usize = 16;

/// What its order says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Options {
    /// Of workers. Other machines go one at a time.
    pub max_unavailable: Bound,
    /// The first machine of each role goes alone, and has to be well for so long. Zero: there is no such first one.
    pub canary_seconds: u32,
    /// How long each machine has to be well before another takes its place.
    pub pause_seconds: u32,
    /// How long pods have to leave.
    pub drain_seconds: u32,
    /// How much longer disruption budgets may hold one.
    pub budget_seconds: u32,
    /// The longest grace period that a drain honours. Zero: the default.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_grace_seconds: u32,
    /// How long a machine may be silent or not well.
    pub timeout_seconds: u32,
    /// When machines may begin. None: always.
    pub hours: Vec<Hours>,
    /// What has to hold before one begins.
    pub gates: Vec<Gate>,
    /// Whether machines with a later version go over, too.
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
    /// The longest that one machine's drain can take with these options.
    pub fn longest_drain(&self) -> Duration {
        DrainLimits::from_seconds(
            self.drain_seconds,
            self.budget_seconds,
            self.max_grace_seconds,
        )
        .longest()
    }

    /// What is out of range.
    pub fn problems(&self) -> Vec<String> {
        let times = [
            ("--canary", self.canary_seconds, 0..=7 * DAY, "7d at most"),
            ("--pause", self.pause_seconds, 0..=DAY, "1d at most"),
            ("--drain-timeout", self.drain_seconds, 1..=3600, "1s to 1h"),
            ("--budget-timeout", self.budget_seconds, 1..=DAY, "1s to 1d"),
            (
                "--max-grace-period",
                self.max_grace_seconds,
                0..=DAY,
                "1s to 1d",
            ),
            (
                "--machine-timeout",
                self.timeout_seconds,
                60..=DAY,
                "1m to 1d",
            ),
        ];
        let times = times
            .into_iter()
            .filter(|(_, is, may, _)| !may.contains(is));
        let times = times.map(|(name, is, _, may)| format!("{name} is {is}s, and takes {may}"));
        let lists = [
            ("--hours", self.hours.len()),
            ("--wait-for", self.gates.len()),
        ];
        let lists = lists.into_iter().filter(|(_, count)| *count > MOST);
        let lists = lists.map(|(name, count)| {
            format!("{name} is given {count} times, and takes {MOST} at most")
        });
        times.chain(lists).collect()
    }
}

/// How many workers may be away at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Bound {
    /// So many.
    Count(u8),
    /// Of all, rounded down as Kubernetes does.
    Percent(u8),
}

impl Bound {
    /// Of so many; one at least, and 100 at most.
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
            _ => Err("it takes 1 to 100 workers, or a share of them such as 10%".to_owned()),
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

/// The record has these as people write them.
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
            ["--budget-timeout is 0s, and takes 1s to 1d"]
        );
    }
}
