//! Measures and logs the fsync latency of etcd's disk. etcd acknowledges a write only after its log
//! is on disk.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

/// The typical size of an etcd write, in bytes.
const WRITE: usize = 2300;
/// Enough writes to catch a disk's latency spikes.
const WRITES: usize = 500;

/// The time limit of the measurement. This is long enough to detect a slow disk.
const LONGEST: Duration = Duration::from_secs(10);

/// The 99th percentile latency that the etcd documentation recommends.
const GOOD: Duration = Duration::from_millis(10);

const FILE: &str = ".machined-fsync";

/// Measures the fsync latency in `dir` and logs it, as a warning if the disk is too slow for etcd.
pub fn tell(folder: &Path) -> anyhow::Result<()> {
    let file = folder.join(FILE);
    let times = measured(&file);
    std::fs::remove_file(&file).context("cannot remove the test file of the disk latency measurement")?;
    let mut times = times?;
    let (count, most) = (times.len(), slowest(&mut times));
    let place = folder.display();
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let text = format!(
        "the disk at {place} completed 99 % of {count} synced writes within {:.1} ms",
        ms(most)
    );
    if most <= GOOD {
        tracing::info!("{text}")
    } else {
        tracing::warn!(
            "{text}; etcd needs {:.0} ms or less, and loses its leader on a much slower disk",
            ms(GOOD)
        )
    }
    Ok(())
}

fn measured(path: &Path) -> anyhow::Result<Vec<Duration>> {
    let told = || format!("cannot measure the disk latency at {}", path.display());
    let mut options = OpenOptions::new();
    let options = options.write(true).create(true).truncate(true);
    let mut file: File = options.open(path).with_context(told)?;
    let (began, bytes, mut times) = (Instant::now(), [0x6d; WRITE], Vec::with_capacity(WRITES));
    while times.len() < WRITES && began.elapsed() < LONGEST {
        let before = Instant::now();
        file.write_all(&bytes).with_context(told)?;
        file.sync_data().with_context(told)?;
        times.push(before.elapsed());
    }
    Ok(times)
}

/// Returns the 99th percentile of the durations.
fn slowest(times: &mut [Duration]) -> Duration {
    times.sort_unstable();
    let index = (times.len() * 99).div_ceil(100).saturating_sub(1);
    times.get(index).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_write_in_a_hundred_is_nobodys_measure() {
        let ms = Duration::from_millis;
        let mut times: Vec<_> = (1..=99).map(|_| ms(2)).chain([ms(900)]).collect();
        assert_eq!(slowest(&mut times), ms(2));
        times.push(ms(900));
        assert_eq!(slowest(&mut times), ms(900));
        assert_eq!(slowest(&mut []), ms(0));
    }

    #[test]
    fn nothing_is_left_of_a_measurement() {
        let folder = tempfile::tempdir().unwrap();
        tell(folder.path()).unwrap();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        assert!(tell(&folder.path().join("none")).is_err());
    }
}
