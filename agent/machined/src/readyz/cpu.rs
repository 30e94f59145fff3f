//! Detects that the machine's CPUs are saturated, in which case a healthy API server can be slow.

use std::time::Duration;

use tokio::time::Instant;

/// Returns the idle time of all CPUs together, or `None` if it cannot be read.
pub(super) type IdleTimeSource = fn() -> Option<Duration>;

/// Returns the idle time of all CPUs together since boot.
pub(super) fn idle_time() -> Option<Duration> {
    let uptime = std::fs::read_to_string("/proc/uptime").ok()?;
    let seconds = uptime.split_whitespace().nth(1)?.parse().ok()?;
    Duration::try_from_secs_f64(seconds).ok()
}

/// Measures how busy the CPUs have been since its start.
pub(super) struct CpuMeter {
    source: IdleTimeSource,
    started: Instant,
    idle_at_start: Option<Duration>,
}

impl CpuMeter {
    pub(super) fn start(source: IdleTimeSource) -> Self {
        Self {
            source,
            started: Instant::now(),
            idle_at_start: source(),
        }
    }

    /// Whether less than half of one CPU has been idle, on average.
    pub(super) fn is_saturated(&self) -> bool {
        let idle_times = (self.source)().zip(self.idle_at_start);
        idle_times.is_some_and(|(now, then)| now.saturating_sub(then) < self.started.elapsed() / 2)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cpus_are_saturated_if_less_than_half_of_one_is_idle() {
        static IDLE: AtomicU64 = AtomicU64::new(5000);
        let meter = CpuMeter::start(|| Some(Duration::from_millis(IDLE.load(Ordering::Relaxed))));
        let unreadable = CpuMeter::start(|| None);
        tokio::time::advance(Duration::from_millis(400)).await;
        IDLE.store(5190, Ordering::Relaxed);
        assert!(meter.is_saturated());
        IDLE.store(5200, Ordering::Relaxed);
        assert!(!meter.is_saturated());
        assert!(!unreadable.is_saturated());
        assert!(idle_time().is_some());
    }
}
