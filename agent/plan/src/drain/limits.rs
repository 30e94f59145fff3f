//! The time limits of a drain.

use std::time::Duration;

use crate::machine_order::MachineOrder;

/// The longest grace period that a drain honours by default. It is CloudNativePG's default grace period.
pub const DEFAULT_MAX_GRACE: Duration = Duration::from_secs(1800);

/// How long a drain waits for volumes to detach after the pods have stopped.
pub const DETACH_TIMEOUT: Duration = Duration::from_secs(120);

/// After a pod's grace period, kubelet needs this long to kill the containers and delete the pod.
const CLEANUP: Duration = Duration::from_secs(30);

/// How long a drain waits for each thing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrainLimits {
    /// The least time that a pod gets after its eviction, and how long failing API requests are retried.
    pub drain: Duration,
    /// How much longer than `drain` refused evictions are retried. Zero makes `drain` a hard limit for everything.
    pub budget: Duration,
    /// Longer grace periods are cut to this.
    pub max_grace: Duration,
    /// What happens if the pods or the node cannot be read.
    pub on_api_error: OnApiError,
}

/// The response to a failed API request, other than an eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnApiError {
    /// Continue at once.
    Skip,
    /// Retry for the drain timeout, then continue: a machine has to be able to reboot when its cluster is down.
    Retry,
    /// Keep the machine up, as a refused eviction does.
    Hold,
}

impl DrainLimits {
    /// Converts the three numbers of a request. A `max_grace` of zero means the default.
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

    /// The limits of an operation. If kubelet has not been started, the machine has no pods that an API error could hide.
    pub fn of(order: &MachineOrder, kubelet_started: bool) -> Self {
        Self {
            on_api_error: match (order.strict_drain, kubelet_started) {
                (true, _) => OnApiError::Hold,
                (false, true) => OnApiError::Retry,
                (false, false) => OnApiError::Skip,
            },
            ..Self::from_seconds(
                order.drain_seconds,
                order.budget_seconds,
                order.max_grace_seconds,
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

    /// The time after which the drain ends whatever is left, if there is such a time.
    pub fn hard_limit(&self) -> Option<Duration> {
        self.budget.is_zero().then_some(self.drain)
    }

    /// How long the drain waits for a pod with this grace period, counted from the pod's eviction.
    pub fn stop_timeout(&self, grace: Duration) -> Duration {
        self.drain.max(grace.min(self.max_grace) + CLEANUP)
    }

    /// The longest that a drain takes while the API server answers.
    pub fn longest(&self) -> Duration {
        self.hard_limit().unwrap_or_else(|| {
            self.drain + self.budget + self.stop_timeout(self.max_grace) + DETACH_TIMEOUT
        })
    }
}
