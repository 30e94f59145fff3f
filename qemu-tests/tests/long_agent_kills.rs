//! Tests that a machine bootstraps a cluster while its agent is killed repeatedly, reverts configs
//! that are not confirmed, and reports an etcd that hangs.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Workshop, booted, kubectl, machinectl, machinectl_fails, put, ready_kubeconfig,
    restore_unconfigured, reusable_control_plane, settled,
};

#[test]
fn a_cluster_comes_and_stays_through_hard_times() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("agent-kills")?);
    let home = shop.path();
    let (demo, spec) = reusable_control_plane(home)?;
    let config = demo.join("cp1.yaml").display().to_string();
    let at = (&image, &shop);
    let (mut machine, node) = restore_unconfigured(at, &spec)?;
    machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60)?;
    machinectl(home, &["bootstrap", "-n", &node], 60)?;
    // Kill the agent during the bootstrap at growing intervals, so that each kill interrupts a
    // different step.
    machine.sh(KILLS, 30)?;
    settled(home, &node)?;
    machine.console("story: the agent was killed 14 times", 600)?;
    settled(home, &node)?;
    let kubeconfig = ready_kubeconfig(home, &machine, &node)?;
    a_try_goes_back(home, &node, &config)?;
    a_try_that_nobody_can_reach_goes_back(home, &node, &config)?;
    a_killed_agent_goes_on(home, &mut machine, &kubeconfig, &node)?;
    // The kubelet may be about to restart the API server, so the power cut can interrupt that
    // restart.
    an_etcd_that_is_down_is_named(home, &mut machine, &node)?;

    machine.cut_power();
    let (_machine, node) = booted(at, &spec, "cp1 is serving the machine API")?;
    settled(home, &node)?;
    shop.done();
    Ok(())
}

fn a_try_goes_back(home: &Path, node: &str, config: &str) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(config)?;
    let tried = text.replacen(
        "machine:\n",
        "machine:\n  sysctls:\n    vm.swappiness: \"7\"\n",
        1,
    );
    ensure!(tried != text, "the generated config has no `machine:` line");
    let path = home.join("tried.yaml");
    put(&path, &tried)?;
    let path = path.display().to_string();
    let apply = [
        "apply-config",
        "-n",
        node,
        "-f",
        &path,
        "--mode",
        "try",
        "--timeout",
        "20s",
    ];
    machinectl(home, &apply, 60)?;
    // Neither a dry run nor an invalid config affects the config that is waiting for confirmation.
    machinectl(
        home,
        &["apply-config", "-n", node, "-f", config, "--dry-run"],
        60,
    )?;
    let bad = home.join("bad.yaml");
    put(&bad, &text.replace("hostname:", "hostnam:"))?;
    let bad = bad.display().to_string();
    machinectl_fails(home, &["apply-config", "-n", node, "-f", &bad], 60)?;
    let deadline = qemu_tests::Deadline::new(120, "the unconfirmed config to be reverted");
    loop {
        let history = machinectl(home, &["config", "history", "-n", node], 60)?;
        if history.contains("reverted") {
            return Ok(());
        }
        deadline.left()?;
    }
}

/// Tries a config with an unreachable address, so that no client can confirm it or query the
/// machine.
fn a_try_that_nobody_can_reach_goes_back(
    home: &Path,
    node: &str,
    config: &str,
) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(config)?;
    let lost = "machine:\n  network: {interfaces: [{name: \"en*\", addresses: [192.0.2.7/24]}]}\n";
    let path = home.join("lost.yaml");
    put(&path, &text.replacen("machine:\n", lost, 1))?;
    let path = path.display().to_string();
    let words = ["apply-config", "-n", node, "-f", &path, "--mode", "try"];
    // The response may be lost when the address changes.
    if let Err(why) = machinectl(home, &[&words[..], &["--timeout", "45s"]].concat(), 60) {
        eprintln!("{why:#}");
    }
    let deadline = qemu_tests::Deadline::new(240, "the machine to be reachable again");
    let short = ["--request-timeout", "5s"];
    let history = [&["config", "history", "-n", node], &short[..]].concat();
    let mut away = false;
    loop {
        match machinectl(home, &history, 60) {
            Ok(history) if history.matches("reverted").count() == 2 => break,
            Ok(_) => {}
            Err(_) => away = true,
        }
        deadline.left()?;
    }
    ensure!(away, "the machine was always reachable, so the tried config had no effect");
    settled(home, node)
}

const KILLS: &str = "{ (n=0; for pause in 1 1 1 2 2 3 3 5 5 8 8 13 13 21; do sleep $pause; \
    systemctl kill -s KILL machined.service && n=$((n+1)); done; \
    echo story: the agent was killed $n times >/dev/console) >/dev/null 2>&1 </dev/null & }";

fn a_killed_agent_goes_on(
    home: &Path,
    machine: &mut Machine,
    kubeconfig: &Path,
    node: &str,
) -> anyhow::Result<()> {
    let pods = [
        "get",
        "pods",
        "-A",
        "-o",
        "jsonpath={.items[*].metadata.uid}",
    ];
    let before = kubectl(kubeconfig, &pods, 60)?;
    machine.sh("systemctl kill -s KILL machined.service", 30)?;
    machine.console("cp1 is serving the machine API", 60)?;
    settled(home, node)?;
    let ready = kubectl(kubeconfig, &["get", "node", "cp1"], 60)?;
    ensure!(ready.contains(" Ready"), "{ready}");
    let after = kubectl(kubeconfig, &pods, 60)?;
    ensure!(before == after, "pods were recreated: {before} {after}");
    Ok(())
}

/// Returns a shell command that sends a signal to every process in the guest with this name.
fn signal(name: &str, signal: &str) -> String {
    format!(
        "for p in /proc/[0-9]*; do read -r name <$p/comm; \
         [ \"$name\" = {name} ] && kill -{signal} ${{p#/proc/}}; done 2>/dev/null; true"
    )
}

fn an_etcd_that_is_down_is_named(
    home: &Path,
    machine: &mut Machine,
    node: &str,
) -> anyhow::Result<()> {
    machine.sh(&signal("etcd", "STOP"), 60)?;
    machine.console("machined: etcd-down etcd: ", 240)?;
    let status = machinectl(home, &["status", "-n", node], 120)?;
    ensure!(status.contains("etcd-down"), "{status}");
    machine.sh(&signal("etcd", "CONT"), 60)?;
    machine
        .console("machined: etcd-down etcd is resolved", 240)
        .map(drop)
}
