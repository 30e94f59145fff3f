//! Creates and mounts the config's data volumes on additional disks.
//!
//! systemd runs this before anything that may use the volumes. A volume that fails does not affect
//! the others: its error is saved for the agent to report.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use machine_config::DataVolume;
use machine_plan::disks::{Disk, VolumeAt, is_there, volume};
use machine_plan::observed::{Probe, UnitSeen};
use machine_plan::render::{ETCD_DATA, VOLUMES};
use rustix::fs::{major, minor};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::conditions::{Condition, Kind};
use crate::durable;
use crate::host::programs;
use crate::storage::{disks, fsync};

/// The systemd unit that mounts the volumes.
const UNIT: &str = "machined-volumes.service";

/// The etcd partition on the system disk.
const SYSTEMS_ETCD: &str = "/dev/machined/etcd";

/// A JSON file that maps the name of each missing volume to its error.
const MISSING: &str = "/run/machined-volumes.json";

/// The directory for each volume's `systemd-repart` partition definition.
const DEFINITIONS: &str = "/run/machined-volumes";

/// Timeout for formatting a volume. Discarding a large disk can be slow.
const FORMAT: Duration = Duration::from_secs(600);

/// The total time to wait for missing disks. Disks behind RAID adapters and USB appear late.
const APPEARS: Duration = Duration::from_secs(30);

/// The source name of the read-only tmpfs that is mounted in place of a missing volume. It prevents
/// writes to the system disk that the volume would later hide.
const COVER: &str = "machined-volume-missing";

/// Mounts all configured volumes, and records the volumes that could not be mounted.
pub async fn run() -> anyhow::Result<()> {
    let volumes = wanted(std::fs::read_to_string(VOLUMES))?;
    let mut missing = BTreeMap::new();
    let deadline = Instant::now() + APPEARS;
    for wanted in volumes {
        if let Err(error) = provide(&wanted, deadline).await {
            tracing::error!("cannot set up volume {}: {error:#}", wanted.name);
            missing.insert(wanted.name, format!("{error:#}"));
        }
    }
    let text = serde_json::to_vec(&missing)?;
    durable::replace(Path::new(MISSING), &text, 0o644).context("cannot write the list of missing volumes")
}

/// Parses the rendered list of volumes. The file does not exist if the config has no volumes.
fn wanted(read: std::io::Result<String>) -> anyhow::Result<Vec<DataVolume>> {
    match read {
        Ok(text) => serde_json::from_str(&text).with_context(|| format!("cannot parse {VOLUMES}")),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error).with_context(|| format!("cannot read {VOLUMES}")),
    }
}

async fn provide(wanted: &DataVolume, deadline: Instant) -> anyhow::Result<()> {
    let place = Path::new(&wanted.mount_path);
    let mounts = std::fs::read_to_string("/proc/self/mounts").context("cannot read the mount table")?;
    let of_etcd = wanted.mount_path == ETCD_DATA;
    let mut mounted = mounted(&mounts, place, of_etcd);
    if let Some(source) = mounted.filter(|source| *source != COVER) {
        if Path::new(source).exists() {
            return Ok(());
        }
        // Detach lazily. Processes with open files keep their handles and get errors.
        unmount(place, UnmountFlags::DETACH)
            .with_context(|| format!("cannot unmount {source}, whose device has disappeared"))?;
        mounted = None;
    }
    std::fs::create_dir_all(place).with_context(|| format!("cannot create directory {}", place.display()))?;
    let there = std::fs::read_dir(place).with_context(|| format!("cannot read directory {}", place.display()))?;
    let mut there = there.flatten().map(|entry| entry.file_name());
    if of_etcd {
        ensure!(
            !there.any(|name| name == "member"),
            "this machine's etcd member has its data on the system disk\nnext: machinectl etcd \
             leave on this machine, then machinectl services restart machined-volumes, then \
             machinectl etcd join"
        );
    } else {
        ensure!(
            there.next().is_none(),
            "mount point {} is not empty: the volume would hide its contents",
            place.display()
        );
    }
    let done = find_and_mount(wanted, deadline).await;
    if done.is_err() && mounted.is_none() {
        mount(COVER, place, c"tmpfs", MountFlags::RDONLY, None)
            .with_context(|| format!("cannot mount a read-only placeholder on {}", place.display()))?;
    }
    done
}

