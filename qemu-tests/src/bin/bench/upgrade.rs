//! Compares a node's downtime in an OS upgrade with its downtime in a plain reboot.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use qemu_tests::{
    Deadline, Machine, Server, TestDir, UPGRADE_TIMEOUT, boot_upgradable, machinectl,
    ready_kubeconfig, release, run_quietly, wait_until_settled,
};

use crate::guest::is_ready;
use crate::settings::Settings;
use crate::table::Table;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Reboots and then upgrades a one-node cluster, once per round.
pub fn compare(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let (mut upgrades, mut reboots) = (Vec::new(), Vec::new());
    let (mut trial_boots, mut plain_boots) = (Vec::new(), Vec::new());
    for round in 1..=settings.rounds {
        let test_dir = TestDir::new("bench-upgrade")?;
        let home = test_dir.path();
        let server = Server {
            instruction_clock: true,
            ..Server::default()
        };
        let (mut machine, node, _) = boot_upgradable(&settings.image()?, &test_dir, server)?;
        machinectl(home, &["bootstrap", "-n", &node], 60)?;
        wait_until_settled(home, &node)?;
        let kubeconfig = ready_kubeconfig(home, &machine, &node)?;

        reboots.push(downtime(home, &kubeconfig, &["reboot", "-n", &node])?);
        plain_boots.push(registration_time(&mut machine)?);
        wait_until_settled(home, &node)?;
        let upgrade = ["upgrade", &release("0.0.1")?, "-n", &node];
        upgrades.push(downtime(home, &kubeconfig, &upgrade)?);
        trial_boots.push(registration_time(&mut machine)?);
        eprintln!("bench: round {round}: upgrades {upgrades:.1?}, reboots {reboots:.1?}");
        machine.cut_power();
        test_dir.done();
    }
    let figure = "node downtime in an upgrade | in a plain reboot";
    table.compare(figure, "s", &upgrades, &reboots, 1.05);
    let figure = "kernel start to node registered, in an upgrade | in a plain reboot";
    table.compare_without_target(figure, "s", &trial_boots, &plain_boots);
    Ok(())
}

/// Returns the guest's uptime in seconds at which kubelet registered the node in this boot. Unlike
/// the downtime, it hardly depends on the host's load, and not on kubelet's status interval.
fn registration_time(machine: &mut Machine) -> anyhow::Result<f64> {
    let command = "journalctl --boot --unit kubelet --output short-monotonic --no-pager \
                   | grep 'Successfully registered node'";
    let line = machine.sh(command, 120)?;
    line.split_once(']')
        .and_then(|(uptime, _)| uptime.trim_start_matches(['[', ' ']).parse().ok())
        .with_context(|| format!("cannot read the uptime from kubelet's log line: {line}"))
}

/// Runs a machinectl command that reboots the node, and returns the node's downtime in seconds of
/// host time.
fn downtime(home: &Path, kubeconfig: &Path, command: &[&str]) -> anyhow::Result<f64> {
    let deadline = Deadline::new(UPGRADE_TIMEOUT, "the node to be Ready in a new boot");
    let mut seen_ready = Vec::new();
    let mut next_boot_id = || loop {
        std::thread::sleep(POLL_INTERVAL);
        if let Some(boot_id) = boot_id_if_ready(kubeconfig, &deadline)? {
            seen_ready.push(Instant::now());
            return anyhow::Ok(boot_id);
        }
    };
    let old_boot_id = next_boot_id()?;
    std::thread::scope(|scope| {
        let rebooting = scope.spawn(|| machinectl(home, command, UPGRADE_TIMEOUT));
        while next_boot_id()? == old_boot_id {}
        rebooting
            .join()
            .map_err(|_| anyhow!("the thread that ran machinectl panicked"))?
    })?;
    let (outage, downtime) = measure_downtime(&seen_ready);
    eprintln!(
        "bench: {}: the node was down for {downtime:.0?}, and the API for {outage:.0?} of that",
        command[0]
    );
    Ok(downtime.as_secs_f64())
}

/// Returns the longest gap, and the time from its start to the last entry. After the outage, the API
/// server briefly serves the Node's status from the old boot, which must not end the downtime.
fn measure_downtime(times: &[Instant]) -> (Duration, Duration) {
    let outage = times.windows(2).max_by_key(|pair| pair[1] - pair[0]);
    let ends = outage.zip(times.last());
    ends.map(|(outage, last)| (outage[1] - outage[0], *last - outage[0]))
        .unwrap_or_default()
}

/// Returns the node's boot ID if the API server responds and the node is Ready.
fn boot_id_if_ready(kubeconfig: &Path, deadline: &Deadline) -> anyhow::Result<Option<String>> {
    // Use `--raw`, because otherwise kubectl first runs API discovery.
    let get = ["--request-timeout=5s", "get", "--raw", "/api/v1/nodes/cp1"];
    let env = [("KUBECONFIG", kubeconfig)];
    let text = run_quietly(Path::new("kubectl"), &get, &env, deadline)?.stdout;
    let node: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let boot_id = node["status"]["nodeInfo"]["bootID"].as_str();
    Ok(boot_id.filter(|_| is_ready(&text)).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_ready_status_after_the_outage_counts_as_downtime() {
        let start = Instant::now();
        let times = [0, 2, 100, 102, 106].map(|seconds| start + Duration::from_secs(seconds));
        let (outage, downtime) = measure_downtime(&times);
        assert_eq!((outage.as_secs(), downtime.as_secs()), (98, 104));
    }
}
