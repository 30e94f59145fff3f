//! Implements `machined storage`, which keeps the storage of the `zfs`, `lvm` and `multipath`
//! extensions available, and reports missing storage to the agent.

mod device_mapper;
mod guards;
mod pools;
mod zfs;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::os::unix::net::UnixDatagram;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::Context;
use machine_plan::extensions::storage::{STORAGE_PLAN_FILE, StoragePlan, StorageReport};

use super::ExtensionStore;
use crate::conditions::{Condition, ConditionKind};
pub(crate) use device_mapper::write_storage_settings;

/// The extension's unit that imports pools for an agent without `machined storage`. Trial records of
/// all releases use this name for the check that the pools are imported.
pub(super) const ZFS_IMPORT_UNIT: &str = "zfs-pools.service";
/// The extension's unit that mounts datasets for an agent without `machined storage`.
pub(super) const ZFS_MOUNT_UNIT: &str = "zfs-mount.service";

const CHECK_INTERVAL: Duration = Duration::from_secs(20);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// How long containerd waits for the first import. The agent waits 180 s for a unit to start.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(150);

/// Checks the storage until the unit is stopped. Returns at once if the machine has no storage extension.
pub async fn run_storage_monitor() -> anyhow::Result<()> {
    let plan: StoragePlan = match std::fs::read(STORAGE_PLAN_FILE) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .with_context(|| format!("cannot parse {STORAGE_PLAN_FILE}"))?,
        Err(error) if error.kind() == ErrorKind::NotFound => StoragePlan::default(),
        Err(error) => return Err(error).context(format!("cannot read {STORAGE_PLAN_FILE}")),
    };
    let store = ExtensionStore::default();
    let mut pools = plan
        .extensions
        .contains("zfs")
        .then(|| pools::PoolMonitor::new(plan.zfs.clone()));
    match &mut pools {
        // Block the mount points first, so that an import that hangs cannot leave them open.
        Some(pools) => {
            let report = pools.guard_and_report(true)?;
            if report.needs_taint() {
                store.save_storage_report(&report)?;
            }
        }
        None => drop(guards::block_only(&BTreeSet::new())?),
    }
    tokio::spawn(async {
        tokio::time::sleep(STARTUP_TIMEOUT).await;
        notify_ready();
    });
    write_storage_settings(&plan)?;
    let mut device_mapper = device_mapper::DeviceMapperMonitor::default();
    loop {
        // After a reset, the extensions may arrive at any time.
        let activation = store.report().filter(|report| report.is_finished);
        let activation = activation.unwrap_or_default();
        let mut report = match &mut pools {
            Some(pools) if activation.merged.contains_key("zfs") => Box::pin(pools.check()).await?,
            Some(pools) => pools.guard_and_report(true)?,
            None => StorageReport::default(),
        };
        report
            .problems
            .extend(Box::pin(device_mapper.check(&plan, &activation)).await);
        if report != store.storage_report() {
            for problem in &report.problems {
                tracing::warn!("{}: {}", problem.object, problem.message);
            }
            store.save_storage_report(&report)?;
        }
        notify_ready();
        if plan.extensions.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns a condition for each problem in the monitor's last report.
pub fn storage_conditions() -> Vec<Condition> {
    let problems = ExtensionStore::default().storage_report().problems;
    let conditions = problems.into_iter().map(|problem| {
        let kind = if problem.is_missing {
            ConditionKind::VolumeMissing
        } else {
            ConditionKind::ExtensionFailed
        };
        Condition::new(kind, problem.object, problem.message).with_next_step(problem.next_step)
    });
    conditions.collect()
}

fn notify_ready() {
    if let Some(path) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) =
            UnixDatagram::unbound().and_then(|socket| socket.send_to(b"READY=1", path))
    {
        tracing::warn!("cannot notify systemd that the storage has been checked: {error}");
    }
}

/// Runs a command whose cause of failure is not on the last line of its stderr.
async fn capture(program: &str, arguments: &[&str], timeout: Duration) -> anyhow::Result<Output> {
    let mut command = tokio::process::Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    tokio::time::timeout(timeout, command.output())
        .await
        .with_context(|| format!("{program} did not finish within {} s", timeout.as_secs()))?
        .with_context(|| format!("cannot run {program}"))
}
