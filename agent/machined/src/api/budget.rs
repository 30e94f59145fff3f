//! Token bucket rate limiting: a burst of actions is allowed, and then one more per refill
//! interval.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The parameters of a token bucket.
#[derive(Debug, Clone, Copy)]
pub struct Rate {
    /// The maximum number of tokens, which can all be used at once.
    pub burst: f64,
    /// The time in which the bucket gains one token.
    pub pause: Duration,
}

/// A token bucket that limits how often an action may happen.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    rate: Rate,
    left: f64,
    at: Instant,
}

impl Budget {
    /// Creates a full token bucket.
    pub fn new(rate: Rate, now: Instant) -> Self {
        let left = rate.burst;
        Self {
            rate,
            left,
            at: now,
        }
    }

    /// Takes one token. Returns `false` if the bucket is empty.
    pub fn take(&mut self, now: Instant) -> bool {
        let gained = now
            .duration_since(self.at)
            .div_duration_f64(self.rate.pause);
        (self.at, self.left) = (now, (self.left + gained).min(self.rate.burst));
        let may = self.left >= 1.0;
        if may {
            self.left -= 1.0;
        }
        may
    }

    fn give_back(&mut self) {
        self.left = (self.left + 1.0).min(self.rate.burst);
    }

    fn is_whole(&self, now: Instant) -> bool {
        let mut later = *self;
        later.take(now) && later.left + 1.0 >= self.rate.burst
    }
}

/// A rate limiter with a separate token bucket for each name.
#[derive(Debug)]
pub struct Budgets {
    rate: Rate,
    all: Mutex<HashMap<String, Budget>>,
}

impl Budgets {
    /// Creates a rate limiter in which every name starts with a full bucket.
    pub fn new(rate: Rate) -> Self {
        let all = Mutex::default();
        Self { rate, all }
    }

    /// Takes one token from the bucket for `name`. Returns `false` if that bucket is empty.
    pub fn take(&self, name: &str, now: Instant) -> bool {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop full buckets, because they are the same as new ones.
        all.retain(|known, budget| known == name || !budget.is_whole(now));
        let budget = all.entry(name.to_owned());
        budget
            .or_insert_with(|| Budget::new(self.rate, now))
            .take(now)
    }

    /// Returns a token to the bucket for `name`, because the action did not happen.
    pub fn give_back(&self, name: &str) {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(budget) = all.get_mut(name) {
            budget.give_back();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_has_its_own_and_gets_it_back_with_time() {
        let rate = Rate {
            burst: 3.0,
            pause: Duration::from_secs(60),
        };
        let (budgets, now) = (Budgets::new(rate), Instant::now());
        let taken = |name, at| (0..9).filter(|_| budgets.take(name, at)).count();
        assert_eq!((taken("a", now), taken("b", now)), (3, 3));
        let later = now + Duration::from_secs(121);
        assert_eq!(taken("a", later), 2);
        budgets.give_back("a");
        assert_eq!(taken("a", later), 1);
        assert_eq!(taken("c", now + Duration::from_secs(3600)), 3);
        assert_eq!(budgets.all.lock().unwrap().len(), 1);
    }
}
