//! Which control plane leads: the one that the record names, for as long as the record changes. No two machines' clocks are compared.

use std::time::Duration;

/// How long a record may stay as it is. A leader writes three times as often, and gives an order half of it to arrive.
pub const LEASE: Duration = Duration::from_secs(60);

/// What a control plane remembers of the record.
#[derive(Debug, Clone, Default)]
pub struct Follower {
    revision: String,
    since: Duration,
}

impl Follower {
    /// Whether its leader is gone, now that it was read in this revision. `now`: by any clock that only goes forward.
    pub fn takes_over(&mut self, revision: &str, now: Duration) -> bool {
        if self.revision != revision {
            *self = Self {
                revision: revision.to_owned(),
                since: now,
            };
        }
        now.saturating_sub(self.since) >= LEASE
    }
}
