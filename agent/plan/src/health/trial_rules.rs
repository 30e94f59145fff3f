//! The shared rule that decides whether a change on trial is kept or rolled back. It applies to a
//! config, a network config, a component's settings, kernel arguments and an OS version. Each of
//! them supplies its own evidence and has its own rollback mechanism.

use std::time::Duration;

/// The result of one health check of a change that is on trial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrialCheckResult {
    /// All checks pass.
    Passing,
    /// The described check fails on the machine itself.
    Failing(String),
    /// The described dependency is not responding, which may be the other side's fault.
    NoResponse(String),
}

/// The outcome of a trial: whether the change is kept or rolled back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrialResult {
    /// The change passed its health checks and is kept.
    Healthy,
    /// The change caused the described failure and is rolled back.
    Unhealthy(String),
    /// The change is rolled back, although it may not have caused the described failure.
    Inconclusive(String),
}

/// For each kind of evidence, how long a trial must have lasted before that evidence decides the
/// result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrialTimeouts {
    passing: Duration,
    failing: Duration,
    no_response: Duration,
}

impl TrialTimeouts {
    /// The timeouts for a new OS version. One healthy minute rules out a crash loop. Unresponsive
    /// peers get an hour, because a site's routers may be the last to return after a power cut.
    pub const OS_UPGRADE_TIMEOUTS: Self = Self::from_seconds(60, 600, 3600);

    /// The timeouts for new kernel arguments. These often change how hardware behaves, so a network
    /// that does not respond counts against them early.
    pub const KERNEL_ARGUMENT_TIMEOUTS: Self = Self::from_seconds(0, 600, 240);

    /// The timeouts for a new network config. Success counts only after the kernel's neighbour
    /// cache has dropped the entries from the old config. A switch can take almost a minute to
    /// enable a port, and twice as long for a bond.
    pub const NETWORK_CONFIG_TIMEOUTS: Self = Self::from_seconds(50, 240, 240);

    /// The timeouts for a component's new settings. kubelet starts a crashing container three times
    /// within 70 s, so a crash loop that is observed has already lasted long enough to decide.
    pub const COMPONENT_SETTINGS_TIMEOUTS: Self = Self::from_seconds(180, 0, 0);

    /// Returns the timeouts for a config that an operator must confirm within `timeout`.
    pub const fn operator_confirmation_timeouts(timeout: Duration) -> Self {
        Self {
            passing: Duration::ZERO,
            failing: timeout,
            no_response: timeout,
        }
    }

    /// Returns the timeouts for an API server with a new minor version. It gets `start` to become
    /// ready, plus 90 s for kubelet to notice the manifest and stop the old API server. Waiting for
    /// the maintenance lock or for etcd never times out.
    pub const fn api_server_upgrade_timeouts(start: Duration) -> Self {
        Self {
            passing: Duration::ZERO,
            failing: start.saturating_add(Duration::from_secs(90)),
            no_response: Duration::MAX,
        }
    }

    const fn from_seconds(passing: u64, failing: u64, no_response: u64) -> Self {
        Self {
            passing: Duration::from_secs(passing),
            failing: Duration::from_secs(failing),
            no_response: Duration::from_secs(no_response),
        }
    }

    /// Returns the time until this evidence decides the trial, given the time `elapsed` since the
    /// trial started.
    pub const fn time_until_decision(
        self,
        evidence: &TrialCheckResult,
        elapsed: Duration,
    ) -> Duration {
        let timeout = match evidence {
            TrialCheckResult::Passing => self.passing,
            TrialCheckResult::Failing(_) => self.failing,
            TrialCheckResult::NoResponse(_) => self.no_response,
        };
        timeout.saturating_sub(elapsed)
    }

    /// Returns the trial's result, or `None` if it is too early to decide.
    pub fn result_if_decided(
        self,
        evidence: &TrialCheckResult,
        elapsed: Duration,
    ) -> Option<TrialResult> {
        self.time_until_decision(evidence, elapsed)
            .is_zero()
            .then(|| match evidence {
                TrialCheckResult::Passing => TrialResult::Healthy,
                TrialCheckResult::Failing(why) => TrialResult::Unhealthy(why.clone()),
                TrialCheckResult::NoResponse(why) => TrialResult::Inconclusive(why.clone()),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_trial_kind_decides_its_result_exactly_at_its_timeout_and_not_earlier() {
        let why = || "why".to_owned();
        let passing = || (TrialCheckResult::Passing, TrialResult::Healthy);
        let failing = || {
            (
                TrialCheckResult::Failing(why()),
                TrialResult::Unhealthy(why()),
            )
        };
        let no_response = || {
            (
                TrialCheckResult::NoResponse(why()),
                TrialResult::Inconclusive(why()),
            )
        };
        for (timeouts, (evidence, verdict), seconds) in [
            (TrialTimeouts::OS_UPGRADE_TIMEOUTS, passing(), 60),
            (TrialTimeouts::OS_UPGRADE_TIMEOUTS, failing(), 600),
            (TrialTimeouts::OS_UPGRADE_TIMEOUTS, no_response(), 3600),
            (TrialTimeouts::KERNEL_ARGUMENT_TIMEOUTS, no_response(), 240),
            (
                TrialTimeouts::api_server_upgrade_timeouts(Duration::from_secs(240)),
                passing(),
                0,
            ),
            (
                TrialTimeouts::api_server_upgrade_timeouts(Duration::from_secs(240)),
                failing(),
                330,
            ),
            (TrialTimeouts::NETWORK_CONFIG_TIMEOUTS, passing(), 50),
            (TrialTimeouts::NETWORK_CONFIG_TIMEOUTS, no_response(), 240),
            (TrialTimeouts::COMPONENT_SETTINGS_TIMEOUTS, passing(), 180),
            (TrialTimeouts::COMPONENT_SETTINGS_TIMEOUTS, failing(), 0),
            (
                TrialTimeouts::operator_confirmation_timeouts(Duration::from_secs(7)),
                no_response(),
                7,
            ),
        ] {
            let elapsed = Duration::from_secs(seconds);
            assert_eq!(
                timeouts.result_if_decided(&evidence, elapsed),
                Some(verdict),
                "{timeouts:?}"
            );
            if let Some(early) = elapsed.checked_sub(Duration::from_millis(1)) {
                assert_eq!(
                    timeouts.result_if_decided(&evidence, early),
                    None,
                    "{timeouts:?}"
                );
            }
        }
    }
}
