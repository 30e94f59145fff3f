//! Creates the etcd and state volumes in a [`DiskLayout`](machine_plan::storage::layout::DiskLayout), and
//! gives access to their block devices. Install, reset and reinstall all go through this module.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use machine_plan::storage::disks::Disk;
use machine_plan::storage::layout::{
    ESP_NAME, PENDING_WIPE_NAME, SystemVolume, mirrored_etcd_and_state_extents,
};
use machine_plan::storage::mirror::MirrorId;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use crate::host::programs;
use crate::storage::disks::boot_block::clear_boot_block;
use crate::storage::disks::table::{self, ExistingDataPolicy, PartitionEntry};
use crate::storage::encryption::{DiskKeys, EncryptedVolume};
use crate::storage::{disks, raid};

pub use crate::storage::system_disks::current_layout;

/// The `systemd-repart` definitions that create the volumes on a single disk.
const REPART_DEFINITIONS: &str = "/usr/lib/repart.d";

/// Timeout for creating file systems. Some disks are slow to discard their old contents.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(600);

/// The GPT types that the repart definitions use. With other types, `systemd-repart` would not
/// recognise the partitions, and would create new ones in the free space.
const fn partition_type(volume: SystemVolume) -> &'static str {
    match volume {
        SystemVolume::Etcd => "0FC63DAF-8483-4772-8E79-3D69D8477DE4",
        SystemVolume::State => "4D21B016-B534-45C2-A9FB-5C16E091FD2D",
    }
}

/// The parameters of a new mirror.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MirrorSpec {
    pub id: MirrorId,
    /// The size of the smaller disk.
    disk_bytes: u64,
}

impl MirrorSpec {
    /// Describes a mirror with new UUIDs that fits these disks.
    pub fn new(first: &Disk, second: Option<&Disk>) -> anyhow::Result<Self> {
        Ok(Self {
            id: MirrorId {
                etcd: table::random_uuid()?,
                state: table::random_uuid()?,
            },
            disk_bytes: second.map_or(first.bytes, |second| second.bytes.min(first.bytes)),
        })
    }

    /// Returns the partition table of the mirror's first disk: the disk's other partitions, followed
    /// by the two volumes. An existing state partition keeps its name, which may mark a pending wipe.
    pub async fn partitions_for(&self, disk: &Path) -> anyhow::Result<Vec<PartitionEntry>> {
        let is_volume = |entry: &PartitionEntry| {
            let mut volumes = SystemVolume::ALL.into_iter();
            volumes.any(|volume| volume.is_partition_name(&entry.name))
        };
        let existing = table::read_partitions(disk).await?.into_iter();
        let (old_volumes, mut entries): (Vec<_>, Vec<_>) = existing.partition(is_volume);
        let ends = entries.iter().map(|entry| entry.start + entry.size);
        let extents = mirrored_etcd_and_state_extents(ends.max().unwrap_or(0), self.disk_bytes)
            .context(
                "cannot create the mirror: the smaller disk has no space for the etcd and state \
                 partitions",
            )?;
        for (volume, extent) in SystemVolume::ALL.into_iter().zip(extents) {
            let old = old_volumes
                .iter()
                .find(|old| volume.is_partition_name(&old.name));
            entries.push(PartitionEntry {
                name: old.map_or(volume.name(), |old| &old.name).to_owned(),
                kind: partition_type(volume).to_owned(),
                uuid: self.id.uuid(volume).to_owned(),
                start: extent.start,
                size: extent.size,
                ..PartitionEntry::default()
            });
        }
        Ok(entries)
    }
}

/// The layout in which [`create_volumes`] creates the volumes.
pub(crate) enum NewLayout<'a> {
    Single,
    /// `second` is a disk that [`partition_second_disk`] has prepared. Without it, the arrays start
    /// degraded.
    Raid1 {
        spec: &'a MirrorSpec,
        second: Option<&'a Path>,
    },
}

