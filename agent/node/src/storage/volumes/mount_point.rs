//! Keeps a volume's mount point from ever being an empty, writable directory.
//!
//! A placeholder lies beneath each volume, so the path is blocked at the instant that the volume is
//! unmounted. A data volume's placeholder is a [guard]. etcd's is a read-only tmpfs, which the agent
//! can tell apart from missing data.

use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use machine_config::DataVolume;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::config_change::ConfigConflict;
use machine_plan::render::ETCD_DATA_DIR;
use rustix::fs::CWD;
use rustix::mount::{MountFlags, OpenTreeFlags, UnmountFlags, mount, open_tree, unmount};

use crate::files::{self, ETCD_WAL_DIR};
use crate::storage::guard;

/// The start of a placeholder's source in the mount table. The mount point follows, because
/// propagation may copy a placeholder to other paths.
const PLACEHOLDER_SOURCE: &str = "machined-volume-missing";

const CONTAINERD_DIR: &str = "/var/lib/containerd";

/// Unmounts a volume whose disk has disappeared, and blocks the path. Returns whether the volume has
/// to be mounted. Fails if the volume would hide data on the system disk.
pub(super) fn block_unless_mounted(path: &Path) -> anyhow::Result<bool> {
    let is_etcd = path == Path::new(ETCD_DATA_DIR);
    loop {
        match top_mount_source(&read_mount_table()?, path, is_etcd) {
            Some(source) if source.starts_with(PLACEHOLDER_SOURCE) => break,
            Some(source) if Path::new(source).exists() => return Ok(false),
            // Detach lazily. Processes with open files keep their handles and get errors.
            Some(source) => unmount(path, UnmountFlags::DETACH).with_context(|| {
                format!("cannot unmount the volume on {source}, whose device has disappeared")
            })?,
            None if is_etcd => break block_etcd_directory(path)?,
            None if is_used_by_os(path)? => bail!(
                "mount point {} is in use on the system disk, so the volume would hide its files\nnext: \
                 remove the volume from the config, or reset the machine",
                path.display()
            ),
            None => break block_data_directory(path)?,
        }
    }
    ensure!(
        is_etcd || !has_hidden_files(path)?,
        "mount point {} is not empty, so the volume would hide files on the system disk; the path \
         is blocked\nnext: remove the volume from the config to reach the files, and move them away \
         before you add the volume again",
        path.display()
    );
    Ok(true)
}

/// Refuses a config that adds a volume at a path with files. The volume could not be mounted, and its
/// guard would take the files away from their pods.
pub fn check_new_mount_points(
    old: &[DataVolume],
    new: &[DataVolume],
) -> Result<(), ConfigConflict> {
    let paths = new.iter().map(|volume| &volume.mount_path);
    let mut added = paths.filter(|path| {
        *path != ETCD_DATA_DIR && old.iter().all(|known| known.mount_path != **path)
    });
    let device = |path: &Path| Some(std::fs::metadata(path).ok()?.dev());
    let used = added.find(|path| {
        let path = Path::new(path);
        // A removed volume stays mounted, and may be added again.
        device(path) == path.parent().and_then(device) && has_files(path).unwrap_or(false)
    });
    used.map_or(Ok(()), |path| {
        Err(ConfigConflict {
            field: "machine.volumes",
            message: format!(
                "adds a volume at {path}, which already has files that the volume would hide"
            ),
            hint: "choose another mountPath, move the files away, or reset the machine first"
                .to_owned(),
        })
    })
}

/// Whether a guard would stop containerd, or hide another mount.
fn is_used_by_os(path: &Path) -> anyhow::Result<bool> {
    let table = read_mount_table()?;
    let has_mounts = sources_and_paths(&table).any(|(_, at)| at != path && at.starts_with(path));
    Ok(has_mounts || (path.starts_with(CONTAINERD_DIR) && has_files(path).unwrap_or(false)))
}

/// Whether the directory holds anything but empty directories, such as the mount points of other volumes.
fn has_files(directory: &Path) -> std::io::Result<bool> {
    let device = std::fs::metadata(directory)?.dev();
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            if !entry
                .metadata()
                .is_ok_and(|found| found.is_dir() && found.dev() == device)
            {
                return Ok(true);
            }
            pending.push(entry.path());
        }
    }
    Ok(false)
}

/// Removes the guards of volumes that are no longer in the config.
pub(super) fn unblock_unconfigured(volumes: &[DataVolume]) -> anyhow::Result<()> {
    for (source, path) in sources_and_paths(&read_mount_table()?) {
        if source == placeholder_source(path)
            && volumes
                .iter()
                .all(|volume| Path::new(&volume.mount_path) != path)
        {
            guard::unblock(path).with_context(|| format!("cannot unblock {}", path.display()))?;
        }
    }
    Ok(())
}

fn placeholder_source(path: &Path) -> String {
    format!("{PLACEHOLDER_SOURCE}:{}", path.display())
}

fn block_data_directory(path: &Path) -> anyhow::Result<()> {
    guard::block(path, &placeholder_source(path)).or_else(|error| {
        tracing::warn!(
            "cannot block {}, so it is only made read-only: {error}",
            path.display()
        );
        mount_read_only_placeholder(path)
    })
}

/// Leaves a member on the system disk usable, because that member must be able to leave its cluster.
fn block_etcd_directory(path: &Path) -> anyhow::Result<()> {
    // An etcd that fails to join leaves a database, but no write-ahead log.
    ensure!(
        matches!(files::has_wal_file(&path.join(ETCD_WAL_DIR)), Probe::Absent),
        "cannot mount the etcd volume: this machine's etcd member has its data on the system \
         disk\nnext: machinectl etcd leave on this machine, then machinectl service restart \
         machined-volumes, then machinectl etcd join"
    );
    mount_read_only_placeholder(path)
}

