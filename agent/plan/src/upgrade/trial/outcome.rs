//! Decides whether a trial boot has passed, from its health checks or from the version that booted.

use serde::{Deserialize, Serialize};

use crate::formats::os_version::OsVersion;
use crate::health::trial_rules::TrialResult;

/// The result of a finished trial boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialOutcome {
    /// Whether the trial passed, so that the machine keeps the new version.
    pub kept: bool,
    /// The reason why the trial failed. Empty if it passed.
    #[serde(default)]
    pub why: String,
    /// When the trial ended, in milliseconds since the Unix epoch.
    pub at_ms: i64,
}

impl TrialOutcome {
    /// Returns the outcome of a trial whose health checks ended at `at_ms`.
    pub fn from_health_checks(result: TrialResult, at_ms: i64) -> Self {
        let (kept, why) = match result {
            TrialResult::Healthy => (true, String::new()),
            TrialResult::Unhealthy(why) => (false, why),
            TrialResult::Inconclusive(why) => (
                false,
                format!("{why}, although the cause may be unrelated to this upgrade"),
            ),
        };
        Self { kept, why, at_ms }
    }

    /// Infers the outcome of a trial that recorded none, after the machine has rebooted. `boots`
    /// counts the boots in which the `target` version started its health checks. Returns `None`
    /// while the trial is still running.
    pub fn from_booted_version(
        target: OsVersion,
        running: OsVersion,
        is_trial_boot: bool,
        boots: u32,
        at_ms: i64,
    ) -> Option<Self> {
        let kept = target == running;
        let why = match boots {
            _ if kept && is_trial_boot => return None,
            _ if kept => String::new(),
            0 => "the new version failed to boot (its agent never started)".to_owned(),
            _ => {
                format!("the new version booted {boots} times but never finished its health checks")
            }
        };
        Some(Self { kept, why, at_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_version_is_kept_only_if_its_health_checks_pass() {
        let results = [
            TrialResult::Healthy,
            TrialResult::Unhealthy("kubelet is not running".to_owned()),
            TrialResult::Inconclusive("no IPv4 gateway is responding".to_owned()),
        ];
        let kept = results.map(|result| TrialOutcome::from_health_checks(result, 0).kept);
        assert_eq!(kept, [true, false, false]);
    }
}
