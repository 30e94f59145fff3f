//! Detects a slow etcd disk from etcd's own metric for write-ahead log fsyncs. Every write to the
//! cluster waits for such an fsync.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use machine_plan::reconcile::observed::SlowWalSyncStats;
use tokio::time::Instant;

/// etcd's histogram of write-ahead log fsync durations.
const FSYNC_METRIC: &str = "etcd_disk_wal_fsync_duration_seconds";

/// The histogram bucket, in seconds, above which an fsync counts as slow. etcd's own alerts fire
/// when 1% of fsyncs take longer.
const SLOW_BUCKET: &str = "0.512";
/// A window is slow if at least one in this many fsyncs is slow.
const SLOW_ONE_IN: u64 = 100;

/// The minimum number of slow fsyncs in a window. Fewer may only mean that the machine was briefly
/// busy.
const MIN_SLOW_WRITES: u64 = 10;

/// The minimum length of a measurement window.
const MIN_WINDOW: Duration = Duration::from_secs(60);

/// The number of slow fsyncs and of all fsyncs since etcd started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FsyncCounts {
    pub(super) slow: u64,
    pub(super) all: u64,
}

#[derive(Debug, Default)]
struct LatencyHistory {
    last: Option<(Instant, FsyncCounts)>,
    /// The number of consecutive slow windows.
    slow_windows: u32,
    reported: Option<SlowWalSyncStats>,
}

/// Tracks etcd's fsync latency across reconcile passes.
#[derive(Debug, Default)]
pub struct WriteLatencyMonitor(Mutex<LatencyHistory>);

impl WriteLatencyMonitor {
    /// Samples the metric if a window has elapsed. Returns the last window's figures if at least
    /// two consecutive windows were slow.
    pub async fn detect_slow_fsyncs(&self) -> Option<SlowWalSyncStats> {
        if self.is_due() {
            let text = super::fetch_metrics().await.unwrap_or_default();
            self.record_sample(parse_fsync_counts(&text, SLOW_BUCKET));
        }
        self.history().reported.clone()
    }

    fn history(&self) -> std::sync::MutexGuard<'_, LatencyHistory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_due(&self) -> bool {
        let last = self.history().last;
        last.is_none_or(|(at, _)| at.elapsed() >= MIN_WINDOW)
    }

    fn record_sample(&self, count: Option<FsyncCounts>) {
        let mut state = self.history();
        let now = Instant::now();
        let before = std::mem::replace(&mut state.last, count.map(|count| (now, count)));
        let window = count.zip(before).and_then(|(now, (at, before))| {
            // A restarted etcd counts from zero, so such a window is skipped.
            Some(SlowWalSyncStats {
                slow: now.slow.checked_sub(before.slow)?,
                all: now.all.checked_sub(before.all)?,
                seconds: at.elapsed().as_secs(),
            })
        });
        let slow = window.filter(|w| w.slow >= MIN_SLOW_WRITES && w.slow * SLOW_ONE_IN >= w.all);
        state.slow_windows = slow
            .as_ref()
            .map_or(0, |_| state.slow_windows.saturating_add(1));
        state.reported = slow.filter(|_| state.slow_windows > 1);
    }
}

/// Counts all fsyncs, and the fsyncs above the histogram bucket `slow_bucket`.
pub(super) fn parse_fsync_counts(metrics: &str, slow_bucket: &str) -> Option<FsyncCounts> {
    #[allow(clippy::cast_possible_truncation, reason = "counts are whole numbers")]
    let count = |series: &str| parse_fsync_series(metrics, series).map(|count| count as u64);
    let all = count("count")?;
    let quick = count(&format!("bucket{{le=\"{slow_bucket}\"}}"))?;
    Some(FsyncCounts {
        slow: all.checked_sub(quick)?,
        all,
    })
}

pub(super) fn parse_total_fsync_time(metrics: &str) -> Option<Duration> {
    Duration::try_from_secs_f64(parse_fsync_series(metrics, "sum")?).ok()
}

/// etcd prints counts as floating-point numbers too, for example `1.2e+06`.
fn parse_fsync_series(metrics: &str, series: &str) -> Option<f64> {
    let prefix = format!("{FSYNC_METRIC}_{series} ");
    let value = metrics
        .lines()
        .find_map(|line| line.strip_prefix(&prefix))?;
    value.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[test]
    fn parses_slow_fsync_count_from_etcd_metrics() {
        let text = "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.256\"} 900\n\
                    etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.512\"} 950\n\
                    etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 1000\n\
                    etcd_disk_wal_fsync_duration_seconds_sum 81.5\n\
                    etcd_disk_wal_fsync_duration_seconds_count 1000\n";
        assert_eq!(
            parse_fsync_counts(text, SLOW_BUCKET),
            Some(FsyncCounts {
                slow: 50,
                all: 1000
            })
        );
        assert_eq!(parse_fsync_counts("", SLOW_BUCKET), None);
    }

    #[tokio::test(start_paused = true)]
    async fn disk_is_reported_slow_only_after_consecutive_slow_windows() {
        let writes = WriteLatencyMonitor::default();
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
            writes.record_sample(Some(FsyncCounts { slow, all }));
            said.push(writes.history().reported.as_ref().map(|w| (w.slow, w.all)));
            assert!(!writes.is_due());
            advance(MIN_WINDOW).await;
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
        writes.record_sample(None);
        assert_eq!(writes.history().reported, None);
    }
}
