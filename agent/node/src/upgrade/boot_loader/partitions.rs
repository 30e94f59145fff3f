//! Gives access to the running machine's boot partitions: one, or two on a mirror.

use std::path::Path;

use anyhow::Context;
use machine_plan::storage::layout::SystemVolume;

use super::esp::{BOOT_PARTITION_EFI_VARIABLE, MountedEsp};
use super::mirror;
use crate::host::firmware::read_variable;
use crate::storage::raid;
use crate::storage::system_disks::{self, SystemDisk, SystemDisksLock};

/// The machine's boot partitions, locked against a rebuild. Changes are made on the first, which is
/// mounted, and must be followed by [`Self::copy_to_mirror`].
pub struct BootPartitions {
    // Declared before the lock, so that it is unmounted before the lock is released.
    first: MountedEsp,
    disks: Vec<SystemDisk>,
    _lock: SystemDisksLock,
}

impl BootPartitions {
    /// Like [`Self::mount`], but returns `None` if the kernel was not loaded from a disk.
    pub async fn mount_if_booted_from_disk() -> anyhow::Result<Option<Self>> {
        if read_variable(BOOT_PARTITION_EFI_VARIABLE).is_none() {
            return Ok(None);
        }
        Self::mount().await.map(Some)
    }

    /// Mounts the boot partition of the first system disk.
    pub async fn mount() -> anyhow::Result<Self> {
        let lock = SystemDisksLock::acquire().await?;
        let disks = system_disks::list()?;
        Ok(Self {
            first: MountedEsp::mount(&disks[0].esp).await?,
            disks,
            _lock: lock,
        })
    }

    /// Returns the mounted boot partition.
    pub fn first(&self) -> &MountedEsp {
        &self.first
    }

    /// Returns the mount point of the first boot partition.
    pub fn mount_point(&self) -> &Path {
        self.first.mount_point()
    }

    /// Returns the disks that have a boot partition and OS slots.
    pub fn disks(&self) -> impl Iterator<Item = &Path> {
        self.disks.iter().map(|one| one.disk.as_path())
    }

    /// Makes the second disk's boot entries and kernel images equal to the first disk's. If the
    /// second disk fails, it is taken out of the mirror, so that it counts as outdated.
    pub async fn copy_to_mirror(&self) -> anyhow::Result<()> {
        for other in &self.disks[1..] {
            let copied = MountedEsp::mount_second_esp(&other.esp)
                .await
                .and_then(|second| mirror::copy_boot_partition(&self.first, &second));
            if let (Err(error), Some(member)) = (copied, &other.state_member) {
                mirror::check_readable(self.mount_point())?;
                let why = format!(
                    "cannot update the boot partition of {}: {error:#}",
                    other.disk.display()
                );
                tracing::error!("{why}; taking the disk out of the mirror");
                raid::fail_member(SystemVolume::State, member)
                    .await
                    .context(why)?;
            }
        }
        Ok(())
    }
}
