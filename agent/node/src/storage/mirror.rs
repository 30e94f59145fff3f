//! Adapters for a mirrored system disk. `machine_plan::storage::mirror` makes the decisions.
//!
//! `assembly` starts the arrays, `monitor` is the `machined-mirror.service` that rebuilds them and
//! runs the `scrub`, and this module is the agent's interface to that service.

pub(crate) mod assembly;
pub(crate) mod copy;
mod free_space;
mod monitor;
mod record;
mod scrub;
mod slots;

use std::path::{Path, PathBuf};

use machine_plan::storage::mirror::scrub::ScrubPosition;
use machine_plan::storage::mirror::status::{MirrorDiskState, MirrorProblem, MirrorStatus};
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

/// The file with which the agent requests a scrub, and the file in which the monitor describes it.
const SCRUB_REQUEST_FILE: &str = "start-scrub";
const SCRUB_STATUS_FILE: &str = "scrub.json";

/// The file that holds the error while the firmware does not store the record of the current disks.
const RECORD_ERROR_FILE: &str = "record-not-stored";

fn runtime_file(name: &str) -> PathBuf {
    Path::new(MIRROR_RUNTIME_DIR).join(name)
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// Returns the state of the mirror, or `None` on a machine with a single system disk. The arrays
/// are read from the kernel, so a failed disk is noticed even if the monitor is not running.
pub fn observe_mirror() -> Option<MirrorStatus> {
    if !system_disks::current_layout().mirrored {
        return None;
    }
    // A pending request counts as started, so that a client that waits never sees the previous result.
    // Requests are read first, because the monitor removes them after it has updated the status.
    let replacement = files::read_per_boot_note(&runtime_file(REQUEST_FILE));
    let scrub_requested = runtime_file(SCRUB_REQUEST_FILE).exists();
    let mut status = MirrorStatus {
        arrays: raid::observe_arrays(),
        disks: read_json(&runtime_file(DISKS_FILE)).unwrap_or_default(),
        scrub: read_json(&runtime_file(SCRUB_STATUS_FILE)).unwrap_or_default(),
    };
    if scrub_requested {
        status
            .scrub
            .record
            .position
            .get_or_insert(ScrubPosition::Os);
    }
    if let Some(id) = replacement {
        for disk in &mut status.disks {
            if id.eq_ignore_ascii_case(&disk.serial) || id.eq_ignore_ascii_case(&disk.wwn) {
                disk.state = MirrorDiskState::Rebuilding;
            }
        }
    }
    Some(status)
}

/// Returns the conditions `raid-degraded`, `raid-read-errors` and `raid-record-failed`, as far as they apply.
pub fn mirror_conditions() -> Vec<Condition> {
    let Some(status) = observe_mirror() else {
        return Vec::new();
    };
    let condition = |kind, problem: MirrorProblem| {
        Condition::new(kind, problem.object, problem.message).with_next_step(problem.next_step)
    };
    let mut all = Vec::new();
    all.extend(
        status
            .problem()
            .map(|problem| condition(ConditionKind::RaidDegraded, problem)),
    );
    for problem in status.read_error_problems() {
        all.push(condition(ConditionKind::RaidReadErrors, problem));
    }
    if let Some(error) = files::read_per_boot_note(&runtime_file(RECORD_ERROR_FILE)) {
        let message = format!(
            "the firmware has not stored which system disks are current, so an outdated disk could boot alone: {error}"
        );
        all.push(Condition::new(
            ConditionKind::RaidRecordFailed,
            "mirror",
            message,
        ));
    }
    all
}

/// Asks the monitor to start a scrub, unless one is in progress.
pub fn request_scrub() -> Result<(), NodeError> {
    files::write_per_boot_note(&runtime_file(SCRUB_REQUEST_FILE), "")
}

/// Asks the monitor to erase a disk and rebuild the mirror onto it. The monitor checks the disk
/// again. A reboot discards a request that has not been started.
pub fn request_disk_replacement(serial_or_wwn: &str) -> Result<(), NodeError> {
    files::write_per_boot_note(&runtime_file(REQUEST_FILE), serial_or_wwn)
}
