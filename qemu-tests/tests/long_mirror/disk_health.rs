//! Tests that an NVMe disk's critical warning reaches the operator.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use qemu_tests::disk_rig::{BOOT_TIMEOUT, Rig, SERVING};
use qemu_tests::{Deadline, Machine, empty_disk, run};
use serde_json::Value;

const RELIABILITY_DEGRADED: u8 = 0x04;
const CHECK_NOW: &str = "systemctl start machined-disk-health.service";

#[test]
fn nvme_critical_warning_is_reported_until_it_clears() -> anyhow::Result<()> {
    let rig = Rig::new("disk-health", "{}")?;
    rig.image.disk(&rig.first.file)?;
    empty_disk(&rig.second.file)?;
    let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console("machined: maintenance", BOOT_TIMEOUT)?;
    rig.run(&machine, &["apply-config", "-f", &rig.config_path()])?;
    machine.console(SERVING, BOOT_TIMEOUT)?;

    eprintln!("waiting for the timer's first check");
    let device = wait_for_health(&rig, &mut machine, "second", "healthy")?;

    eprintln!("setting a critical warning on {device}");
    rig.bays()?
        .set_critical_warning(&rig.second, RELIABILITY_DEGRADED)?;
    machine.sh(CHECK_NOW, 180)?;
    wait_for_health(&rig, &mut machine, "second", "failing")?;
    wait_for_health(&rig, &mut machine, "first", "healthy")?;
    let line = machine.console(&format!("disk-unhealthy {device}:"), 180)?;
    ensure!(line.contains("(serial second) is failing"), "{line}");
    let table = rig.run(&machine, &["host", "disks"])?;
    ensure!(table.contains("reliability is degraded"), "{table}");
    let metrics = scrape_metrics(&rig, &machine)?;
    for sample in [
        format!(r#"machined_disk_health{{device="{device}",serial="second",state="failing"}} 1"#),
        format!(r#"machined_disk_temperature_celsius{{device="{device}",serial="second"}} 50"#),
    ] {
        ensure!(metrics.contains(&sample), "no {sample} in {metrics}");
    }

    eprintln!("clearing the warning");
    rig.bays()?.set_critical_warning(&rig.second, 0)?;
    machine.sh(CHECK_NOW, 180)?;
    wait_for_health(&rig, &mut machine, "second", "healthy")?;
    machine.console(&format!("disk-unhealthy {device} is resolved"), 180)?;
    // This check shares the machine, to save a boot.
    super::firmware::check_keyboard_driver_and_crash_dumps(&mut machine)?;
    machine.cut_power();
    rig.test_dir.done();
    Ok(())
}

/// Waits until `host disks` shows the disk in this state, and returns its device path.
fn wait_for_health(
    rig: &Rig,
    machine: &mut Machine,
    serial: &str,
    state: &str,
) -> anyhow::Result<String> {
    // Longer than the timer's interval, because a requested check can merge with a running check.
    let deadline = Deadline::new(360, format!("disk {serial} to be {state}"));
    loop {
        let output = rig.run(machine, &["host", "disks", "-o", "json"])?;
        let json: Value = serde_json::from_str(&output)?;
        let disks = json[0]["result"]["health"]
            .as_array()
            .context("the output has no health list")?;
        if let Some(disk) = disks
            .iter()
            .find(|disk| disk["serial"] == serial && disk["state"] == state)
        {
            return Ok(disk["device"].as_str().unwrap_or_default().to_owned());
        }
        if let Err(error) = deadline.left() {
            let log = machine.sh("journalctl -b --no-pager -u 'machined-disk-health.*'", 60)?;
            return Err(error.context(format!("{output}\n{log}")));
        }
        std::thread::sleep(Duration::from_secs(10));
    }
}

fn scrape_metrics(rig: &Rig, machine: &Machine) -> anyhow::Result<String> {
    let folder = rig.home().join("monitoring").display().to_string();
    rig.run(
        machine,
        &[
            "gen",
            "prometheus",
            "--secrets",
            &rig.secrets_path(),
            "-o",
            &folder,
        ],
    )?;
    let [ca, certificate, key] =
        ["ca.crt", "client.crt", "client.key"].map(|name| format!("{folder}/{name}"));
    let forward = format!("::{}", machine.api);
    let args = [
        "-fsS",
        "--http2",
        "--noproxy",
        "*",
        "--cacert",
        &ca,
        "--cert",
        &certificate,
        "--key",
        &key,
        "--connect-to",
        &forward,
        "https://cp1/metrics",
    ];
    let output = run(Path::new("curl"), &args, &[], 60)?;
    ensure!(output.code == 0, "{}", output.stderr);
    Ok(output.stdout)
}
