//! The time limits of a drain.

use std::time::Duration;

use crate::operation::MachineOperation;

/// The longest grace period that a drain honors by default. It is CloudNativePG's default grace
/// period.
pub const DEFAULT_MAX_GRACE: Duration = Duration::from_secs(1800);

/// How long a drain waits for volumes to detach after the pods have stopped.
pub const VOLUME_DETACH_TIMEOUT: Duration = Duration::from_secs(120);

/// After a pod's grace period, kubelet needs this long to kill the containers and delete the pod.
const POD_CLEANUP_TIME: Duration = Duration::from_secs(30);

/// The timeouts of a node drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrainLimits {
    /// The minimum time that a pod gets to stop after its eviction. Failing API requests are also
    /// retried for this long.
    pub drain: Duration,
    /// How much longer than `drain` refused evictions are retried. Zero makes `drain` a hard limit for everything.
    pub budget: Duration,
    /// The longest pod grace period that the drain honors. Longer periods are capped at this value.
    pub max_grace: Duration,
    /// What the drain does if the pods or the node cannot be read.
    pub on_api_error: OnApiError,
}

/// How a drain handles a failed API request other than an eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnApiError {
    /// Skip the drain and continue immediately.
    Skip,
    /// Retry for the drain timeout, then continue: a machine has to be able to reboot when its cluster is down.
    Retry,
    /// Keep the machine up, as a refused eviction does.
    Hold,
}

impl DrainLimits {
    /// Builds the limits from a request's timeouts in seconds. A `max_grace` of zero selects the
    /// default.
    pub fn from_seconds(drain: u32, budget: u32, max_grace: u32) -> Self {
        let seconds = |seconds: u32| Duration::from_secs(seconds.into());
        Self {
            drain: seconds(drain),
            budget: seconds(budget),
            max_grace: if max_grace == 0 {
                DEFAULT_MAX_GRACE
            } else {
                seconds(max_grace)
            },
            on_api_error: OnApiError::Retry,
        }
    }

    /// Returns the drain limits of a machine operation. If kubelet has not been started, API errors
    /// are ignored, because the machine cannot be running any pods.
    pub fn for_operation(operation: &MachineOperation, kubelet_started: bool) -> Self {
        Self {
            on_api_error: match (operation.strict_drain, kubelet_started) {
                (true, _) => OnApiError::Hold,
                (false, true) => OnApiError::Retry,
                (false, false) => OnApiError::Skip,
            },
            ..Self::from_seconds(
                operation.drain_seconds,
                operation.budget_seconds,
                operation.max_grace_seconds,
            )
        }
    }

    /// The limits of a drain before a kubelet restart, which the remaining pods survive.
    pub const BEFORE_KUBELET_RESTART: Self = Self {
        drain: Duration::from_secs(60),
        budget: Duration::ZERO,
        max_grace: DEFAULT_MAX_GRACE,
        on_api_error: OnApiError::Skip,
    };

    /// Returns the time after which the drain ends even if pods remain, or `None` if there is no
    /// such limit.
    pub fn hard_drain_timeout(&self) -> Option<Duration> {
        self.budget.is_zero().then_some(self.drain)
    }

    /// How long the drain waits for a pod with this grace period, counted from the pod's eviction.
    pub fn pod_stop_timeout(&self, grace: Duration) -> Duration {
        self.drain.max(grace.min(self.max_grace) + POD_CLEANUP_TIME)
    }

    /// Returns the maximum duration of a drain, provided that the API server responds. The time
    /// starts again whenever an eviction is accepted while other evictions are refused.
    pub fn max_duration(&self) -> Duration {
        self.hard_drain_timeout().unwrap_or_else(|| {
            self.drain + self.budget + self.pod_stop_timeout(self.max_grace) + VOLUME_DETACH_TIMEOUT
        })
    }
}
