//! Token bucket rate limiting: a burst of actions is allowed, and then one more per refill
//! interval.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The parameters of a token bucket.
#[derive(Debug, Clone, Copy)]
pub struct RateLimit {
    /// The maximum number of tokens, which can all be used at once.
    pub burst: f64,
    /// The time in which the bucket gains one token.
    pub refill_interval: Duration,
}

/// A token bucket that limits how often an action may happen.
#[derive(Debug, Clone, Copy)]
pub struct TokenBucket {
    rate: RateLimit,
    tokens: f64,
    updated_at: Instant,
}

impl TokenBucket {
    /// Creates a full token bucket.
    pub fn new(rate: RateLimit, now: Instant) -> Self {
        let tokens = rate.burst;
        Self {
            rate,
            tokens,
            updated_at: now,
        }
    }

    /// Takes one token. Returns `false` if the bucket is empty.
    pub fn try_take_token(&mut self, now: Instant) -> bool {
        let gained = now
            .duration_since(self.updated_at)
            .div_duration_f64(self.rate.refill_interval);
        (self.updated_at, self.tokens) = (now, (self.tokens + gained).min(self.rate.burst));
        let allowed = self.tokens >= 1.0;
        if allowed {
            self.tokens -= 1.0;
        }
        allowed
    }

    fn refund(&mut self) {
        self.tokens = (self.tokens + 1.0).min(self.rate.burst);
    }

    fn is_full(&self, now: Instant) -> bool {
        let mut later = *self;
        later.try_take_token(now) && later.tokens + 1.0 >= self.rate.burst
    }
}

/// A rate limiter with a separate token bucket for each name.
#[derive(Debug)]
pub struct KeyedRateLimiter {
    rate: RateLimit,
    buckets: Mutex<HashMap<String, TokenBucket>>,
}

impl KeyedRateLimiter {
    /// Creates a rate limiter in which every name starts with a full bucket.
    pub fn new(rate: RateLimit) -> Self {
        let buckets = Mutex::default();
        Self { rate, buckets }
    }

    /// Takes one token from the bucket for `name`. Returns `false` if that bucket is empty.
    pub fn try_take_token_for(&self, name: &str, now: Instant) -> bool {
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop full buckets, because they are the same as new ones.
        buckets.retain(|known, bucket| known == name || !bucket.is_full(now));
        let bucket = buckets.entry(name.to_owned());
        bucket
            .or_insert_with(|| TokenBucket::new(self.rate, now))
            .try_take_token(now)
    }

    /// Returns a token to the bucket for `name`, because the action did not happen.
    pub fn refund_token_for(&self, name: &str) {
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(bucket) = buckets.get_mut(name) {
            bucket.refund();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_budget_is_per_caller_and_refills_over_time() {
        let rate = RateLimit {
            burst: 3.0,
            refill_interval: Duration::from_secs(60),
        };
        let (budgets, now) = (KeyedRateLimiter::new(rate), Instant::now());
        let taken = |name, at| {
            (0..9)
                .filter(|_| budgets.try_take_token_for(name, at))
                .count()
        };
        assert_eq!((taken("a", now), taken("b", now)), (3, 3));
        let later = now + Duration::from_secs(121);
        assert_eq!(taken("a", later), 2);
        budgets.refund_token_for("a");
        assert_eq!(taken("a", later), 1);
        assert_eq!(taken("c", now + Duration::from_secs(3600)), 3);
        assert_eq!(budgets.buckets.lock().unwrap().len(), 1);
    }
}
