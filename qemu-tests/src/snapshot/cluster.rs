//! Saves all machines of a local cluster at one instant, and restores them in another directory.
//!
//! A snapshot holds each machine's memory, and a copy of the test's directory with the disks, the
//! firmware variables and the contexts. The machines do not reboot.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;

use super::{copy_directory, quoted, start_saving_memory, wait_for_migration};
use crate::qmp::Channel;
use crate::{Deadline, LocalCluster, binary, other_machinectl, put};

pub(super) const HOME: &str = "home";

/// Takes QEMU's place at the front of `PATH`, so that `machinectl cluster start` starts paused
/// machines that wait for their saved memory.
const WAITING_QEMU: &str = r#"#!/bin/sh
PATH=${PATH#*:}
exec qemu-system-x86_64 "$@" -S -incoming defer
"#;

/// Writes a snapshot of the running cluster into the empty directory `folder`, and powers the
/// cluster off.
pub(super) fn save(cluster: &LocalCluster<'_>, folder: &Path) -> anyhow::Result<()> {
    save_memory(connect_to_monitors(cluster)?, folder)?;
    cluster.machinectl(&["cluster", "stop", cluster.name()])?;
    copy_directory(cluster.home, &folder.join(HOME))
}

/// Pauses all named machines, and then writes the memory of each into `folder`.
pub(super) fn save_memory(
    mut monitors: Vec<(String, Channel)>,
    folder: &Path,
) -> anyhow::Result<()> {
    for (_, monitor) in &mut monitors {
        monitor.execute("stop", &json!({}))?;
    }
    for (machine, monitor) in &mut monitors {
        let memory = memory_file(folder, machine);
        let (partial, complete) = (quoted(&memory.with_extension("partial")), quoted(&memory));
        let command = format!("zstd -q -1 -o {partial} && mv {partial} {complete}");
        start_saving_memory(monitor, &command)?;
        wait_for_migration(monitor, &format!("the memory of {machine} to be saved"))?;
        // QEMU reports success when it has written to the pipe, which is before zstd has finished.
        let deadline = Deadline::quiet(60, format!("zstd to write {}", memory.display()));
        while !memory.exists() {
            deadline.left()?;
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    Ok(())
}

/// Starts the cluster that [`save`] wrote into `folder`. The cluster must not exist yet.
pub(super) fn load(cluster: &LocalCluster<'_>, folder: &Path) -> anyhow::Result<()> {
    copy_directory(&folder.join(HOME), cluster.home)?;
    start_paused(cluster)?;
    load_memory(connect_to_monitors(cluster)?, folder)
}

/// Loads the files of [`save_memory`] into machines that wait for their memory, and resumes them.
pub(super) fn load_memory(
    mut monitors: Vec<(String, Channel)>,
    folder: &Path,
) -> anyhow::Result<()> {
    for (machine, monitor) in &mut monitors {
        let uri = format!("exec:zstd -dc {}", quoted(&memory_file(folder, machine)));
        monitor.execute("migrate-incoming", &json!({ "uri": uri }))?;
        wait_for_migration(monitor, &format!("the memory of {machine} to be loaded"))?;
    }
    // All machines continue together, so that none of them misses the others' heartbeats.
    for (_, monitor) in &mut monitors {
        monitor.execute("cont", &json!({}))?;
    }
    Ok(())
}

fn start_paused(cluster: &LocalCluster<'_>) -> anyhow::Result<()> {
    let programs = cluster.home.join("waiting-qemu");
    std::fs::create_dir_all(&programs)?;
    let qemu = programs.join("qemu-system-x86_64");
    put(&qemu, WAITING_QEMU)?;
    std::fs::set_permissions(&qemu, std::fs::Permissions::from_mode(0o755))?;
    let path = format!("PATH={}:{}", programs.display(), std::env::var("PATH")?);
    let machinectl = binary("MACHINECTL", "machinectl")?.display().to_string();
    let start = [&path, &machinectl, "cluster", "start", cluster.name()];
    other_machinectl(Path::new("env"), cluster.home, &start, 120).map(drop)
}

fn connect_to_monitors(cluster: &LocalCluster<'_>) -> anyhow::Result<Vec<(String, Channel)>> {
    // A socket's path is limited to 107 bytes, so the directory is addressed by its descriptor.
    let folder = File::open(cluster.folder())?;
    let connect = |machine: String| {
        let socket = format!("/proc/self/fd/{}/{machine}.qmp", folder.as_raw_fd());
        Ok((machine, Channel::monitor(Path::new(&socket))?))
    };
    cluster.machine_names()?.into_iter().map(connect).collect()
}

fn memory_file(folder: &Path, machine: &str) -> PathBuf {
    folder.join(format!("{machine}.memory"))
}