/// The partitions or arrays that hold the volumes, and the disks below them.
#[derive(Debug, Clone)]
pub(crate) struct SystemVolumes {
    pub disks: Vec<PathBuf>,
    pub etcd: Option<PathBuf>,
    pub state: PathBuf,
}

impl SystemVolumes {
    /// Finds the volumes on a single disk.
    pub async fn on_single_disk(disk: &Path) -> anyhow::Result<Self> {
        let etcd = find_partition(disk, SystemVolume::Etcd).await.ok();
        Ok(Self {
            disks: vec![disk.to_owned()],
            etcd: etcd.map(|entry| entry.node),
            state: find_partition(disk, SystemVolume::State).await?.node,
        })
    }

    /// Returns the volumes of a mirror whose arrays are running.
    pub fn on_mirror(disks: Vec<PathBuf>) -> Self {
        Self {
            disks,
            etcd: Some(raid::array_device(SystemVolume::Etcd)),
            state: raid::array_device(SystemVolume::State),
        }
    }

    /// Gives the chosen volumes new, empty file systems, which are encrypted if there is a key.
    /// Returns the device of the state volume's file system. The volumes stay unlocked until
    /// [`close_volumes`].
    pub async fn format(
        &self,
        chosen: &[SystemVolume],
        key: Option<&DiskKeys>,
    ) -> anyhow::Result<PathBuf> {
        let devices = [self.etcd.as_ref(), Some(&self.state)];
        for (volume, device) in SystemVolume::ALL.into_iter().zip(devices) {
            let Some(device) = device.filter(|_| chosen.contains(&volume)) else {
                continue;
            };
            let encrypted = EncryptedVolume::System(volume);
            encrypted.close().await?;
            let device = match key {
                Some(key) => encrypted.create_on(device, key).await?,
                None => device.clone(),
            };
            format_volume(&device, volume).await?;
        }
        Ok(match key {
            Some(_) => EncryptedVolume::System(SystemVolume::State).decrypted_device(),
            None => self.state.clone(),
        })
    }
}

/// Locks the system volumes and stops their arrays, as far as they are open. Fails if one is mounted.
pub(crate) async fn close_volumes() -> anyhow::Result<()> {
    for volume in SystemVolume::ALL {
        EncryptedVolume::System(volume).close().await?;
    }
    raid::stop_arrays().await
}

/// Creates and formats both volumes behind the OS slots of `disk`, and encrypts them if there is a
/// key. Returns the device of the state volume's file system, which exists until [`close_volumes`].
pub(crate) async fn create_volumes(
    disk: &Path,
    layout: NewLayout<'_>,
    key: Option<&DiskKeys>,
) -> anyhow::Result<PathBuf> {
    let NewLayout::Raid1 { spec, second } = layout else {
        run_repart(disk, Path::new(REPART_DEFINITIONS)).await?;
        let state = disks::wait_for_partition(disk, SystemVolume::State.name()).await?;
        disks::drop_page_cache(&state)?;
        if key.is_none() {
            return Ok(state);
        }
        let volumes = SystemVolumes::on_single_disk(disk).await?;
        return volumes.format(&SystemVolume::ALL, key).await;
    };
    partition_first_disk(disk, spec).await?;
    let all: Vec<PathBuf> = [disk]
        .into_iter()
        .chain(second)
        .map(Path::to_owned)
        .collect();
    for volume in SystemVolume::ALL {
        let mut members = Vec::new();
        for disk in &all {
            let member = find_partition(disk, volume)
                .await?
                .node
                .display()
                .to_string();
            let wipe = ["--quiet", "--all", &member];
            programs::run("wipefs", &wipe, "", FORMAT_TIMEOUT).await?;
            members.push(member);
        }
        raid::create(volume, spec.id.uuid(volume), &members).await?;
    }
    SystemVolumes::on_mirror(all)
        .format(&SystemVolume::ALL, key)
        .await
}

