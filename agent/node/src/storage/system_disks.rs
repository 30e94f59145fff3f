//! Finds the disks that hold the running machine's OS slots and boot loader: the only system disk,
//! or the current disks of a mirror.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use machine_plan::storage::layout::{DiskLayout, SystemVolume};
use machine_plan::storage::mirror::status::RaidMemberState;

use crate::host::container;
use crate::paths::{ENCRYPTION_RUNTIME_DIR, MIRROR_RUNTIME_DIR};
use crate::storage::{disks, raid};

/// The EFI system partition of the disk that the machine booted from, as linked by the initrd's
/// udev rule. The UUID is not enough, because another disk may have the same one. On a mirror, that
/// disk may be outdated or gone.
pub const BOOTED_ESP_DEVICE: &str = "/dev/machined/esp";

/// The state volume: a partition under either of its names (image/initrd/init), an array, or the
/// decrypted device once the volume has been unlocked.
pub const STATE_DEVICE: &str = "/dev/machined/state";

/// How long to wait for the lock. A rebuild holds it while it copies the OS.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns the layout of the running machine.
pub fn current_layout() -> DiskLayout {
    DiskLayout {
        mirrored: Path::new(MIRROR_RUNTIME_DIR).is_dir(),
        // The directory exists once a volume has been unlocked.
        encrypted: Path::new(ENCRYPTION_RUNTIME_DIR).is_dir(),
        tang: SystemVolume::ALL
            .iter()
            .any(|volume| tang_marker(volume.name()).exists()),
    }
}

/// Returns the file that exists while a volume with Tang servers is unlocked.
pub(crate) fn tang_marker(volume: &str) -> PathBuf {
    Path::new(ENCRYPTION_RUNTIME_DIR).join(format!("{volume}.tang"))
}

/// Returns the disk that the machine booted from.
pub fn booted_disk() -> anyhow::Result<PathBuf> {
    // A wipe must also work if udev cannot probe a damaged boot partition.
    let by_state = |error| disks::parent_disk(Path::new(STATE_DEVICE)).map_err(|_| error);
    match disks::parent_disk(Path::new(BOOTED_ESP_DEVICE)) {
        Err(error) if !current_layout().mirrored => by_state(error),
        found => found,
    }
}

/// A disk that has the machine's current OS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SystemDisk {
    pub disk: PathBuf,
    /// The disk's EFI system partition.
    pub esp: PathBuf,
    /// The disk's member of the `state` array, on a mirror.
    pub state_member: Option<String>,
}

/// Returns the system disks, of which there is at least one. Changes are made on the first disk and
/// copied to the second, so a disk that is in sync comes first, and then the booted disk.
pub fn list() -> anyhow::Result<Vec<SystemDisk>> {
    if container::is_container() {
        return Ok(vec![SystemDisk {
            disk: container::disk_file(),
            esp: container::esp_dir(),
            state_member: None,
        }]);
    }
    if !current_layout().mirrored {
        return Ok(vec![SystemDisk {
            disk: booted_disk()?,
            esp: BOOTED_ESP_DEVICE.into(),
            state_member: None,
        }]);
    }
    let booted = booted_disk().ok();
    let mut found = Vec::new();
    for member in raid::observe_array(SystemVolume::State).members {
        if matches!(
            member.state,
            RaidMemberState::InSync | RaidMemberState::Rebuilding
        ) {
            let disk = disks::parent_disk(Path::new(&member.partition))?;
            let rank = (
                member.state != RaidMemberState::InSync,
                Some(&disk) != booted.as_ref(),
            );
            let esp = first_partition(&disk)?;
            let state_member = Some(member.partition);
            found.push((
                rank,
                SystemDisk {
                    disk,
                    esp,
                    state_member,
                },
            ));
        }
    }
    ensure!(!found.is_empty(), "no disk of the mirror is working");
    found.sort_by_key(|(rank, _)| *rank);
    Ok(found.into_iter().map(|(_, disk)| disk).collect())
}

/// Returns the first of the system disks.
pub fn primary() -> anyhow::Result<SystemDisk> {
    list().map(|mut disks| disks.remove(0))
}

fn first_partition(disk: &Path) -> anyhow::Result<PathBuf> {
    let in_sysfs = Path::new("/sys/class/block").join(disk.file_name().unwrap_or_default());
    let mut entries = std::fs::read_dir(in_sysfs).into_iter().flatten().flatten();
    let is_first = |entry: &std::fs::DirEntry| {
        std::fs::read_to_string(entry.path().join("partition")).is_ok_and(|text| text.trim() == "1")
    };
    let first = entries.find(is_first);
    let first = first.with_context(|| format!("disk {} has no boot partition", disk.display()))?;
    Ok(Path::new("/dev").join(first.file_name()))
}

/// Keeps other processes from changing a mirror's OS slots, boot partitions and members, so that a
/// rebuild never copies half of an upgrade. A single disk needs no lock.
pub struct SystemDisksLock {
    _file: Option<File>,
}

impl SystemDisksLock {
    /// Takes the lock, or returns `None` if another process holds it.
    pub fn try_acquire() -> anyhow::Result<Option<Self>> {
        if !current_layout().mirrored {
            return Ok(Some(Self { _file: None }));
        }
        let file = File::open(MIRROR_RUNTIME_DIR).context("cannot lock the system disks")?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self { _file: Some(file) })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error).context("cannot lock the system disks"),
        }
    }

    /// Waits for the lock.
    pub async fn acquire() -> anyhow::Result<Self> {
        let started = Instant::now();
        loop {
            if let Some(lock) = Self::try_acquire()? {
                return Ok(lock);
            }
            ensure!(
                started.elapsed() < LOCK_TIMEOUT,
                "a rebuild or an upgrade has been writing to the system disks for {} s: see machinectl raid status",
                LOCK_TIMEOUT.as_secs()
            );
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}
