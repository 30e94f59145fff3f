//! Measures elapsed time together with the host's CPU usage. When the CPUs are saturated, elapsed
//! time reflects the total amount of work, not how much of it runs in parallel.

use std::time::Instant;

use anyhow::Context;

/// A measurement in progress.
pub struct Stopwatch {
    at: Instant,
    cpu_ticks: [f64; 2],
}

/// The elapsed time and CPU usage of a finished measurement.
#[derive(Debug, Clone, Copy)]
pub struct Effort {
    /// Wall-clock time.
    pub seconds: f64,
    /// CPU seconds used by all processes on this host.
    pub cpu_seconds: f64,
}

impl Stopwatch {
    /// Starts a measurement.
    pub fn start() -> anyhow::Result<Self> {
        Ok(Self {
            at: Instant::now(),
            cpu_ticks: read_cpu_ticks()?,
        })
    }

    /// Returns the time and CPU usage since the start.
    pub fn elapsed(&self) -> anyhow::Result<Effort> {
        let seconds = self.at.elapsed().as_secs_f64();
        let [used, all] = read_cpu_ticks()?;
        let busy = (used - self.cpu_ticks[0]) / (all - self.cpu_ticks[1]);
        #[expect(clippy::cast_precision_loss, reason = "the CPU count is small")]
        let processors = std::thread::available_parallelism()?.get() as f64;
        Ok(Effort {
            seconds,
            cpu_seconds: busy * processors * seconds,
        })
    }
}

/// Returns the busy ticks and the total ticks of all CPUs since the host booted.
fn read_cpu_ticks() -> anyhow::Result<[f64; 2]> {
    let text = std::fs::read_to_string("/proc/stat").context("read /proc/stat")?;
    parse_cpu_ticks(&text).context("cannot parse the CPU line of /proc/stat")
}

// The columns are user, nice, system, idle, iowait, irq, softirq and steal. Guest time is included
// in user time (proc_stat(5)).
fn parse_cpu_ticks(text: &str) -> Option<[f64; 2]> {
    let line = text.lines().next()?.strip_prefix("cpu ")?;
    let each: Option<Vec<f64>> = line
        .split_whitespace()
        .map(|word| word.parse().ok())
        .collect();
    let each = each?;
    let all: f64 = each.get(..8)?.iter().sum();
    Some([all - each[3] - each[4], all])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_cpu_ticks_exclude_idle_and_iowait() {
        let text = "cpu  100 20 30 400 50 6 7 8 90 0\ncpu0 1 2 3 4 5 6 7 8 9 0\n";
        assert_eq!(parse_cpu_ticks(text), Some([171.0, 621.0]));
        assert_eq!(parse_cpu_ticks("cpu  1 2 3\n"), None);
        assert!(read_cpu_ticks().unwrap()[0] <= read_cpu_ticks().unwrap()[1]);
    }
}