/// Creates and formats the volumes on a single disk, as the first boot of a raw disk image does.
pub(crate) async fn run_repart(disk: &Path, definitions: &Path) -> anyhow::Result<()> {
    let definitions = format!("--definitions={}", definitions.display());
    let disk = disk.display().to_string();
    let args = ["--dry-run=no", "--no-pager", &definitions, &disk];
    programs::run("systemd-repart", &args, "", FORMAT_TIMEOUT).await?;
    Ok(())
}

/// Replaces the volumes' partitions on a disk that has the OS. The EFI system partition gets a new
/// UUID, because the initrd finds the booted disk by that UUID, and every copy of a raw disk image
/// has the same one.
pub(crate) async fn partition_first_disk(disk: &Path, spec: &MirrorSpec) -> anyhow::Result<()> {
    let mut entries = spec.partitions_for(disk).await?;
    for entry in entries.iter_mut().filter(|entry| entry.name == ESP_NAME) {
        entry.uuid.clear();
    }
    table::write_partitions(disk, &entries, ExistingDataPolicy::Keep).await?;
    disks::register_partitions(disk).await.map(drop)
}

/// Erases a disk and gives it the partitions of the mirror's other disk. The disk stays unbootable,
/// with `marker` in its boot block, and its slots have random UUIDs until the OS is copied.
pub(crate) async fn partition_second_disk(
    disk: &Path,
    first: &[PartitionEntry],
    marker: &[u8],
) -> anyhow::Result<()> {
    // `O_EXCL` makes the open fail if the kernel uses any part of the disk.
    let exclusive = OFlags::EXCL.bits().cast_signed();
    OpenOptions::new()
        .read(true)
        .custom_flags(exclusive)
        .open(disk)
        .with_context(|| format!("cannot use disk {} for the mirror", disk.display()))?;
    let mut entries = first.to_vec();
    for entry in &mut entries {
        let mut volumes = SystemVolume::ALL.into_iter();
        match volumes.find(|volume| volume.is_partition_name(&entry.name)) {
            Some(volume) => volume.name().clone_into(&mut entry.name),
            None => entry.uuid.clear(),
        }
        if entry.name == ESP_NAME {
            clear_boot_block(disk, entry.start, marker)?;
        }
    }
    table::write_partitions(disk, &entries, ExistingDataPolicy::Erase).await?;
    disks::register_partitions(disk).await.map(drop)
}

/// Creates a volume's file system, with the options that `systemd-repart` uses.
pub(crate) async fn format_volume(device: &Path, volume: SystemVolume) -> anyhow::Result<()> {
    let device = device.display().to_string();
    let mut args = vec!["-q", "-F", "-L", volume.name()];
    args.extend("-I 256 -m 0 -b 4096 -T default -E lazy_itable_init=1".split(' '));
    args.push(&device);
    programs::run("mkfs.ext4", &args, "", FORMAT_TIMEOUT).await?;
    Ok(())
}

/// Returns a volume's entry in a disk's partition table.
pub(crate) async fn find_partition(
    disk: &Path,
    volume: SystemVolume,
) -> anyhow::Result<PartitionEntry> {
    let mut entries = table::read_partitions(disk).await?.into_iter();
    let found = entries.find(|entry| volume.is_partition_name(&entry.name));
    found.with_context(|| {
        format!(
            "the system disk {} has no {} partition",
            disk.display(),
            volume.name()
        )
    })
}

/// Whether any of these disks has a state partition with the name that schedules a wipe.
pub(crate) async fn is_wipe_pending(disks: &[PathBuf]) -> anyhow::Result<bool> {
    for disk in disks {
        if find_partition(disk, SystemVolume::State).await?.name == PENDING_WIPE_NAME {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Renames a disk's state partition, which schedules a wipe or ends it.
pub(crate) async fn rename_state_partition(disk: &Path, name: &str) -> anyhow::Result<()> {
    match find_partition(disk, SystemVolume::State).await? {
        entry if entry.name == name => Ok(()),
        entry => entry.set_name_and_uuid(disk, name, None).await,
    }
}
