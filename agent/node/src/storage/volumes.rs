//! Creates and mounts the config's data volumes on additional disks.
//!
//! systemd runs this before anything that may use the volumes. A volume that fails does not affect
//! the others: its error is saved for the agent to report.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use machine_config::DataVolume;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::ObservedUnit;
use machine_plan::render::{ETCD_DATA_DIR, VOLUMES_FILE};
use machine_plan::storage::disks::{
    Disk, VolumeLocation, locate_encrypted_volume, locate_volume, volume_candidates,
};
use machine_plan::storage::layout::SystemVolume;
use rustix::fs::{major, minor};
use rustix::mount::{MountFlags, mount};

use crate::conditions::{Condition, ConditionKind};
use crate::durable;
use crate::host::programs;
use crate::storage::{disks, encryption, fsync};

pub(crate) mod encrypted;
mod mount_point;

pub use mount_point::check_new_mount_points;

/// The systemd unit that mounts the volumes.
const VOLUMES_UNIT: &str = "machined-volumes.service";

/// The etcd partition on the system disk.
const SYSTEM_ETCD_DEVICE: &str = "/dev/machined/etcd";

const ETCD_DEVICE_LINK: &str = "/run/machined-etcd-volume";

/// A JSON file that maps the name of each missing volume to its error.
const MISSING_VOLUMES_PATH: &str = "/run/machined-volumes.json";

/// The directory for each volume's `systemd-repart` partition definition.
const DEFINITIONS_DIR: &str = "/run/machined-volumes";

/// Timeout for formatting a volume. Trimming a large disk can be slow.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(600);

/// The total time to wait for missing disks. Disks behind RAID adapters and USB appear late.
const DISK_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Mounts all configured volumes, and records the volumes that could not be mounted.
pub async fn mount_volumes() -> anyhow::Result<()> {
    let mut volumes = parse_volumes(std::fs::read_to_string(VOLUMES_FILE))?;
    // A volume may be mounted inside another one.
    volumes.sort_by_key(|volume| volume.mount_path.matches('/').count());
    if let Err(error) = mount_point::unblock_unconfigured(&volumes) {
        tracing::warn!("{error:#}");
    }
    // Block all unmounted paths first, so that none is writable while a volume waits for its disk.
    // Errors are ignored here, because each volume's own setup below blocks its path again.
    for wanted in &volumes {
        let _ = mount_point::block_unless_mounted(Path::new(&wanted.mount_path));
    }
    let mut missing = BTreeMap::new();
    let deadline = Instant::now() + DISK_WAIT_TIMEOUT;
    for wanted in &volumes {
        if let Err(error) = ensure_mounted(wanted, &volumes, deadline).await {
            tracing::error!("cannot set up volume {}: {error:#}", wanted.name);
            missing.insert(&wanted.name, format!("{error:#}"));
        }
    }
    let text = serde_json::to_vec(&missing)?;
    durable::write_atomically(Path::new(MISSING_VOLUMES_PATH), &text, 0o644)
        .context("cannot write the list of configured volumes that failed to mount")
}

/// Parses the rendered list of volumes. The file does not exist if the config has no volumes.
fn parse_volumes(read: std::io::Result<String>) -> anyhow::Result<Vec<DataVolume>> {
    match read {
        Ok(text) => {
            serde_json::from_str(&text).with_context(|| format!("cannot parse {VOLUMES_FILE}"))
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error).with_context(|| format!("cannot read {VOLUMES_FILE}")),
    }
}

async fn ensure_mounted(
    wanted: &DataVolume,
    all: &[DataVolume],
    deadline: Instant,
) -> anyhow::Result<()> {
    if mount_point::block_unless_mounted(Path::new(&wanted.mount_path))? {
        find_and_mount(wanted, all, deadline).await?;
    }
    Ok(())
}

