//! Reads the uptime and the unreclaimable memory (`MemTotal - MemAvailable`) that a guest reports
//! during a benchmark. An emulated machine's clock is independent of the host's (decision 16): it
//! runs slower when the host is busy.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use qemu_tests::{Deadline, Machine, Spec, run_quietly};

use crate::guest::unit;

const PROBE: &str = r#"while sleep 0.5; do
    read -r up _ </proc/uptime
    while read -r key value _; do
        case $key in MemTotal:) total=$value ;; MemAvailable:) free=$value ;; esac
    done </proc/meminfo
    echo "bench: at $up memory $((total - free)) kB." >/dev/console
done
"#;
const UNIT: &str = "[Unit]\nDescription=Bench vitals\n[Service]\nImportCredential=bench.vitals\n\
    ExecStart=/usr/bin/sh %d/bench.vitals\n";

/// The delay between all pods running and the memory sample.
const WARM_UP: Duration = Duration::from_secs(60);

/// Adds a unit that prints the machine's uptime and memory use to the console twice a second.
pub fn with_probe(spec: Spec) -> Spec {
    let probe = unit("bench-vitals.service", UNIT);
    let mut spec = spec;
    let script = PROBE.as_bytes().to_vec();
    spec.credentials.push(("bench.vitals".to_owned(), script));
    spec.credentials.push(probe.credential);
    spec.append = format!("{} {}", spec.append, probe.append);
    spec
}

/// Waits until all system pods are Ready and one more minute, then returns the memory in use in
/// MiB.
pub fn memory_in_use(machine: &Machine, kubeconfig: &Path, log: &Path) -> anyhow::Result<f64> {
    let deadline = Deadline::new(600, "all pods of the cluster to run");
    let columns = "jsonpath={.items[*].status.conditions[?(@.type==\"Ready\")].status}";
    let args = ["get", "pods", "-n", "kube-system", "-o", columns];
    let args = [&["--server", &machine.kube], &args[..]].concat();
    let env = [("KUBECONFIG", kubeconfig)];
    loop {
        let output = run_quietly(Path::new("kubectl"), &args, &env, &deadline)?;
        // The six pods are etcd, the three control plane components, kube-proxy and CoreDNS.
        let mut pods = output.stdout.split_whitespace();
        if pods.clone().count() >= 6 && pods.all(|ready| ready == "True") {
            break;
        }
        deadline.left()?;
        std::thread::sleep(Duration::from_secs(5));
    }
    std::thread::sleep(WARM_UP);
    let mib = last_sample(log)?.1 / 1024.0;
    eprintln!("bench: {mib:.0} MiB are in use");
    Ok(mib)
}

/// Returns the guest's uptime in seconds. Waits for the first sample if there is none yet.
pub fn uptime(log: &Path) -> anyhow::Result<f64> {
    if let Ok((up, _)) = last_sample(log) {
        return Ok(up);
    }
    let deadline = Deadline::new(60, "the machine to report its uptime");
    loop {
        std::thread::sleep(Duration::from_millis(100));
        match last_sample(log) {
            Ok((up, _)) => return Ok(up),
            Err(why) => deadline.left().context(why)?,
        };
    }
}

/// Returns the latest sample: uptime in seconds and memory in kB.
fn last_sample(log: &Path) -> anyhow::Result<(f64, f64)> {
    let text = std::fs::read(log).with_context(|| format!("read {}", log.display()))?;
    let text = String::from_utf8_lossy(&text).into_owned();
    let sample = text.lines().rev().find_map(|line| {
        let (up, memory) = line.split_once("bench: at ")?.1.split_once(" memory ")?;
        let memory = memory.strip_suffix(" kB.")?;
        Some((up.parse().ok()?, memory.parse().ok()?))
    });
    sample.context("the machine has not reported its uptime and memory use yet")
}
