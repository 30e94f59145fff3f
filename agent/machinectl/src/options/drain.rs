//! The timeouts of a drain, from the command line or from a cluster file.

use std::time::Duration;

use clap::Args;
use machine_plan::kube::drain::DrainLimits;

use crate::time::{parse_duration, parse_timeout};
use crate::wait::OperationTimeout;

const DEFAULT_DRAIN_SECONDS: u32 = 60;

const DEFAULT_BUDGET_SECONDS: u32 = 600;

/// The timeouts for draining a node.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct DrainArgs {
    /// Minimum time that each pod gets to stop. Without --budget-timeout or --max-grace-period this is a hard limit: the machine then goes
    /// down regardless of PodDisruptionBudgets and grace periods. [default: 1m, not a hard limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub drain_timeout: Option<Duration>,
    /// How much longer than --drain-timeout to retry evictions that a PodDisruptionBudget or a webhook refuses. After that the
    /// operation is cancelled and the machine stays up. Each accepted eviction restarts this time. [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    pub budget_timeout: Option<Duration>,
    /// The longest terminationGracePeriodSeconds to wait for, counted from each pod's eviction. [default: 30m]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    pub max_grace_period: Option<Duration>,
}

impl DrainArgs {
    /// Returns `--drain-timeout` in seconds, or its default, for the API request.
    pub fn drain_timeout_seconds(&self) -> u32 {
        self.drain_timeout.map_or(DEFAULT_DRAIN_SECONDS, seconds)
    }

    /// Returns `--budget-timeout` in seconds, or its default, for the API request. Zero makes the
    /// drain timeout a hard limit.
    pub fn disruption_budget_timeout_seconds(&self) -> u32 {
        match (
            self.drain_timeout,
            self.budget_timeout,
            self.max_grace_period,
        ) {
            (_, Some(timeout), _) => seconds(timeout),
            (Some(_), None, None) => 0,
            _ => DEFAULT_BUDGET_SECONDS,
        }
    }

    /// Returns `--max-grace-period` in seconds for the API request. Zero selects the machine's
    /// default.
    pub fn max_grace_seconds(&self) -> u32 {
        self.max_grace_period.map_or(0, seconds)
    }

    /// Returns the user's `--timeout`, or else the longest possible drain plus `after_drain`.
    pub fn total_wait_timeout(
        &self,
        given: Option<Duration>,
        after_drain: Duration,
    ) -> OperationTimeout {
        let limits = DrainLimits::from_seconds(
            self.drain_timeout_seconds(),
            self.disruption_budget_timeout_seconds(),
            self.max_grace_seconds(),
        );
        OperationTimeout {
            duration: given.unwrap_or(limits.max_duration() + after_drain),
            restarts_on_progress: given.is_none(),
        }
    }

    /// Formats the drain options that the user gave as flags, each with a leading space, for use in
    /// a suggested command.
    pub fn as_flags(&self) -> String {
        let flags = [
            ("--drain-timeout", self.drain_timeout),
            ("--budget-timeout", self.budget_timeout),
            ("--max-grace-period", self.max_grace_period),
        ];
        let given = flags
            .into_iter()
            .filter_map(|(flag, value)| Some(format!(" {flag} {}s", seconds(value?))));
        given.collect()
    }
}

/// Converts a duration to whole seconds. The result is at least one, because zero has a special
/// meaning in requests.
fn seconds(time: Duration) -> u32 {
    u32::try_from(time.as_secs()).unwrap_or(u32::MAX).max(1)
}

/// The options that `reboot`, `shutdown`, `upgrade` and `rollback` share.
#[derive(Debug, Clone, Copy, Args)]
pub struct DrainAndForceArgs {
    /// The timeouts for draining the node.
    #[command(flatten)]
    pub drain: DrainArgs,
    /// Skip the drain and the maintenance lock. etcd may lose quorum. `reboot` and `shutdown` then take all machines down at once.
    #[arg(long)]
    pub force: bool,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        drain: DrainArgs,
    }

    fn parsed(flags: &str) -> DrainArgs {
        Command::parse_from(["reboot"].into_iter().chain(flags.split_whitespace())).drain
    }

    #[test]
    fn drain_timeout_flag_alone_disables_the_extra_wait_for_disruption_budgets() {
        for (flags, request) in [
            ("", (60, 600, 0)),
            ("--drain-timeout 90s", (90, 0, 0)),
            ("--drain-timeout 90s --budget-timeout 5m", (90, 300, 0)),
            ("--drain-timeout 90s --max-grace-period 1h", (90, 600, 3600)),
            ("--budget-timeout 1ms", (60, 1, 0)),
        ] {
            let args = parsed(flags);
            for args in [args, parsed(&args.as_flags())] {
                assert_eq!(
                    (
                        args.drain_timeout_seconds(),
                        args.disruption_budget_timeout_seconds(),
                        args.max_grace_seconds()
                    ),
                    request,
                    "{flags}"
                );
            }
        }
    }

    #[test]
    fn wait_timeout_defaults_to_the_longest_possible_drain_plus_a_margin() {
        let minute = Duration::from_secs(60);
        let timeout = |flags, given| {
            parsed(flags)
                .total_wait_timeout(given, minute)
                .duration
                .as_secs()
        };
        assert_eq!(timeout("", None), 60 + 600 + 1830 + 120 + 60);
        assert_eq!(
            timeout("--budget-timeout 2h", None),
            60 + 7200 + 1830 + 120 + 60
        );
        assert_eq!(timeout("", Some(minute)), 60);
    }
}
