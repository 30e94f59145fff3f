//! Creates, starts and observes the two md RAID1 arrays, with `mdadm` and sysfs.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use machine_plan::storage::layout::SystemVolume;
use machine_plan::storage::mirror::status::{ArrayMember, ObservedArray, RaidMemberState};
use machine_plan::storage::mirror::superblock::{
    MdSuperblock, SUPERBLOCK_BYTES, SUPERBLOCK_OFFSET,
};

use crate::host::programs;
use crate::storage::disks;

const MDADM_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a disk may take to return its superblock before it counts as unreadable.
const SUPERBLOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum rate of a rebuild in KiB/s, which leaves disk bandwidth for etcd and for pods.
const MAX_SYNC_KIB_PER_SECOND: u32 = 100_000;

/// The kernel's name for a volume's array. The numbers are far from those that `mdadm` picks for
/// pods' arrays. `image/tree/usr/share/machined/mirror` has the udev rules for these names.
const fn kernel_name(volume: SystemVolume) -> &'static str {
    match volume {
        SystemVolume::Etcd => "md100",
        SystemVolume::State => "md101",
    }
}

/// Returns the block device of a volume's array.
pub fn array_device(volume: SystemVolume) -> PathBuf {
    Path::new("/dev").join(kernel_name(volume))
}

fn sysfs_dir(volume: SystemVolume) -> PathBuf {
    Path::new("/sys/block").join(kernel_name(volume)).join("md")
}

/// Runs `mdadm MODE DEVICE ARGUMENTS` for a volume's array.
async fn mdadm(mode: &str, volume: SystemVolume, arguments: &[&str]) -> anyhow::Result<()> {
    let device = array_device(volume).display().to_string();
    let arguments = [&[mode, &device], arguments].concat();
    programs::run("mdadm", &arguments, "", MDADM_TIMEOUT).await?;
    Ok(())
}

/// Creates and starts a new array on one or two partitions.
pub async fn create(volume: SystemVolume, uuid: &str, members: &[String]) -> anyhow::Result<()> {
    programs::run("modprobe", &["raid1"], "", MDADM_TIMEOUT).await?;
    // A write-intent bitmap shortens the resync after a power cut, but slows every synced write.
    let bitmap = match volume {
        SystemVolume::Etcd => "--bitmap=none",
        SystemVolume::State => "--bitmap=internal",
    };
    let (name, uuid) = (
        format!("--name={}", volume.name()),
        format!("--uuid={uuid}"),
    );
    // With version 1.2 metadata, a member cannot be mounted on its own. No initial sync is needed,
    // because the new file system never reads a block that it has not written.
    let mut arguments = vec![
        "--run",
        "--level=1",
        "--raid-devices=2",
        "--metadata=1.2",
        "--assume-clean",
        bitmap,
        &name,
        &uuid,
    ];
    let members = members.iter().map(String::as_str);
    arguments.extend(members.chain(["missing"]).take(2));
    mdadm("--create", volume, &arguments)
        .await
        .with_context(|| {
            format!(
                "cannot create the RAID1 array for the {} volume",
                volume.name()
            )
        })
}

/// Starts an existing array from exactly these partitions.
pub async fn assemble(volume: SystemVolume, members: &[String]) -> anyhow::Result<()> {
    programs::run("modprobe", &["raid1"], "", MDADM_TIMEOUT).await?;
    let members = members.iter().map(String::as_str);
    let arguments: Vec<&str> = ["--run"].into_iter().chain(members).collect();
    mdadm("--assemble", volume, &arguments)
        .await
        .with_context(|| {
            format!(
                "cannot start the RAID1 array of the {} volume",
                volume.name()
            )
        })?;
    #[allow(
        clippy::disallowed_methods,
        reason = "a sysfs attribute is not stored on disk"
    )]
    let limited = std::fs::write(
        sysfs_dir(volume).join("sync_speed_max"),
        MAX_SYNC_KIB_PER_SECOND.to_string(),
    );
    if let Err(error) = limited {
        tracing::warn!(
            "cannot limit the rebuild rate of the {} array: {error}",
            volume.name()
        );
    }
    Ok(())
}

/// Stops both arrays if they are running. Fails if one is mounted.
pub async fn stop_arrays() -> anyhow::Result<()> {
    for array in observe_arrays() {
        if !array.members.is_empty() {
            mdadm("--stop", array.volume, &[]).await?;
        }
    }
    Ok(())
}

/// Adds a partition to a degraded array. For a former member, md copies only the changed blocks if
/// the array has a bitmap.
pub async fn add_member(volume: SystemVolume, partition: &str) -> anyhow::Result<()> {
    mdadm("--manage", volume, &["--add", partition])
        .await
        .with_context(|| format!("cannot add {partition} to the {} array", volume.name()))
}

/// Makes an array stop using a partition. Fails if the partition has the only complete copy.
pub async fn fail_member(volume: SystemVolume, partition: &str) -> anyhow::Result<()> {
    mdadm("--manage", volume, &["--fail", partition])
        .await
        .with_context(|| format!("cannot take {partition} out of the {} array", volume.name()))
}

