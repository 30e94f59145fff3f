//! Deadlines that scale with the host's speed, which is measured once per process.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::Context;

/// How long the calibration took on the reference host with two idle cores. The timeouts in the
/// tests are based on that host.
const REFERENCE: Duration = Duration::from_millis(120);

/// Returns how much slower this host currently is than the reference host, from 1 to 10.
pub fn slowdown_factor() -> f64 {
    static FACTOR: OnceLock<f64> = OnceLock::new();
    *FACTOR.get_or_init(|| {
        // Use two threads, because a guest has two CPUs. This also detects other load on the host.
        let start = Instant::now();
        let workers: Vec<_> = (0..2)
            .map(|seed| std::thread::spawn(move || spin(seed)))
            .collect();
        let sum = workers
            .into_iter()
            .filter_map(|w| w.join().ok())
            .fold(0u64, u64::wrapping_add);
        let took = start.elapsed().as_secs_f64() / REFERENCE.as_secs_f64();
        let factor = took.clamp(1.0, 10.0);
        eprintln!("machine speed factor {factor:.2} ({sum:x})");
        factor
    })
}

fn spin(seed: u64) -> u64 {
    let mut x = seed | 1;
    for i in 0..30_000_000u64 {
        x = (x ^ i).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(17);
    }
    x
}

/// A deadline with a description of the awaited event, which is used in logs and errors.
#[derive(Debug, Clone)]
pub struct Deadline {
    end: Instant,
    what: String,
    seconds: u64,
}

impl Deadline {
    /// Creates a deadline and logs it. `seconds` applies to the reference host and is scaled for
    /// this host.
    pub fn new(seconds: u64, what: impl Into<String>) -> Self {
        let deadline = Self::quiet(seconds, what);
        eprintln!("waiting up to {} s for {}", deadline.seconds, deadline.what);
        deadline
    }

    /// Like [`Self::new`], but without logging. Use it for one of many waits whose overall progress
    /// is reported elsewhere.
    pub(crate) fn quiet(seconds: u64, what: impl Into<String>) -> Self {
        let scaled = Duration::from_secs(seconds).mul_f64(slowdown_factor());
        Self {
            end: Instant::now() + scaled,
            what: what.into(),
            seconds: scaled.as_secs(),
        }
    }

    /// Returns the remaining time, or an error that names the awaited event if the deadline has
    /// passed.
    pub fn left(&self) -> anyhow::Result<Duration> {
        let left = self.end.saturating_duration_since(Instant::now());
        anyhow::ensure!(
            !left.is_zero(),
            "timed out after {1} s waiting for {0}",
            self.what,
            self.seconds
        );
        Ok(left)
    }
}

/// The pause between polls. Each poll needs a TLS handshake, which is expensive on an emulated
/// machine.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Polls until the condition holds. Errors are retried too, because a machine may not be reachable
/// yet.
pub fn until(
    seconds: u64,
    description: &str,
    mut condition: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let deadline = Deadline::new(seconds, description);
    loop {
        let result = condition();
        if matches!(result, Ok(true)) {
            return Ok(());
        }
        deadline.left().with_context(|| format!("{result:?}"))?;
        std::thread::sleep(POLL_INTERVAL);
    }
}
