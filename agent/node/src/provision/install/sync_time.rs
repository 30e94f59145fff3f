//! Measures a disk's `fdatasync` latency, which etcd waits for on every write.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

/// The typical size of an etcd write, in bytes.
const WRITE_SIZE: usize = 2300;

const WRITES: usize = 200;

/// The time limit of the measurement. This is long enough to detect a slow disk.
const MAX_DURATION: Duration = Duration::from_secs(5);

/// The 99th percentile sync latency that the etcd documentation recommends.
const MAX_P99_LATENCY: Duration = Duration::from_millis(10);

/// Measures sync latency in `dir` and returns a message on whether the disk is fast enough for
/// etcd. Blocks the thread.
pub fn measure_sync_latency(dir: &Path) -> anyhow::Result<String> {
    let path = dir.join("sync-time");
    let times = time_writes(&path);
    let _ = std::fs::remove_file(&path);
    times
        .map(describe_latency)
        .context("cannot measure the disk's sync latency")
}

fn time_writes(path: &Path) -> std::io::Result<Vec<Duration>> {
    let file = File::create(path)?;
    let started = Instant::now();
    let mut times = Vec::with_capacity(WRITES);
    for index in 0..WRITES {
        let before = Instant::now();
        file.write_all_at(&[0x5a; WRITE_SIZE], (index * WRITE_SIZE) as u64)?;
        file.sync_data()?;
        times.push(before.elapsed());
        if started.elapsed() > MAX_DURATION {
            break;
        }
    }
    Ok(times)
}

fn describe_latency(mut times: Vec<Duration>) -> String {
    times.sort();
    let index = (times.len() * 99).div_ceil(100).saturating_sub(1);
    let p99 = times.get(index).copied().unwrap_or_default();
    let milliseconds = p99.as_secs_f64() * 1000.0;
    let assessment = if p99 <= MAX_P99_LATENCY {
        "fast enough for etcd"
    } else {
        "too slow for etcd, which needs 10 ms or less and will lose its leader under load"
    };
    format!("has a 99th percentile sync latency of {milliseconds:.1} ms: {assessment}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p99_sync_latency_is_reported_as_too_slow_or_fast_enough_for_etcd() {
        let milliseconds = |slow: usize| {
            let times = (0..100).map(|n| if n < slow { 50 } else { 2 });
            describe_latency(times.map(Duration::from_millis).collect())
        };
        assert!(
            milliseconds(2).starts_with("has a 99th percentile sync latency of 50.0 ms: too slow")
        );
        assert!(milliseconds(1).ends_with("latency of 2.0 ms: fast enough for etcd"));
        let folder = tempfile::tempdir().unwrap();
        assert!(
            measure_sync_latency(folder.path())
                .unwrap()
                .contains(" ms: ")
        );
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        assert!(measure_sync_latency(Path::new("/nowhere")).is_err());
    }
}
