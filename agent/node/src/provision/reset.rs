//! Resets a machine by wiping its disks in the next boot.
//!
//! Just before the reboot, the list of disks to wipe is written to the EFI system partition and the
//! state partition is renamed. The initrd sees that name and has the partition wiped before
//! anything is mounted. The original name is restored last. On a mirror both disks are marked, and
//! the mark on either current disk causes the wipe.

pub mod node;
pub mod not_wiped;
pub(super) mod wipe;

use std::path::Path;

use anyhow::{Context, ensure};
use machine_config::{DataVolume, MachineConfig};
use machine_plan::provision::reset::{ExtraWipeTargets, StorageInventory};
use machine_plan::render::ETCD_DATA_DIR;
use machine_plan::storage::layout::{PENDING_WIPE_NAME, SystemVolume, WIPE_REQUEST_FILE};
use rustix::fs::{StatVfsMountFlags, statvfs};

use crate::host::container;
use crate::host::systemd::Systemd;
use crate::provision::conversion;
use crate::storage::disks::{self, SEED_DEVICE};
use crate::storage::encryption::EncryptedVolume;
use crate::storage::layout::{SystemVolumes, find_partition, rename_state_partition};
use crate::storage::system_disks::{self, STATE_DEVICE, SystemDisk, SystemDisksLock};
use crate::upgrade::boot_loader::esp::MountedEsp;
use crate::{durable, files};

/// The file in which the agent passes the wipe request to [`run_reset_step`].
const REQUEST_PATH: &str = "/run/machined/reset-order";

/// The free space, in bytes, that the record needs on the EFI system partition.
const MIN_FREE_BYTES: u64 = 256 << 10;

/// The privileged unit that checks the EFI system partition.
const CHECK_UNIT: &str = "machined-reset@check.service";

/// Collects the disk information needed to plan a reset. If the disks cannot be listed, the list is
/// empty, which only prevents wiping additional disks.
pub async fn observe_storage(config: &MachineConfig, systemd: &Systemd) -> StorageInventory {
    let blocker = systemd.start(CHECK_UNIT).await.err().map(|_| {
        format!(
            "cannot record a reset on the boot partition; for the cause, run: machinectl logs \
             {CHECK_UNIT}"
        )
    });
    let listed = disks::list_disks_and_pod_volumes()
        .await
        .inspect_err(|error| tracing::warn!("cannot list the disks to plan the reset: {error:#}"));
    let etcd = config
        .data_volumes()
        .iter()
        .find(|volume| volume.mount_path == ETCD_DATA_DIR);
    let (disks, pod_volumes) = listed.unwrap_or_default();
    let mirror_member = system_disks::primary()
        .ok()
        .and_then(|disk| disk.state_member);
    StorageInventory {
        disks,
        pod_volumes,
        in_container: container::is_container(),
        has_seed: Path::new(SEED_DEVICE).exists(),
        state_partition: mirror_member.unwrap_or_else(|| {
            let partition = match EncryptedVolume::System(SystemVolume::State).unlock_record() {
                Some(record) => record.device,
                None => std::fs::canonicalize(STATE_DEVICE).unwrap_or_default(),
            };
            partition.display().to_string()
        }),
        layout: system_disks::current_layout(),
        etcd_volume: etcd.map(|volume| DataVolume {
            disk: disks::resolve_selector_path(&volume.disk),
            ..volume.clone()
        }),
        wipe_blocker: blocker,
    }
}

/// Stores a wipe request for [`run_reset_step`] to carry out.
pub(crate) fn store_wipe_request(wipe: &ExtraWipeTargets) -> anyhow::Result<()> {
    Ok(files::write_per_boot_note(
        Path::new(REQUEST_PATH),
        &serde_json::to_string(wipe)?,
    )?)
}

/// A privileged step of a reset. The agent runs the first three as instances of `machined-reset@.service`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetStep {
    /// Checks that `Start` can succeed.
    Check,
    /// Records the disks to wipe on the boot partition, and renames the state partition so that the next boot wipes it.
    Start,
    /// Undoes `Start`.
    Cancel,
    /// Wipes the disks, early in the next boot.
    Wipe,
}

/// Runs one step in the helper process.
pub async fn run_reset_step(step: ResetStep) -> anyhow::Result<()> {
    match step {
        ResetStep::Check => on_each_disk(check).await,
        ResetStep::Start => {
            on_each_disk(write_record).await?;
            on_each_disk(async |one| rename_state_partition(&one.disk, PENDING_WIPE_NAME).await)
                .await
        }
        ResetStep::Cancel => {
            let name = SystemVolume::State.name();
            on_each_disk(async |one| rename_state_partition(&one.disk, name).await).await
        }
        ResetStep::Wipe if container::is_container() => wipe::finish_wipe_of_container().await,
        // A mirrored machine runs the wipe when it starts its arrays, instead of this step.
        ResetStep::Wipe => {
            let disk = system_disks::booted_disk()?;
            conversion::create_mirror_if_requested(&disk).await?;
            let volumes = SystemVolumes::on_single_disk(&disk).await?;
            conversion::encrypt_if_requested(&volumes).await?;
            wipe::run_pending_wipe(&volumes, &wipe::OutOfSyncMirrorDisks::default()).await
        }
    }
}

async fn on_each_disk(work: impl AsyncFn(&SystemDisk) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let _lock = SystemDisksLock::acquire().await?;
    for disk in system_disks::list()? {
        work(&disk).await?;
    }
    Ok(())
}

async fn write_record(disk: &SystemDisk) -> anyhow::Result<()> {
    let request =
        std::fs::read(REQUEST_PATH).with_context(|| format!("cannot read {REQUEST_PATH}"))?;
    let esp = MountedEsp::mount(&disk.esp).await?;
    // The request of an interrupted conversion would otherwise be carried out instead of the reset.
    conversion::erase_request(esp.mount_point())?;
    durable::write_atomically(&esp.mount_point().join(WIPE_REQUEST_FILE), &request, 0o600)
        .context("cannot write the wipe request to the boot partition")
}

/// Checks the preconditions of `Start` in advance. `Start` runs after the machine has left etcd,
/// which is too late to refuse the reset.
async fn check(disk: &SystemDisk) -> anyhow::Result<()> {
    find_partition(&disk.disk, SystemVolume::State).await?;
    let esp = MountedEsp::mount(&disk.esp).await?;
    let stats =
        statvfs(esp.mount_point()).context("cannot read the free space of the boot partition")?;
    ensure!(
        !stats.f_flag.contains(StatVfsMountFlags::RDONLY),
        "cannot store the wipe request for a reset: the boot partition is read-only"
    );
    ensure!(
        stats.f_bavail.saturating_mul(stats.f_frsize) >= MIN_FREE_BYTES,
        "cannot store the wipe request for a reset: the boot partition is full"
    );
    Ok(())
}
