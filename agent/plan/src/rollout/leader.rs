//! Decides when another control plane takes over a rollout. The control plane named in the record
//! stays the leader while the record keeps changing. Clocks of different machines are never
//! compared.

use std::time::Duration;

/// How long the rollout record may stay unchanged before another control plane takes over. The
/// leader writes the record three times per lease, and allows half a lease for a request to reach a
/// machine.
pub const LEADER_LEASE: Duration = Duration::from_secs(60);

/// Tracks how long the rollout record has been unchanged, so that a control plane can detect a dead
/// leader.
#[derive(Debug, Clone, Default)]
pub struct LeaderLivenessTracker {
    revision: String,
    since: Duration,
}

impl LeaderLivenessTracker {
    /// Notes the record's current `revision`, and returns whether it has been unchanged for a whole
    /// lease. `now` may come from any monotonic clock.
    pub fn should_take_over(&mut self, revision: &str, now: Duration) -> bool {
        if self.revision != revision {
            *self = Self {
                revision: revision.to_owned(),
                since: now,
            };
        }
        now.saturating_sub(self.since) >= LEADER_LEASE
    }

    /// Whether the poll at time `now` found a new revision.
    pub fn has_changed_at(&self, now: Duration) -> bool {
        self.since == now
    }
}
