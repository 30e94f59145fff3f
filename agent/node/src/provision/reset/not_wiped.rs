//! Reports the disks that a reset could not wipe.
//!
//! The wipe runs before the agent, and the machine has no config afterwards. The list is therefore
//! stored on the new state partition, and becomes a condition when the machine has its next config.

use std::path::Path;

use anyhow::Context;
use rustix::mount::MountFlags;

use super::wipe::log_progress;
use crate::conditions::{Condition, ConditionKind};
use crate::paths::per_boot_note_path;
use crate::provision::install::state;
use crate::{durable, files};

/// The file name of the list. The file is in `/var/lib`, and moves to `/run` once it has been
/// reported.
const FILE: &str = "machined-not-wiped";

/// One line for each disk that a wipe has skipped.
#[derive(Debug, Default)]
pub(super) struct SkippedDisks(Vec<String>);

impl SkippedDisks {
    pub(super) fn add_skipped_disk(&mut self, reason: String) {
        log_progress(&format!("NOT wiped by the reset: {reason}"));
        self.0.push(reason);
    }

    /// Writes the list to the state partition, which must not be mounted.
    pub(super) fn write_to_state_partition(&self, partition: &Path) -> anyhow::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        state::with_mounted_state(partition, MountFlags::empty(), |var| {
            durable::make_directories(&var.join("lib")).context(
                "cannot create /var/lib on the state partition for the list of disks that the \
                 reset did not wipe",
            )?;
            let path = var.join("lib").join(FILE);
            durable::write_atomically(&path, self.0.join("; ").as_bytes(), 0o600)
                .context("cannot write the list of disks that the reset did not wipe")
        })
    }
}

/// Returns the condition for the last reset, if it skipped a disk. The condition lasts until the next boot.
pub fn disks_not_wiped_condition() -> Option<Condition> {
    take_skipped_disks_condition(&Path::new("/var/lib").join(FILE), &per_boot_note_path(FILE))
}

pub(super) fn take_skipped_disks_condition(stored: &Path, this_boot: &Path) -> Option<Condition> {
    let list =
        files::read_per_boot_note(stored).or_else(|| files::read_per_boot_note(this_boot))?;
    // If either step fails, the condition comes back after the next boot.
    if stored.exists() && files::write_per_boot_note(this_boot, &list).is_ok() {
        let _ = durable::remove_without_sync(stored);
    }
    let message = format!("the last reset did not wipe everything: {list}");
    Some(Condition::new(
        ConditionKind::DiskNotWiped,
        "reset",
        message,
    ))
}