/// Returns the source of the topmost mount at `mount_point`. If `has_base_mount` is set, the first
/// mount there is ignored.
fn mounted<'a>(mounts: &'a str, place: &Path, over: bool) -> Option<&'a str> {
    let mounts = mounts.lines().filter_map(|line| {
        let (source, rest) = line.split_once(' ')?;
        Some((source, rest.split(' ').next()?))
    });
    let here = mounts.filter(|(_, at)| Path::new(at) == place);
    here.skip(usize::from(over))
        .last()
        .map(|(source, _)| source)
}

async fn find_and_mount(wanted: &DataVolume, deadline: Instant) -> anyhow::Result<()> {
    let (disks, disk) = loop {
        let disks = disks::list().await?;
        let disk = disks::followed(&wanted.disk);
        if is_there(&disks, &disk) || Instant::now() >= deadline {
            break (disks, disk);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    };
    let followed = DataVolume {
        disk,
        ..wanted.clone()
    };
    let at = volume(&disks, &followed)
        .map_err(|refusal| anyhow!("{}\nnext: {}", refusal.why, refusal.next))?;
    let partition = match at {
        VolumeAt::There(part) => PathBuf::from(&part.path),
        VolumeAt::Nowhere(disk) => make(disk, wanted).await?,
    };
    let flags = flags(&wanted.mount_path);
    let done = mount(&partition, &wanted.mount_path, c"ext4", flags, None);
    done.with_context(|| format!("cannot mount {} on {}", partition.display(), wanted.mount_path))?;
    if wanted.mount_path == ETCD_DATA {
        let place = Path::new(&wanted.mount_path);
        // Anyone who can read etcd's data can read every Secret in the cluster.
        std::fs::set_permissions(place, Permissions::from_mode(0o700))
            .with_context(|| format!("cannot restrict the permissions of {}", place.display()))?;
        if let Err(error) = fsync::tell(place) {
            tracing::warn!("{error:#}");
        }
    }
    Ok(())
}

/// Returns the mount flags that the system disk's state and etcd partitions also use.
fn flags(place: &str) -> MountFlags {
    let mut flags = MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOATIME;
    flags.set(MountFlags::NOEXEC, place == ETCD_DATA);
    flags
}

/// Partitions and formats a disk for a volume, and returns the partition. The table is written
/// last, so a power failure leaves the disk unchanged or empty.
async fn make(disk: &Disk, wanted: &DataVolume) -> anyhow::Result<PathBuf> {
    let folder = Path::new(DEFINITIONS).join(&wanted.name);
    std::fs::create_dir_all(&folder).with_context(|| format!("cannot create directory {}", folder.display()))?;
    let mut text = format!(
        "[Partition]\nType=linux-generic\nLabel={}\nFormat=ext4\n",
        wanted.name
    );
    if let Some(bytes) = wanted.bytes {
        text.push_str(&format!("SizeMinBytes={bytes}\nSizeMaxBytes={bytes}\n"));
    }
    let file = folder.join("10-volume.conf");
    durable::replace(&file, text.as_bytes(), 0o644)
        .with_context(|| format!("cannot write {}", file.display()))?;
    let definitions = format!("--definitions={}", folder.display());
    let words = [
        "--dry-run=no",
        "--no-pager",
        "--empty=force",
        &definitions,
        &disk.path,
    ];
    programs::run("systemd-repart", &words, "", FORMAT).await?;
    disks::partition(Path::new(&disk.path), &wanted.name).await
}

/// Clears the recorded inputs of the volumes unit if a volume's disk has disappeared, so that the
/// unit runs again. Otherwise writes would go to the directory under the mount point.
pub fn judge(units: &mut BTreeMap<String, Probe<UnitSeen>>, volumes: &[DataVolume]) {
    if let Some(Probe::Seen(seen)) = units.get_mut(UNIT)
        && is_one_lost(volumes)
    {
        seen.inputs = None;
    }
}

fn is_one_lost(volumes: &[DataVolume]) -> bool {
    // The unit writes this file at the end of every run.
    let Ok(missing) = std::fs::read(MISSING) else {
        return false;
    };
    let missing: BTreeMap<String, String> = serde_json::from_slice(&missing).unwrap_or_default();
    let mut were = volumes
        .iter()
        .filter(|one| !missing.contains_key(&one.name));
    were.any(|one| !is_mounted(Path::new(&one.mount_path)))
}

/// Whether a volume is mounted at the path. Compares device numbers, because the agent's own mount
/// table lists each volume twice.
fn is_mounted(place: &Path) -> bool {
    let device = |path: &Path| std::fs::metadata(path).map(|seen| seen.dev()).ok();
    let (Some(here), above) = (device(place), place.parent().and_then(device)) else {
        return false;
    };
    let systems = std::fs::metadata(SYSTEMS_ETCD).map(|seen| seen.rdev()).ok();
    let (major, minor) = (major(here), minor(here));
    let there = Path::new("/sys/dev/block").join(format!("{major}:{minor}"));
    Some(here) != above && Some(here) != systems && (major == 0 || there.exists())
}

/// Returns a condition for each configured volume that could not be mounted.
pub fn conditions(volumes: &[DataVolume]) -> Vec<Condition> {
    if volumes.is_empty() {
        return Vec::new();
    }
    of(&std::fs::read(MISSING).unwrap_or_default(), volumes)
}

fn of(missing: &[u8], volumes: &[DataVolume]) -> Vec<Condition> {
    // The file does not exist until the unit has run.
    let missing: BTreeMap<String, String> = serde_json::from_slice(missing).unwrap_or_default();
    let ours = missing
        .into_iter()
        .filter(|(name, _)| volumes.iter().any(|one| one.name == *name));
    ours.map(|(name, why)| Condition::new(Kind::VolumeMissing, name, why))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(name: &str) -> DataVolume {
        DataVolume {
            name: name.to_owned(),
            disk: Default::default(),
            mount_path: "/var/mnt/a".to_owned(),
            bytes: None,
            erase: false,
        }
    }

    #[test]
    fn what_is_missing_is_told_while_the_config_wants_it() {
        let missing = br#"{"a": "no disk has serial 1", "b": "another"}"#;
        let found = of(missing, &[volume("a"), volume("c")]);
        assert_eq!(found.len(), 1);
        assert_eq!(
            (found[0].object.as_str(), found[0].message.as_str()),
            ("a", "no disk has serial 1")
        );
        assert!(of(b"", &[volume("a")]).is_empty() && conditions(&[]).is_empty());
    }

    #[test]
    fn a_config_without_volumes_wants_none() {
        let missing = std::io::Error::from(std::io::ErrorKind::NotFound);
        assert_eq!(wanted(Err(missing)).unwrap(), []);
        assert!(wanted(Ok("{".to_owned())).is_err());
    }

    #[test]
    fn a_further_disk_gives_nobody_rights() {
        assert!(flags("/var/mnt/a").contains(MountFlags::NOSUID | MountFlags::NODEV));
        assert!(!flags("/var/mnt/a").contains(MountFlags::NOEXEC));
        assert!(flags(ETCD_DATA).contains(MountFlags::NOSUID | MountFlags::NOEXEC));
    }

    #[test]
    fn what_was_mounted_last_is_what_is_there() {
        let mounts = format!(
            "/dev/sda5 /var ext4 rw 0 0\n{COVER} /var/mnt/a tmpfs ro 0 0\n/dev/sdb1 /var/mnt/a ext4 rw 0 0\n\
             {COVER} /var/mnt/b tmpfs ro 0 0\n"
        );
        let at = |place: &str| mounted(&mounts, Path::new(place), false);
        let over = |place: &str| mounted(&mounts, Path::new(place), true);
        assert_eq!(over("/var/mnt/a"), Some("/dev/sdb1"));
        assert_eq!(over("/var/mnt/b"), None);
        assert_eq!(at("/var/mnt/a"), Some("/dev/sdb1"));
        assert_eq!(at("/var/mnt/b"), Some(COVER));
        assert_eq!(at("/var/mnt"), None);
    }

    /// Tests that use the host's `lsblk` and need permission to mount.
    mod real {
        use super::*;

        #[tokio::test]
        async fn where_a_disk_is_missing_nothing_can_be_written() {
            let folder = tempfile::tempdir().unwrap();
            let place = folder.path().join("place");
            let mut wanted = volume("a");
            wanted.disk.serial = Some("no such disk".to_owned());
            wanted.mount_path = place.display().to_string();
            for _ in 0..2 {
                let error = provide(&wanted, Instant::now()).await.unwrap_err();
                assert!(error.to_string().contains("no such disk"), "{error:#}");
                let refused = std::fs::create_dir(place.join("data")).unwrap_err();
                assert_eq!(refused.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
            }
            // The etcd data must count as unreadable rather than absent. Otherwise a missing disk
            // would get the etcd member removed from its cluster.
            let begun = crate::files::has_begun(&place);
            assert!(matches!(begun, Probe::Unreadable(_)), "{begun:?}");
            assert!(is_mounted(&place));
            unmount(&place, UnmountFlags::empty()).unwrap();
            assert!(!is_mounted(&place));
            std::fs::create_dir(place.join("data")).unwrap();
            let error = provide(&wanted, Instant::now()).await.unwrap_err();
            assert!(error.to_string().contains("not empty"), "{error:#}");
        }
    }
}
