//! Measures the `host` views on a node with 80 pods, and `host usage` with
//! 200,000 files beside `du`.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::Cluster;

use crate::settings::Settings;
use crate::table::Table;

/// The kernel's quota of keyrings lets a container machine run fewer than 100 pods.
const PODS: usize = 80;
const FILES: usize = 200_000;
const VOLUME: &str = "/var/lib/volumes/many";
const RUNS: usize = 5;

pub fn measure(_: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("bench-diagnostics", &["cp1"])?;
    cluster.until_kubectl("taint nodes cp1 node-role.kubernetes.io/control-plane-")?;
    cluster.until_kubectl(&format!(
        "create deployment many --image=localhost/machined/embedded:1 --replicas={PODS} -- /pause"
    ))?;
    cluster.until(600, "all pods to run", |cluster, _| {
        let ready =
            cluster.until_kubectl("get deployment many -ojsonpath={.status.readyReplicas}")?;
        ensure!(ready == PODS.to_string(), "{ready} pods are ready");
        Ok(())
    })?;
    for (view, row, rows) in [
        ("network --all", "veth", PODS),
        ("disks", "tmpfs", 1),
        ("processes", "pause", 2 * PODS),
        ("containers", "running", PODS),
        ("images", "embedded", 1),
    ] {
        let mut times = Vec::new();
        for _ in 0..RUNS {
            let (seconds, output) = time_machinectl(&cluster, &format!("host {view}"))?;
            ensure!(
                output.matches(row).count() >= rows,
                "host {view} is incomplete: {output}"
            );
            times.push(seconds);
        }
        table.check_median(&format!("host {view} with {PODS} pods"), "s", &times, 1.0);
    }
    cluster.until_kubectl("delete deployment many")?;
    measure_usage(&mut cluster, table)?;
    cluster.done();
    Ok(())
}

fn time_machinectl(cluster: &Cluster, line: &str) -> anyhow::Result<(f64, String)> {
    let mut command = cluster.operator_command("machinectl")?;
    command
        .args(line.split(' '))
        .args(["-n", &cluster.node_argument("cp1")?]);
    time_command(&mut command)
}

fn time_command(command: &mut Command) -> anyhow::Result<(f64, String)> {
    let started = Instant::now();
    let output = command.output()?;
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok((
        started.elapsed().as_secs_f64(),
        String::from_utf8(output.stdout)?,
    ))
}

fn measure_usage(cluster: &mut Cluster, table: &mut Table) -> anyhow::Result<()> {
    let node = cluster.node_ref("cp1")?;
    let (volume, procfs) = (node.path(VOLUME)?, node.path("/proc")?);
    let create = format!(
        "for n in $(seq {}); do mkdir -p {VOLUME}/$n; cd {VOLUME}/$n; touch $(seq 1000); done",
        FILES / 1000
    );
    node.sh(&create, 300)?;
    let (mut ours, mut du, mut slowest_status, mut peak_kib) =
        (Vec::new(), Vec::new(), 0_f64, None);
    for _ in 0..RUNS {
        let mut command = cluster.operator_command("machinectl")?;
        command.args(["host", "usage", "-n", &cluster.node_argument("cp1")?]);
        let (scan, deadline) = (
            std::thread::spawn(move || time_command(&mut command)),
            Deadline::new(60, "host usage"),
        );
        while !scan.is_finished() {
            deadline.left()?;
            slowest_status = slowest_status.max(time_machinectl(cluster, "status")?.0);
            peak_kib = peak_kib.max(peak_kib_of_scan(&procfs));
            std::thread::sleep(Duration::from_millis(100));
        }
        let (seconds, output) = scan.join().ok().context("the scan's thread panicked")??;
        ensure!(
            output.contains(&(FILES + FILES / 1000 + 1).to_string()),
            "the scan is incomplete: {output}"
        );
        ours.push(seconds);
        du.push(time_command(Command::new("du").arg("-sx").arg(&volume))?.0);
    }
    table.check_median("host usage with 200,000 files", "s", &ours, 20.0);
    table.compare_without_target("host usage | du", "s", &ours, &du);
    table.check_limit(
        "peak memory of the scan",
        "MiB",
        f64::from(peak_kib.context("the scan was never observed")?) / 1024.0,
        64.0,
    );
    table.check_limit("slowest status during the scan", "s", slowest_status, 1.0);
    Ok(())
}

fn peak_kib_of_scan(procfs: &Path) -> Option<u32> {
    let mut processes = procfs.read_dir().ok()?.flatten().map(|entry| entry.path());
    let scan = processes.find(|process| {
        std::fs::read(process.join("cmdline")).is_ok_and(|line| line.ends_with(b"scan\0usage\0"))
    })?;
    let status = std::fs::read_to_string(scan.join("status")).ok()?;
    status
        .split_once("VmHWM:")?
        .1
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}
