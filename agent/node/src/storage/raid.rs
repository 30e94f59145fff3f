//! Creates, starts and observes the two md RAID1 arrays, with `mdadm` and sysfs.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use machine_plan::storage::layout::SystemVolume;
use machine_plan::storage::mirror::status::{
    ArrayMember, ArrayState, ObservedArray, RaidMemberState,
};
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

#[allow(
    clippy::disallowed_methods,
    reason = "a sysfs attribute is not stored on disk"
)]
fn write_attribute(volume: SystemVolume, name: &str, value: &str) -> anyhow::Result<()> {
    let path = sysfs_dir(volume).join(name);
    std::fs::write(&path, value)
        .with_context(|| format!("cannot set {} to {value}", path.display()))
}

fn has_value(path: &Path, value: &str) -> bool {
    std::fs::read_to_string(path).is_ok_and(|text| text.trim() == value)
}

fn read_number(path: &Path) -> anyhow::Result<u64> {
    let read = || anyhow::Ok(std::fs::read_to_string(path)?.trim().parse::<u64>()?);
    read().with_context(|| format!("cannot read {}", path.display()))
}

fn member_dir(array_dir: &Path, partition: &str) -> PathBuf {
    array_dir.join(format!("dev-{}", partition.trim_start_matches("/dev/")))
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
    let limited = write_attribute(
        volume,
        "sync_speed_max",
        &MAX_SYNC_KIB_PER_SECOND.to_string(),
    );
    if let Err(error) = limited {
        tracing::warn!(
            "cannot limit the rebuild rate of the {} array: {error:#}",
            volume.name()
        );
    }
    Ok(())
}

/// Stops both arrays if they are running. Fails if one is mounted.
pub async fn stop_arrays() -> anyhow::Result<()> {
    for volume in SystemVolume::ALL {
        stop_array(volume).await?;
    }
    Ok(())
}

/// Stops one array if it has any members.
pub async fn stop_array(volume: SystemVolume) -> anyhow::Result<()> {
    if !observe_array(volume).members.is_empty() {
        mdadm("--stop", volume, &[]).await?;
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

/// Returns the member that md is not rebuilding although the array needs it. A new member is in this
/// state for a moment too.
pub fn idle_spare(array: &ObservedArray) -> Option<String> {
    find_idle_spare(array, &sysfs_dir(array.volume))
}

fn find_idle_spare(array: &ObservedArray, dir: &Path) -> Option<String> {
    let spare = array.members.iter().find(|member| {
        member.state == RaidMemberState::Rebuilding
            && has_value(&member_dir(dir, &member.partition).join("slot"), "none")
    })?;
    (array.state() == ArrayState::Rebuilding && has_value(&dir.join("sync_action"), "idle"))
        .then(|| spare.partition.clone())
}

/// Removes a spare. After a failed rebuild, md tries again only when a member is added.
pub async fn remove_spare(volume: SystemVolume, partition: &str) -> anyhow::Result<()> {
    mdadm("--manage", volume, &["--remove", partition]).await
}

/// Makes md read both members from a byte offset onwards, and rewrite unreadable data from the other
/// member. No end is set, because a `sync_max` that a crash leaves behind would stall a rebuild.
pub fn start_check(volume: SystemVolume, offset: u64) -> anyhow::Result<()> {
    write_attribute(volume, "sync_min", &(offset / 512).to_string())?;
    write_attribute(volume, "sync_action", "check")
}

/// Whether a check is running or about to run.
pub fn is_checking(volume: SystemVolume) -> bool {
    has_value(&sysfs_dir(volume).join("sync_action"), "check")
}

/// Ends a check, but never a rebuild. Blocks the thread until md has stopped.
pub fn stop_check(volume: SystemVolume) -> anyhow::Result<()> {
    if is_checking(volume) {
        write_attribute(volume, "sync_action", "idle")?;
    }
    Ok(())
}

/// Returns the size of an array, rounded down to the file system's blocks of 4 KiB.
pub fn array_bytes(volume: SystemVolume) -> anyhow::Result<u64> {
    read_number(&sysfs_dir(volume).join("component_size")).map(|kib| kib / 4 * 4096)
}

/// Returns the byte offset of the array's data in a member.
pub fn member_data_offset(volume: SystemVolume, partition: &str) -> anyhow::Result<u64> {
    read_number(&member_dir(&sysfs_dir(volume), partition).join("offset"))
        .map(|sectors| sectors * 512)
}

/// Returns the number of a member's sectors that md has rewritten after read errors, except in checks.
pub fn corrected_sectors(volume: SystemVolume, partition: &str) -> anyhow::Result<u64> {
    read_number(&member_dir(&sysfs_dir(volume), partition).join("errors"))
}

/// Reads the state of both arrays. An array that is not running has no members.
pub fn observe_arrays() -> Vec<ObservedArray> {
    SystemVolume::ALL.map(observe_array).into()
}

/// Reads the state of one array.
pub fn observe_array(volume: SystemVolume) -> ObservedArray {
    let mdstat = std::fs::read_to_string("/proc/mdstat").unwrap_or_default();
    read_array(volume, &sysfs_dir(volume), &mdstat)
}

fn read_array(volume: SystemVolume, dir: &Path, mdstat: &str) -> ObservedArray {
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
        // `array_state` shows `broken` only while the array is also clean.
        broken: mdstat.contains(&format!("{} : broken", kernel_name(volume))),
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
            let array = read_array(SystemVolume::State, dir.path(), "");
            assert_eq!((array.state(), array.sync_percent), (state, percent));
            assert_eq!(array.members[1].partition, "/dev/sdb7");
        }
    }

    #[test]
    fn stopped_rebuild_and_broken_array_are_recognised() {
        for (slot, action, mdstat, stopped, state) in [
            ("none", "idle", "md100 : broken raid1", true, "rebuilding"),
            ("none", "recover", "", false, "rebuilding"),
            ("1", "idle", "md101 : active raid1", false, "rebuilding"),
            ("none", "idle", "md101 : broken raid1", false, "failed"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for (path, text) in [
                ("sync_action", action),
                ("dev-sda7/block", ""),
                ("dev-sda7/state", "in_sync"),
                ("dev-sdb7/block", ""),
                ("dev-sdb7/state", "spare"),
                ("dev-sdb7/slot", slot),
            ] {
                write_without_sync(&dir.path().join(path), text.as_bytes()).unwrap();
            }
            let array = read_array(SystemVolume::State, dir.path(), mdstat);
            assert_eq!(array.state().as_str(), state);
            assert_eq!(find_idle_spare(&array, dir.path()).is_some(), stopped);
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