async fn find_and_mount(
    wanted: &DataVolume,
    all: &[DataVolume],
    deadline: Instant,
) -> anyhow::Result<()> {
    let (disks, disk) = loop {
        let disks = disks::list_disks().await?;
        let disk = disks::resolve_selector_path(&wanted.disk);
        if volume_candidates(&disks, &disk).next().is_some() || Instant::now() >= deadline {
            break (disks, disk);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    };
    let resolved = DataVolume {
        disk,
        ..wanted.clone()
    };
    let is_etcd = wanted.mount_path == ETCD_DATA_DIR;
    let is_encrypted = is_etcd && encryption::is_encrypted(SystemVolume::State);
    let locate = if is_encrypted {
        locate_encrypted_volume
    } else {
        locate_volume
    };
    let at = locate(&disks, &resolved)
        .and_then(|location| location.sparing_other_volumes(&disks, wanted, all))
        .map_err(|refusal| anyhow!("{}\nnext: {}", refusal.reason, refusal.hint))?;
    let partition = match at {
        _ if is_encrypted => encrypted::open_or_create(at, wanted).await?,
        VolumeLocation::Existing(part) => PathBuf::from(&part.path),
        VolumeLocation::ToCreate(disk) => {
            create_partition(disk, wanted, &wanted.name, "Format=ext4\n").await?
        }
    };
    let flags = mount_flags(&wanted.mount_path);
    let source = if is_etcd {
        link_etcd_device(&partition)?
    } else {
        &partition
    };
    let result = mount(source, &wanted.mount_path, c"ext4", flags, None);
    result.with_context(|| {
        format!(
            "cannot mount {} on {}",
            partition.display(),
            wanted.mount_path
        )
    })?;
    if is_etcd {
        let mount_point = Path::new(&wanted.mount_path);
        // Anyone who can read etcd's data can read every Secret in the cluster.
        std::fs::set_permissions(mount_point, Permissions::from_mode(0o700)).with_context(
            || {
                format!(
                    "cannot restrict the permissions of the etcd volume at {}",
                    mount_point.display()
                )
            },
        )?;
        if let Err(error) = fsync::log_fsync_latency(mount_point) {
            tracing::warn!("{error:#}");
        }
    }
    Ok(())
}

/// Returns a link to the partition from outside `/dev`. etcd's path has a mount unit, which systemd ties
/// to the device that the mount table names. When that device disappears, systemd unmounts everything
/// at the path, including the placeholder.
fn link_etcd_device(partition: &Path) -> anyhow::Result<&'static Path> {
    let link = Path::new(ETCD_DEVICE_LINK);
    durable::remove_without_sync(link).ok();
    std::os::unix::fs::symlink(partition, link)
        .with_context(|| format!("cannot create {ETCD_DEVICE_LINK}"))?;
    Ok(link)
}

/// Returns the mount flags that the system disk's state and etcd partitions also use.
fn mount_flags(mount_point: &str) -> MountFlags {
    let mut flags = MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOATIME;
    flags.set(MountFlags::NOEXEC, mount_point == ETCD_DATA_DIR);
    flags
}

/// Gives a disk one partition for a volume, and returns the partition. `settings` are further lines
/// for `systemd-repart`. The table is written last, so a power failure leaves the disk unchanged or
/// empty.
async fn create_partition(
    disk: &Disk,
    wanted: &DataVolume,
    name: &str,
    settings: &str,
) -> anyhow::Result<PathBuf> {
    let dir = Path::new(DEFINITIONS_DIR).join(&wanted.name);
    std::fs::create_dir_all(&dir)
        .with_context(|| format!("cannot create directory {}", dir.display()))?;
    let mut text = format!("[Partition]\nType=linux-generic\nLabel={name}\n{settings}");
    if let Some(bytes) = wanted.bytes {
        text.push_str(&format!("SizeMinBytes={bytes}\nSizeMaxBytes={bytes}\n"));
    }
    let file = dir.join("10-volume.conf");
    durable::write_atomically(&file, text.as_bytes(), 0o644)
        .with_context(|| format!("cannot write {}", file.display()))?;
    let definitions = format!("--definitions={}", dir.display());
    let args = [
        "--dry-run=no",
        "--no-pager",
        "--empty=force",
        &definitions,
        &disk.path,
    ];
    programs::run("systemd-repart", &args, "", FORMAT_TIMEOUT).await?;
    disks::wait_for_partition(Path::new(&disk.path), name).await
}

/// Clears the recorded inputs of the volumes unit if a volume's disk has disappeared, so that the
/// unit runs again. Otherwise writes would go to the directory under the mount point.
pub fn force_mount_unit_rerun_if_volume_lost(
    units: &mut BTreeMap<String, Probe<ObservedUnit>>,
    volumes: &[DataVolume],
) {
    if let Some(Probe::Seen(observed)) = units.get_mut(VOLUMES_UNIT)
        && is_any_volume_lost(volumes)
    {
        observed.inputs = None;
    }
}

/// Whether the disk of a mounted volume has disappeared. Nothing notifies the agent of that.
pub fn has_lost_volume() -> bool {
    parse_volumes(std::fs::read_to_string(VOLUMES_FILE))
        .is_ok_and(|volumes| is_any_volume_lost(&volumes))
}

fn is_any_volume_lost(volumes: &[DataVolume]) -> bool {
    // The unit writes this file at the end of every run.
    let Ok(missing) = std::fs::read(MISSING_VOLUMES_PATH) else {
        return false;
    };
    let missing: BTreeMap<String, String> = serde_json::from_slice(&missing).unwrap_or_default();
    let mut expected = volumes
        .iter()
        .filter(|volume| !missing.contains_key(&volume.name));
    expected.any(|volume| !is_mounted(Path::new(&volume.mount_path)))
}

