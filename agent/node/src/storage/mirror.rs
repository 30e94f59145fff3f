//! Adapters for a mirrored system disk. `machine_plan::storage::mirror` makes the decisions.
//!
//! `assembly` starts the arrays, `monitor` is the `machined-mirror.service` that rebuilds them, and
//! this module is the agent's interface to that service.

pub(crate) mod assembly;
pub(crate) mod copy;
mod monitor;
mod record;

use std::path::{Path, PathBuf};

use machine_plan::storage::mirror::status::MirrorStatus;
use serde::de::DeserializeOwned;

use crate::conditions::{Condition, ConditionKind};
use crate::paths::MIRROR_RUNTIME_DIR;
use crate::storage::{raid, system_disks};
use crate::{NodeError, files};
pub use monitor::run_mirror_monitor;

/// The file in which the monitor describes the disks. The agent may not open disks itself.
const DISKS_FILE: &str = "disks.json";

/// The file in which the agent passes on the serial number or WWN of a replacement disk.
const REQUEST_FILE: &str = "replace";

fn runtime_file(name: &str) -> PathBuf {
    Path::new(MIRROR_RUNTIME_DIR).join(name)
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// Returns the state of the mirror, or `None` on a machine with a single system disk. The arrays
/// are read from the kernel, so a failed disk is noticed even if the monitor is not running.
pub fn observe_mirror() -> Option<MirrorStatus> {
    (system_disks::current_layout().mirrored).then(|| MirrorStatus {
        arrays: raid::observe_arrays(),
        disks: read_json(&runtime_file(DISKS_FILE)).unwrap_or_default(),
    })
}

/// Returns the `raid-degraded` condition if the machine would not survive the loss of a disk.
pub fn degraded_condition() -> Option<Condition> {
    let problem = observe_mirror()?.problem()?;
    let condition = Condition::new(ConditionKind::RaidDegraded, problem.object, problem.message);
    Some(condition.with_next_step(problem.next_step))
}

/// Asks the monitor to erase a disk and rebuild the mirror onto it. The monitor checks the disk
/// again. A reboot discards a request that has not been started.
pub fn request_disk_replacement(serial_or_wwn: &str) -> Result<(), NodeError> {
    files::write_per_boot_note(&runtime_file(REQUEST_FILE), serial_or_wwn)
}
