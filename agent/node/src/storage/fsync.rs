//! Measures and logs the fsync latency of etcd's disk. etcd acknowledges a write only after its log
//! is on disk.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

/// The typical size of an etcd write, in bytes.
const WRITE_SIZE: usize = 2300;
/// Enough writes to catch a disk's latency spikes.
const WRITES: usize = 500;

/// The time limit of the measurement. This is long enough to detect a slow disk.
const MAX_DURATION: Duration = Duration::from_secs(10);

/// The 99th percentile latency that the etcd documentation recommends.
const MAX_P99_LATENCY: Duration = Duration::from_millis(10);

const FILE: &str = ".machined-fsync";

/// Measures the fsync latency in `dir` and logs it, as a warning if the disk is too slow for etcd.
pub fn log_fsync_latency(dir: &Path) -> anyhow::Result<()> {
    let file = dir.join(FILE);
    let times = time_writes(&file);
    std::fs::remove_file(&file)
        .context("cannot remove the test file of the disk latency measurement")?;
    let mut times = times?;
    let (count, p99) = (times.len(), percentile_99(&mut times));
    let location = dir.display();
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let text = format!(
        "the disk at {location} completed 99 % of {count} synced writes within {:.1} ms",
        ms(p99)
    );
    if p99 <= MAX_P99_LATENCY {
        tracing::info!("{text}")
    } else {
        tracing::warn!(
            "{text}; etcd needs {:.0} ms or less, and loses its leader on a much slower disk",
            ms(MAX_P99_LATENCY)
        )
    }
    Ok(())
}

fn time_writes(path: &Path) -> anyhow::Result<Vec<Duration>> {
    let context = || format!("cannot measure the disk latency at {}", path.display());
    let mut options = OpenOptions::new();
    let options = options.write(true).create(true).truncate(true);
    let mut file: File = options.open(path).with_context(context)?;
    let (started, bytes, mut times) = (
        Instant::now(),
        [0x6d; WRITE_SIZE],
        Vec::with_capacity(WRITES),
    );
    while times.len() < WRITES && started.elapsed() < MAX_DURATION {
        let before = Instant::now();
        file.write_all(&bytes).with_context(context)?;
        file.sync_data().with_context(context)?;
        times.push(before.elapsed());
    }
    Ok(times)
}

/// Returns the 99th percentile of the durations.
fn percentile_99(times: &mut [Duration]) -> Duration {
    times.sort_unstable();
    let index = (times.len() * 99).div_ceil(100).saturating_sub(1);
    times.get(index).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fsync_percentile_ignores_the_slowest_one_percent_of_writes() {
        let ms = Duration::from_millis;
        let mut times: Vec<_> = (1..=99).map(|_| ms(2)).chain([ms(900)]).collect();
        assert_eq!(percentile_99(&mut times), ms(2));
        times.push(ms(900));
        assert_eq!(percentile_99(&mut times), ms(900));
        assert_eq!(percentile_99(&mut []), ms(0));
    }

    #[test]
    fn fsync_measurement_removes_its_test_file() {
        let folder = tempfile::tempdir().unwrap();
        log_fsync_latency(folder.path()).unwrap();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        assert!(log_fsync_latency(&folder.path().join("none")).is_err());
    }
}