fn mount_read_only_placeholder(path: &Path) -> anyhow::Result<()> {
    mount(
        placeholder_source(path),
        path,
        c"tmpfs",
        MountFlags::RDONLY,
        None,
    )
    .with_context(|| {
        format!(
            "cannot mount a read-only placeholder for the volume on {}",
            path.display()
        )
    })
}

/// Whether the directory beneath the placeholder has files. Reads a private copy of the parent's
/// mount, which lacks the placeholder, so that the path stays blocked.
fn has_hidden_files(path: &Path) -> anyhow::Result<bool> {
    let read = || {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let parent = open_tree(CWD, path.parent().unwrap_or(path), flags)?;
        let beneath = PathBuf::from(format!("/proc/self/fd/{}", parent.as_raw_fd()));
        has_files(&beneath.join(path.file_name().unwrap_or_default()))
    };
    read().with_context(|| format!("cannot read directory {}", path.display()))
}

fn read_mount_table() -> anyhow::Result<String> {
    let table = std::fs::read("/proc/self/mounts").context("cannot read the mount table")?;
    // Mount paths cannot have the other characters that the kernel escapes.
    Ok(String::from_utf8_lossy(&table)
        .replace("\\134", "\\")
        .replace("\\043", "#"))
}

fn sources_and_paths(mounts: &str) -> impl Iterator<Item = (&str, &Path)> {
    mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.next()?, Path::new(fields.next()?)))
    })
}

/// Returns the source of the topmost mount at `path`. If `has_base_mount` is set, the first mount
/// there is ignored.
fn top_mount_source<'a>(mounts: &'a str, path: &Path, has_base_mount: bool) -> Option<&'a str> {
    let here = sources_and_paths(mounts).filter(|(_, at)| *at == path);
    here.skip(usize::from(has_base_mount))
        .last()
        .map(|(source, _)| source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_lookup_returns_the_topmost_mount_at_a_path() {
        let mounts = format!(
            "/dev/sda5 /var ext4 rw 0 0\n{PLACEHOLDER_SOURCE} /var/mnt/a tmpfs ro 0 0\n/dev/sdb1 /var/mnt/a ext4 rw 0 0\n\
             {PLACEHOLDER_SOURCE} /var/mnt/b tmpfs ro 0 0\n"
        );
        let at = |mount_point: &str| top_mount_source(&mounts, Path::new(mount_point), false);
        let over = |mount_point: &str| top_mount_source(&mounts, Path::new(mount_point), true);
        assert_eq!(over("/var/mnt/a"), Some("/dev/sdb1"));
        assert_eq!(over("/var/mnt/b"), None);
        assert_eq!(at("/var/mnt/a"), Some("/dev/sdb1"));
        assert_eq!(at("/var/mnt/b"), Some(PLACEHOLDER_SOURCE));
        assert_eq!(at("/var/mnt"), None);
    }

    #[test]
    fn new_volume_is_refused_if_its_path_has_more_than_empty_directories() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("place");
        let volumes = [DataVolume {
            mount_path: path.display().to_string(),
            ..super::super::tests::volume("a")
        }];
        check_new_mount_points(&[], &volumes).unwrap();
        std::fs::create_dir_all(path.join("inner")).unwrap();
        check_new_mount_points(&[], &volumes).unwrap();
        std::fs::File::create(path.join("inner/data")).unwrap();
        assert!(check_new_mount_points(&[], &volumes).is_err());
        check_new_mount_points(&volumes, &volumes).unwrap();
    }

    /// Tests that need permission to mount.
    mod real {
        use super::*;

        #[test]
        fn path_with_files_on_the_system_disk_stays_blocked_until_its_volume_is_removed() {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("place");
            std::fs::create_dir(&path).unwrap();
            std::fs::File::create(path.join("data")).unwrap();
            let attempts =
                [(); 2].map(|()| (block_unless_mounted(&path), guard::is_blocked(&path)));
            unblock_unconfigured(&[]).unwrap();
            for (result, was_blocked) in attempts {
                assert!(result.unwrap_err().to_string().contains("not empty") && was_blocked);
            }
            assert!(path.join("data").exists());
        }

        #[test]
        fn guard_never_hides_another_mount() {
            let folder = tempfile::tempdir().unwrap();
            let inner = folder.path().join("in\\ner");
            std::fs::create_dir(&inner).unwrap();
            mount("/dev/null", &inner, c"tmpfs", MountFlags::empty(), None).unwrap();
            let results = [folder.path(), &inner].map(block_unless_mounted);
            let was_blocked = guard::is_blocked(&inner);
            unmount(&inner, UnmountFlags::empty()).unwrap();
            assert!(matches!(results, [Err(_), Ok(false)]) && !was_blocked);
        }

        #[test]
        fn only_a_write_ahead_log_counts_as_an_etcd_member_on_the_system_disk() {
            let folder = tempfile::tempdir().unwrap();
            std::fs::create_dir_all(folder.path().join("member/snap")).unwrap();
            block_etcd_directory(folder.path()).unwrap();
            // Absent data would get the member removed from its cluster.
            let etcd_data = files::has_etcd_data(folder.path());
            unmount(folder.path(), UnmountFlags::empty()).unwrap();
            assert!(matches!(etcd_data, Probe::Unreadable(_)), "{etcd_data:?}");
            let logs = folder.path().join(ETCD_WAL_DIR);
            std::fs::create_dir(&logs).unwrap();
            std::fs::File::create(logs.join("0-0.wal")).unwrap();
            let error = block_etcd_directory(folder.path()).unwrap_err();
            assert!(error.to_string().contains("etcd leave"), "{error:#}");
        }
    }
}
