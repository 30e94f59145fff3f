//! Measures the `host` views on a node with 110 pods in a real containerd, and `host usage` with
//! 200,000 files beside `du`.

mod pods;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::Cluster;

use crate::settings::Settings;
use crate::table::Table;

const PODS: usize = 110;
const FILES: usize = 200_000;
const RUNS: usize = 5;

pub fn measure(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let mut cluster = Cluster::new("bench-diagnostics", settings.backend(), &["cp1"])?;
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;
    let home = cluster.home().to_owned();
    let pods = pods::RealPods::start(settings, cluster.node("cp1")?, &home, PODS)?;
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
    drop(pods);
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
    let (volume, procfs) = (
        cluster.node("cp1")?.path("/var/lib/kubelet/pods/many")?,
        cluster.node("cp1")?.path("/proc")?,
    );
    for number in 0..FILES {
        let directory = volume.join((number / 1000).to_string());
        std::fs::create_dir_all(&directory)?;
        std::fs::File::create(directory.join(number.to_string()))?;
    }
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