/// Whether a volume is mounted at the path. Compares device numbers, because the agent's own mount
/// table lists each volume twice.
fn is_mounted(mount_point: &Path) -> bool {
    let device = |path: &Path| std::fs::metadata(path).map(|observed| observed.dev()).ok();
    let (Some(here), above) = (device(mount_point), mount_point.parent().and_then(device)) else {
        return false;
    };
    let system_etcd = std::fs::metadata(SYSTEM_ETCD_DEVICE)
        .map(|observed| observed.rdev())
        .ok();
    let (major, minor) = (major(here), minor(here));
    let entries = Path::new("/sys/dev/block").join(format!("{major}:{minor}"));
    Some(here) != above && Some(here) != system_etcd && (major == 0 || entries.exists())
}

/// Returns a condition for each configured volume that could not be mounted.
pub fn missing_volume_conditions(volumes: &[DataVolume]) -> Vec<Condition> {
    if volumes.is_empty() {
        return Vec::new();
    }
    conditions_from_json(
        &std::fs::read(MISSING_VOLUMES_PATH).unwrap_or_default(),
        volumes,
    )
}

fn conditions_from_json(missing: &[u8], volumes: &[DataVolume]) -> Vec<Condition> {
    // The file does not exist until the unit has run.
    let missing: BTreeMap<String, String> = serde_json::from_slice(missing).unwrap_or_default();
    let configured = missing
        .into_iter()
        .filter(|(name, _)| volumes.iter().any(|volume| volume.name == *name));
    configured
        .map(|(name, why)| Condition::new(ConditionKind::VolumeMissing, name, why))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn volume(name: &str) -> DataVolume {
        DataVolume {
            name: name.to_owned(),
            disk: Default::default(),
            mount_path: "/var/mnt/a".to_owned(),
            bytes: None,
            erase: false,
        }
    }

    #[test]
    fn missing_volume_is_reported_only_while_it_is_configured() {
        let missing = br#"{"a": "no disk has serial 1", "b": "another"}"#;
        let found = conditions_from_json(missing, &[volume("a"), volume("c")]);
        assert_eq!(found.len(), 1);
        assert_eq!(
            (found[0].object.as_str(), found[0].message.as_str()),
            ("a", "no disk has serial 1")
        );
        assert!(
            conditions_from_json(b"", &[volume("a")]).is_empty()
                && missing_volume_conditions(&[]).is_empty()
        );
    }

    #[test]
    fn absent_volumes_file_means_no_volumes_and_invalid_json_is_an_error() {
        let missing = std::io::Error::from(std::io::ErrorKind::NotFound);
        assert_eq!(parse_volumes(Err(missing)).unwrap(), []);
        assert!(parse_volumes(Ok("{".to_owned())).is_err());
    }

    #[test]
    fn volumes_are_mounted_nosuid_nodev_and_etcd_volume_noexec() {
        assert!(mount_flags("/var/mnt/a").contains(MountFlags::NOSUID | MountFlags::NODEV));
        assert!(!mount_flags("/var/mnt/a").contains(MountFlags::NOEXEC));
        assert!(mount_flags(ETCD_DATA_DIR).contains(MountFlags::NOSUID | MountFlags::NOEXEC));
    }

    /// Tests that use the host's `lsblk` and need permission to mount.
    mod real {
        use rustix::mount::{UnmountFlags, unmount};

        use super::*;
        use crate::storage::guard::is_blocked;

        #[tokio::test]
        async fn mount_point_is_blocked_while_a_lost_disk_is_awaited() {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("place");
            let mut data_volume = volume("a");
            data_volume.disk.serial = Some("no such disk".to_owned());
            data_volume.mount_path = path.display().to_string();
            let attempt = |seconds| {
                let deadline = Instant::now() + Duration::from_secs(seconds);
                tokio::time::timeout(
                    Duration::from_secs(3),
                    ensure_mounted(&data_volume, &[], deadline),
                )
            };
            let blocked_at_boot = attempt(600).await.is_err() && is_blocked(&path);
            // A file system on a device that does not exist stands for the lost volume.
            mount("/dev/lost", &path, c"tmpfs", MountFlags::empty(), None).unwrap();
            let was_usable = !is_blocked(&path);
            let blocked_after_loss = attempt(600).await.is_err() && is_blocked(&path);
            while unmount(&path, UnmountFlags::empty()).is_ok() {}
            assert!(blocked_at_boot && was_usable && blocked_after_loss);
        }
    }
}
