//! Measures the idle agent's memory and CPU use from outside, so that the measurement causes no
//! work for the agent.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use qemu_tests::{Deadline, machinectl};

use crate::table::Table;

/// A script that prints the agent's CPU and memory counters from the kernel to the console every
/// ten seconds.
pub const PROBE: &str = r#"while sleep 10; do
    cgroup=/sys/fs/cgroup/system.slice/machined.service
    read -r pid <$cgroup/cgroup.procs && [ "$pid" ] || continue
    read -r _ usage <$cgroup/cpu.stat
    read -r up _ </proc/uptime
    while read -r key value _; do
        case $key in VmHWM:) peak=$value ;; VmRSS:) rss=$value ;; RssAnon:) anon=$value ;; esac
    done </proc/$pid/status
    echo "bench: agent up=$up usage=$usage peak=$peak rss=$rss anon=$anon pid=$pid." >/dev/console
done
"#;

/// The systemd unit that runs [`PROBE`].
pub const UNIT: &str = "[Unit]\nDescription=Bench probe\n[Service]\nImportCredential=bench.probe\n\
    ExecStart=/usr/bin/sh %d/bench.probe\n";

/// The delay between the machine becoming settled and the first sample that counts.
const WARM_UP: Duration = Duration::from_secs(30);

/// How long the settled agent is measured.
const MEASUREMENT_WINDOW: Duration = Duration::from_secs(120);

/// One line of the probe's output.
struct Sample {
    up: f64,
    usage_us: f64,
    peak_kib: f64,
    rss_kib: f64,
    anon_kib: f64,
    pid: f64,
}

/// Measurements of the idle agent.
pub struct IdleAgentStats {
    first: Sample,
    last: Sample,
    reconcile_passes: u64,
}

/// Leaves the settled machine idle for a while, then reads the samples that the probe printed.
pub fn measure_idle(home: &Path, node: &str) -> anyhow::Result<IdleAgentStats> {
    let before = reconcile_count(home, node)?;
    let seconds = (WARM_UP + MEASUREMENT_WINDOW).as_secs();
    eprintln!("bench: measuring the idle agent for {seconds} s");
    let log = home.join("cp1.serial.log");
    std::thread::sleep(WARM_UP);
    let warm_up_samples = read_samples(&log)?.len();
    std::thread::sleep(MEASUREMENT_WINDOW);
    // The probe prints a sample every ten seconds, or less often on a slow machine.
    let deadline = Deadline::new(60, "samples of the settled agent");
    let mut samples = read_samples(&log)?;
    while samples.len() < warm_up_samples + 2 {
        deadline.left()?;
        std::thread::sleep(Duration::from_secs(1));
        samples = read_samples(&log)?;
    }
    // The measurement window ends at the last sample, so this request does not affect it.
    let passes = reconcile_count(home, node)?.saturating_sub(before);
    let last = samples.pop().context("no last sample")?;
    Ok(IdleAgentStats {
        first: samples.swap_remove(warm_up_samples),
        last,
        reconcile_passes: passes,
    })
}

fn reconcile_count(home: &Path, node: &str) -> anyhow::Result<u64> {
    let text = machinectl(home, &["status", "-n", node, "-o", "json"], 60)?;
    let digits = text.split("\"looks\":").nth(1).map(|rest| {
        let rest = rest.trim_start().chars();
        rest.take_while(char::is_ascii_digit).collect::<String>()
    });
    let digits = digits.with_context(|| format!("the status has no `looks` field: {text}"))?;
    digits
        .parse()
        .with_context(|| format!("the status field `looks` is not a number: {digits:?}"))
}

fn read_samples(log: &Path) -> anyhow::Result<Vec<Sample>> {
    let bytes = std::fs::read(log).with_context(|| format!("read {}", log.display()))?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    // The final period marks a complete line.
    let is_complete =
        |line: &&str| line.contains("bench: agent ") && line.trim_end().ends_with('.');
    Ok(text
        .lines()
        .filter(is_complete)
        .filter_map(parse_sample)
        .collect())
}

fn parse_sample(line: &str) -> Option<Sample> {
    let line = line.trim_end().trim_end_matches('.');
    let field = |name: &str| {
        let mut words = line
            .split_whitespace()
            .filter_map(|word| word.split_once('='));
        words.find(|(key, _)| *key == name)?.1.parse().ok()
    };
    Some(Sample {
        up: field("up")?,
        usage_us: field("usage")?,
        peak_kib: field("peak")?,
        rss_kib: field("rss")?,
        anon_kib: field("anon")?,
        pid: field("pid")?,
    })
}

impl IdleAgentStats {
    /// Adds the agent's rows to the table.
    pub fn add_rows(&self, table: &mut Table) {
        let (first, last) = (&self.first, &self.last);
        let mib = |kib: f64| kib / 1024.0;
        table.record(
            "agent: resident, steady",
            format!("{:.1} MiB", mib(last.rss_kib)),
        );
        let parts = format!("{:.1} MiB", mib(last.anon_kib));
        table.record("agent: resident, anonymous pages only", parts);
        table.record(
            "agent: resident, peak since it started",
            format!("{:.1} MiB", mib(last.peak_kib)),
        );
        let window = last.up - first.up;
        let percent = (last.usage_us - first.usage_us) / 1e6 / window * 100.0;
        table.check_limit("agent: CPU when idle", "% of a core", percent, 0.1);
        table.record(
            "agent: full reconcile passes while idle",
            self.reconcile_passes.to_string(),
        );
        table.note(format!("idle window: {window:.0} s of guest time"));
        if (first.pid - last.pid).abs() > 0.5 {
            table.note(
                "the agent restarted during the idle window, so its figures mix two processes",
            );
        }
    }
}