/// Releases the members that have failed or whose disks have disappeared. md notices a missing disk
/// only at the next write, which may never come for an unused etcd volume.
pub async fn remove_failed_members(volume: SystemVolume) -> anyhow::Result<()> {
    mdadm("--manage", volume, &["--fail", "detached"]).await?;
    mdadm("--manage", volume, &["--remove", "failed"]).await
}

/// Reads the state of both arrays. An array that is not running has no members.
pub fn observe_arrays() -> Vec<ObservedArray> {
    SystemVolume::ALL.map(observe_array).into()
}

/// Reads the state of one array.
pub fn observe_array(volume: SystemVolume) -> ObservedArray {
    read_array(volume, &sysfs_dir(volume))
}

fn read_array(volume: SystemVolume, dir: &Path) -> ObservedArray {
    let read = |path: PathBuf| std::fs::read_to_string(path).unwrap_or_default();
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let members = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let partition = format!("/dev/{}", name.strip_prefix("dev-")?);
        let flags = read(entry.path().join("state"));
        let has = |flag| flags.trim().split(',').any(|own| own == flag);
        let state = match () {
            () if !entry.path().join("block").exists() => RaidMemberState::Detached,
            () if has("faulty") => RaidMemberState::Faulty,
            () if has("in_sync") => RaidMemberState::InSync,
            () => RaidMemberState::Rebuilding,
        };
        Some(ArrayMember { partition, state })
    });
    let mut members: Vec<_> = members.collect();
    members.sort_by(|one, other| one.partition.cmp(&other.partition));
    let is_syncing = matches!(read(dir.join("sync_action")).trim(), "resync" | "recover");
    ObservedArray {
        volume,
        members,
        sync_percent: is_syncing.then(|| parse_percent(&read(dir.join("sync_completed")))),
    }
}

/// Parses `DONE / TOTAL`. An array that waits for the other array's sync reports `delayed`.
fn parse_percent(completed: &str) -> u32 {
    let percent = || {
        let (done, total) = completed.trim().split_once(" / ")?;
        let (done, total) = (done.parse::<u64>().ok()?, total.parse::<u64>().ok()?);
        u32::try_from(done.saturating_mul(100).checked_div(total)?).ok()
    };
    percent().unwrap_or(0)
}

/// Reads a partition's md superblock. Returns `None` if there is none or the disk is unreadable.
pub async fn read_superblock(partition: &str) -> Option<MdSuperblock> {
    let path = PathBuf::from(partition);
    let read = tokio::task::spawn_blocking(move || {
        disks::drop_page_cache(&path)?;
        let mut bytes = vec![0; SUPERBLOCK_BYTES];
        File::open(&path)?.read_exact_at(&mut bytes, SUPERBLOCK_OFFSET)?;
        anyhow::Ok(bytes)
    });
    let read = async { tokio::time::timeout(SUPERBLOCK_TIMEOUT, read).await?? };
    let bytes = read.await.inspect_err(|error| {
        tracing::warn!("cannot read the RAID superblock of {partition}: {error:#}");
    });
    MdSuperblock::parse(&bytes.ok()?)
}

#[cfg(test)]
mod tests {
    use machine_plan::storage::mirror::status::ArrayState;

    use super::*;
    use crate::durable::steps::write_without_sync;

    #[test]
    fn array_state_and_progress_are_read_from_sysfs() {
        for (second, action, completed, state, percent) in [
            ("in_sync", "idle", "none", ArrayState::Healthy, None),
            (
                "in_sync",
                "resync",
                "50 / 200",
                ArrayState::Resyncing,
                Some(25),
            ),
            (
                "spare",
                "recover",
                "delayed",
                ArrayState::Rebuilding,
                Some(0),
            ),
            (
                "faulty,write_error",
                "idle",
                "none",
                ArrayState::Degraded,
                None,
            ),
            (
                "detached,in_sync",
                "idle",
                "none",
                ArrayState::Degraded,
                None,
            ),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let write = |path: &str, text: &str| {
                write_without_sync(&dir.path().join(path), format!("{text}\n").as_bytes()).unwrap();
            };
            write("sync_action", action);
            write("sync_completed", completed);
            for (name, flags) in [("sda7", "in_sync"), ("sdb7", second)] {
                write(&format!("dev-{name}/state"), flags);
                if !flags.contains("detached") {
                    write(&format!("dev-{name}/block"), "");
                }
            }
            let array = read_array(SystemVolume::State, dir.path());
            assert_eq!((array.state(), array.sync_percent), (state, percent));
            assert_eq!(array.members[1].partition, "/dev/sdb7");
        }
    }

    #[test]
    fn udev_links_each_array_under_its_volume_name() {
        let rules = include_str!(
            "../../../../image/tree/usr/share/machined/mirror/udev/rules.d/65-machined-mirror.rules"
        );
        for volume in SystemVolume::ALL {
            let (device, name) = (kernel_name(volume), volume.name());
            let rule = format!("KERNEL==\"{device}\", SYMLINK+=\"machined/{name}\"");
            assert!(rules.contains(&rule), "{rule}");
        }
    }
}
