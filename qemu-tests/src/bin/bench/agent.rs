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
const CALM: Duration = Duration::from_secs(30);

/// How long the settled agent is measured.
const WATCHED: Duration = Duration::from_secs(120);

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
pub struct Agent {
    first: Sample,
    last: Sample,
    looks: u64,
}

/// Leaves the settled machine idle for a while, then reads the samples that the probe printed.
pub fn watch(home: &Path, node: &str) -> anyhow::Result<Agent> {
    let before = looks(home, node)?;
    let seconds = (CALM + WATCHED).as_secs();
    eprintln!("bench: measuring the idle agent for {seconds} s");
    let log = home.join("cp1.serial.log");
    std::thread::sleep(CALM);
    let calm = samples(&log)?.len();
    std::thread::sleep(WATCHED);
    // The probe prints a sample every ten seconds, or less often on a slow machine.
    let deadline = Deadline::new(60, "samples of the settled agent");
    let mut seen = samples(&log)?;
    while seen.len() < calm + 2 {
        deadline.left()?;
        std::thread::sleep(Duration::from_secs(1));
        seen = samples(&log)?;
    }
    // The measurement window ends at the last sample, so this request does not affect it.
    let looks = looks(home, node)?.saturating_sub(before);
    let last = seen.pop().context("no last sample")?;
    Ok(Agent {
        first: seen.swap_remove(calm),
        last,
        looks,
    })
}

fn looks(home: &Path, node: &str) -> anyhow::Result<u64> {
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

fn samples(log: &Path) -> anyhow::Result<Vec<Sample>> {
    let bytes = std::fs::read(log).with_context(|| format!("read {}", log.display()))?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    // The final period marks a complete line.
    let whole = |line: &&str| line.contains("bench: agent ") && line.trim_end().ends_with('.');
    Ok(text.lines().filter(whole).filter_map(sample).collect())
}

fn sample(line: &str) -> Option<Sample> {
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

impl Agent {
    /// Adds the agent's rows to the table.
    pub fn rows(&self, table: &mut Table) {
        let (first, last) = (&self.first, &self.last);
        let mib = |kib: f64| kib / 1024.0;
        table.bound("agent: resident, steady", "MiB", mib(last.rss_kib), 12.0);
        let parts = format!("{:.1} MiB", mib(last.anon_kib));
        table.tell("agent: resident, anonymous pages only", parts);
        table.tell(
            "agent: resident, peak since it started",
            format!("{:.1} MiB", mib(last.peak_kib)),
        );
        let window = last.up - first.up;
        let percent = (last.usage_us - first.usage_us) / 1e6 / window * 100.0;
        table.bound("agent: CPU when idle", "% of a core", percent, 0.1);
        table.tell(
            "agent: full reconcile passes while idle",
            self.looks.to_string(),
        );
        table.note(format!("idle window: {window:.0} s of guest time"));
        if (first.pid - last.pid).abs() > 0.5 {
            table.note(
                "the agent restarted during the idle window, so its figures mix two processes",
            );
        }
    }
}
