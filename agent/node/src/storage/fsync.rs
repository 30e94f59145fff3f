//! How quickly a disk keeps what it is told: etcd answers nobody before its log is on it.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

/// As much as etcd writes at a time, and as often as tells a disk's slow moments.
const WRITE: usize = 2300;
const WRITES: usize = 500;

/// Enough is known of a slow one by then.
const LONGEST: Duration = Duration::from_secs(10);

/// What etcd's makers ask for.
const GOOD: Duration = Duration::from_millis(10);

const FILE: &str = ".machined-fsync";

/// Tells how quick the disk of a folder is.
pub fn tell(folder: &Path) -> anyhow::Result<()> {
    let file = folder.join(FILE);
    let times = measured(&file);
    std::fs::remove_file(&file).context("remove what was written to measure the disk")?;
    let mut times = times?;
    let (count, most) = (times.len(), slowest(&mut times));
    let place = folder.display();
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let text = format!(
        "the disk at {place} keeps 99 % of {count} writes within {:.1} ms",
        ms(most)
    );
    if most <= GOOD {
        tracing::info!("{text}")
    } else {
        tracing::warn!(
            "{text}; etcd wants it within {:.0} ms, and loses its leader where a disk is much slower",
            ms(GOOD)
        )
    }
    Ok(())
}

fn measured(path: &Path) -> anyhow::Result<Vec<Duration>> {
    let told = || format!("measure the disk at {}", path.display());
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

/// The longest but for one in a hundred.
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
