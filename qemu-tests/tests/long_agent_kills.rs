//! Tests that a machine bootstraps a cluster while its agent is killed repeatedly, reverts configs
//! that are not confirmed, and reports an etcd that hangs.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, TestDir, boot_until, kubectl, machinectl, machinectl_fails, put,
    ready_kubeconfig, restore_unconfigured, reusable_control_plane, wait_until_settled,
};

#[test]
fn cluster_survives_agent_kills_unconfirmed_configs_and_a_hung_etcd() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("agent-kills")?);
    let home = test_dir.path();
    let (demo, spec) = reusable_control_plane(home)?;
    let config = demo.join("cp1.yaml").display().to_string();
    let (mut machine, node) = restore_unconfigured(&image, &test_dir, &spec)?;
    machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60)?;
    machinectl(home, &["bootstrap", "-n", &node], 60)?;
    // Kill the agent during the bootstrap at growing intervals, so that each kill interrupts a
    // different step.
    machine.sh(KILL_AGENT_REPEATEDLY, 30)?;
    wait_until_settled(home, &node)?;
    machine.console("story: the agent was killed 14 times", 600)?;
    wait_until_settled(home, &node)?;
    let kubeconfig = ready_kubeconfig(home, &machine, &node)?;
    check_unconfirmed_config_is_reverted(home, &node, &config)?;
    check_unreachable_config_is_reverted(home, &node, &config)?;
    check_pods_survive_agent_kill(home, &mut machine, &kubeconfig, &node)?;
    // The kubelet may be about to restart the API server, so the power cut can interrupt that
    // restart.
    check_hung_etcd_is_reported(home, &mut machine, &node)?;

    machine.cut_power();
    let (_machine, node) = boot_until(&image, &test_dir, &spec, "cp1 is serving the machine API")?;
    wait_until_settled(home, &node)?;
    test_dir.done();
    Ok(())
}

fn check_unconfirmed_config_is_reverted(
    home: &Path,
    node: &str,
    config: &str,
) -> anyhow::Result<()> {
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
fn check_unreachable_config_is_reverted(
    home: &Path,
    node: &str,
    config: &str,
) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(config)?;
    let unreachable_network =
        "machine:\n  network: {interfaces: [{name: \"en*\", addresses: [192.0.2.7/24]}]}\n";
    let path = home.join("lost.yaml");
    put(&path, &text.replacen("machine:\n", unreachable_network, 1))?;
    let path = path.display().to_string();
    let args = ["apply-config", "-n", node, "-f", &path, "--mode", "try"];
    // The response may be lost when the address changes.
    if let Err(error) = machinectl(home, &[&args[..], &["--timeout", "45s"]].concat(), 60) {
        eprintln!("{error:#}");
    }
    let deadline = qemu_tests::Deadline::new(240, "the machine to be reachable again");
    let short = ["--request-timeout", "5s"];
    let history = [&["config", "history", "-n", node], &short[..]].concat();
    let mut was_unreachable = false;
    loop {
        match machinectl(home, &history, 60) {
            Ok(history) if history.matches("reverted").count() == 2 => break,
            Ok(_) => {}
            Err(_) => was_unreachable = true,
        }
        deadline.left()?;
    }
    ensure!(
        was_unreachable,
        "the machine was always reachable, so the tried config had no effect"
    );
    wait_until_settled(home, node)
}

const KILL_AGENT_REPEATEDLY: &str = "{ (n=0; for pause in 1 1 1 2 2 3 3 5 5 8 8 13 13 21; do sleep $pause; \
    systemctl kill -s KILL machined.service && n=$((n+1)); done; \
    echo story: the agent was killed $n times >/dev/console) >/dev/null 2>&1 </dev/null & }";

fn check_pods_survive_agent_kill(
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
    wait_until_settled(home, node)?;
    let ready = kubectl(kubeconfig, &["get", "node", "cp1"], 60)?;
    ensure!(ready.contains(" Ready"), "{ready}");
    let after = kubectl(kubeconfig, &pods, 60)?;
    ensure!(before == after, "pods were recreated: {before} {after}");
    Ok(())
}

/// Returns a shell command that sends a signal to every process in the guest with this name.
fn signal_command(name: &str, signal: &str) -> String {
    format!(
        "for p in /proc/[0-9]*; do read -r name <$p/comm; \
         [ \"$name\" = {name} ] && kill -{signal} ${{p#/proc/}}; done 2>/dev/null; true"
    )
}

fn check_hung_etcd_is_reported(
    home: &Path,
    machine: &mut Machine,
    node: &str,
) -> anyhow::Result<()> {
    machine.sh(&signal_command("etcd", "STOP"), 60)?;
    machine.console("machined: etcd-down etcd: ", 240)?;
    let status = machinectl(home, &["status", "-n", node], 120)?;
    ensure!(status.contains("etcd-down"), "{status}");
    machine.sh(&signal_command("etcd", "CONT"), 60)?;
    machine
        .console("machined: etcd-down etcd is resolved", 240)
        .map(drop)
}
