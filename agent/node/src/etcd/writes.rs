//! Detects a slow etcd disk from etcd's own metric for write-ahead log fsyncs. Every write to the
//! cluster waits for such an fsync.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use machine_plan::observed::SlowWrites;
use tokio::time::Instant;

/// etcd's histogram of write-ahead log fsync durations.
const METRIC: &str = "etcd_disk_wal_fsync_duration_seconds";

/// The histogram bucket, in seconds, above which an fsync counts as slow. etcd's own alerts fire
/// when 1% of fsyncs take longer.
const BOUND: &str = "0.512";
/// A window is slow if at least one in this many fsyncs is slow.
const PART: u64 = 100;

/// The minimum number of slow fsyncs in a window. Fewer may only mean that the machine was briefly
/// busy.
const ENOUGH: u64 = 10;

/// The minimum length of a measurement window.
const WINDOW: Duration = Duration::from_secs(60);

/// The number of slow fsyncs and of all fsyncs since etcd started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Count {
    slow: u64,
    all: u64,
}

#[derive(Debug, Default)]
struct History {
    last: Option<(Instant, Count)>,
    /// The number of consecutive slow windows.
    slow: u32,
    said: Option<SlowWrites>,
}

/// Tracks etcd's fsync latency across reconcile passes.
#[derive(Debug, Default)]
pub struct Writes(Mutex<History>);

impl Writes {
    /// Samples the metric if a window has elapsed. Returns the last window's figures if at least
    /// two consecutive windows were slow.
    pub async fn look(&self) -> Option<SlowWrites> {
        if self.is_due() {
            let text = super::metrics().await.unwrap_or_default();
            self.note(counted(&text));
        }
        self.seen().said.clone()
    }

    fn seen(&self) -> std::sync::MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_due(&self) -> bool {
        let last = self.seen().last;
        last.is_none_or(|(at, _)| at.elapsed() >= WINDOW)
    }

    fn note(&self, count: Option<Count>) {
        let mut seen = self.seen();
        let now = Instant::now();
        let before = std::mem::replace(&mut seen.last, count.map(|count| (now, count)));
        let since = count.zip(before).and_then(|(now, (at, before))| {
            // A restarted etcd counts from zero, so such a window is skipped.
            Some(SlowWrites {
                slow: now.slow.checked_sub(before.slow)?,
                all: now.all.checked_sub(before.all)?,
                seconds: at.elapsed().as_secs(),
            })
        });
        let slow = since.filter(|w| w.slow >= ENOUGH && w.slow * PART >= w.all);
        seen.slow = slow.as_ref().map_or(0, |_| seen.slow.saturating_add(1));
        seen.said = slow.filter(|_| seen.slow > 1);
    }
}

fn counted(metrics: &str) -> Option<Count> {
    let value = |name: String| {
        let mut lines = metrics.lines();
        let value = lines.find_map(|line| line.strip_prefix(&name))?;
        value.trim().parse::<u64>().ok()
    };
    let all = value(format!("{METRIC}_count "))?;
    let quick = value(format!("{METRIC}_bucket{{le=\"{BOUND}\"}} "))?;
    Some(Count {
        slow: all.checked_sub(quick)?,
        all,
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[test]
    fn etcds_own_words_are_understood() {
        let text = "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.256\"} 900\n\
                    etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.512\"} 950\n\
                    etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 1000\n\
                    etcd_disk_wal_fsync_duration_seconds_sum 81.5\n\
                    etcd_disk_wal_fsync_duration_seconds_count 1000\n";
        assert_eq!(
            counted(text),
            Some(Count {
                slow: 50,
                all: 1000
            })
        );
        assert_eq!(counted(""), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_slow_that_is_so_for_minutes() {
        let writes = Writes::default();
        let mut said = Vec::new();
        for (slow, all) in [
            (0, 100),
            (20, 400),
            (40, 700),
            (41, 1000),
            (60, 1300),
            // etcd has restarted, which resets its counters.
            (15, 300),
            (30, 600),
            (45, 900),
        ] {
            writes.note(Some(Count { slow, all }));
            said.push(writes.seen().said.as_ref().map(|w| (w.slow, w.all)));
            assert!(!writes.is_due());
            advance(WINDOW).await;
            assert!(writes.is_due());
        }
        let expected = [
            None,
            None,
            Some((20, 300)),
            None,
            None,
            None,
            None,
            Some((15, 300)),
        ];
        assert_eq!(said, expected);
        writes.note(None);
        assert_eq!(writes.seen().said, None);
    }
}
