//! A machine's three volumes: `boot`, `state` and `etcd`.
//!
//! [`machine_plan::storage::container`] describes the files on the boot volume. The machine can write
//! to that volume, so the volume is mounted without symbolic links and devices.

use std::fmt::Write;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, lchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use machine_plan::provision::reset::ExtraWipeTargets;
use machine_plan::storage::container::{ESP_DIR, TABLE_FILE};
use machine_plan::storage::layout::{PENDING_WIPE_NAME, WIPE_REQUEST_FILE};
use machine_plan::upgrade::kernel_image;
use rustix::mount::{MountAttrFlags, UnmountFlags, unmount};
use serde::Deserialize;

use super::helper::{self, write_file};
use super::programs;
use super::volume::{self, Volume};
use crate::MachineSpec;

const BOOT_FILE: &str = "boot.img";
const STATE_FILE: &str = "state.img";
const ETCD_FILE: &str = "etcd.img";

/// Space for two full A/B slots and the kernel images.
const BOOT_BYTES: u64 = 6 << 30;
/// The smallest etcd partition of a real machine.
const ETCD_BYTES: u64 = 3 << 30;

const SECTOR_BYTES: u64 = 512;
const MIB: u64 = 1 << 20;

/// The offset of the number of data blocks in the header of a dm-verity hash tree.
const VERITY_BLOCK_COUNT_OFFSET: u64 = 72;
const VERITY_BLOCK_BYTES: u64 = 4096;

const MAX_WIPE_REQUEST_BYTES: u64 = 1 << 20;

/// An entry of a partition table, as `sfdisk --json` lists it. Sizes are in sectors.
#[derive(Debug, Deserialize)]
pub struct Partition {
    /// The table's path, followed by the partition's number.
    pub node: PathBuf,
    #[serde(default)]
    name: String,
    #[serde(rename = "type")]
    kind: String,
    uuid: String,
    start: u64,
    size: u64,
}

impl Partition {
    /// Whether the partition's UUID has these 32 hexadecimal digits.
    pub fn has_uuid(&self, digits: &str) -> bool {
        self.uuid.replace('-', "").eq_ignore_ascii_case(digits)
    }
}

/// A machine's mounted volumes.
pub struct Disk {
    boot: Volume,
    state: Volume,
    etcd: Volume,
    pub partitions: Vec<Partition>,
    /// Whether this boot follows a reset, which the agent has yet to finish.
    pub was_wiped: bool,
}

impl Disk {
    /// Creates missing volumes, carries out a requested wipe, and mounts the volumes.
    pub fn mount(
        spec: &MachineSpec,
        boot: &Path,
        state: &Path,
        etcd: &Path,
    ) -> anyhow::Result<Self> {
        let file = |name| spec.directory.join(name);
        if !file(BOOT_FILE).exists() {
            create_volume(spec, BOOT_FILE, BOOT_BYTES, |path| {
                install_image(spec, path, boot)
            })
            .with_context(|| format!("cannot install the image {}", spec.image.display()))?;
        }
        let no_programs = MountAttrFlags::MOUNT_ATTR_NOSUID
            | MountAttrFlags::MOUNT_ATTR_NODEV
            | MountAttrFlags::MOUNT_ATTR_NOEXEC;
        let no_links = no_programs | MountAttrFlags::MOUNT_ATTR_NOSYMFOLLOW;
        let boot_volume = Volume::ext4(&file(BOOT_FILE), no_links)?;
        boot_volume.attach(boot)?;
        let partitions = read_partitions(&boot.join(TABLE_FILE))?;
        let was_wiped = partitions.iter().any(|one| one.name == PENDING_WIPE_NAME);
        let wipes_etcd = was_wiped && read_wipe_request(boot).etcd;
        let mount = |name, bytes, wipe: bool, attributes, mount_point| {
            if wipe {
                helper::log(format_args!("reset: wiping {name}"));
            }
            if wipe || !file(name).exists() {
                create_volume(spec, name, bytes, |_| Ok(()))?;
            }
            let volume = Volume::ext4(&file(name), attributes)?;
            volume.attach(mount_point).map(|()| volume)
        };
        let no_suid = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
        Ok(Self {
            state: mount(STATE_FILE, spec.state_bytes, was_wiped, no_suid, state)?,
            etcd: mount(ETCD_FILE, ETCD_BYTES, wipes_etcd, no_programs, etcd)?,
            boot: boot_volume,
            partitions,
            was_wiped,
        })
    }

    /// Discards the unsynced data of all volumes.
    pub fn cut_power(&self) {
        for volume in [&self.etcd, &self.state, &self.boot] {
            if let Err(error) = volume.cut_power() {
                helper::log(format_args!("{error:#}"));
            }
        }
    }
}

/// Waits until no loop device uses a volume in a machine's directory.
pub fn wait_until_released(directory: &Path) -> anyhow::Result<()> {
    let files = [BOOT_FILE, STATE_FILE, ETCD_FILE].map(|name| directory.join(name));
    let mut existing = files.iter().filter(|file| file.exists());
    existing.try_for_each(|file| volume::open_unused(file, false).map(drop))
}

/// Creates or replaces a volume. The volume gets its name only after `fill` has written its files.
fn create_volume(
    spec: &MachineSpec,
    name: &str,
    bytes: u64,
    fill: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let path = spec.directory.join(name);
    let unfinished = path.with_extension("new");
    volume::format(&unfinished, bytes, spec.first_host_id)?;
    fill(&unfinished)?;
    std::fs::rename(&unfinished, &path)
        .and_then(|()| File::open(&spec.directory)?.sync_all())
        .with_context(|| format!("cannot create the volume {}", path.display()))
}

/// Without a readable request, only the state volume is wiped, as on a real machine.
fn read_wipe_request(boot: &Path) -> ExtraWipeTargets {
    let read = || {
        let file = volume::open_regular(&boot.join(ESP_DIR).join(WIPE_REQUEST_FILE), false)?;
        anyhow::Ok(serde_json::from_reader(file.take(MAX_WIPE_REQUEST_BYTES))?)
    };
    read().unwrap_or_else(|error| {
        helper::log(format_args!("reset: keeping etcd's data: {error:#}"));
        ExtraWipeTargets::default()
    })
}

fn read_partitions(table: &Path) -> anyhow::Result<Vec<Partition>> {
    volume::open_regular(table, false)?;
    let output = programs::run("sfdisk", &[Path::new("--json"), table], "")?;
    let mut listing: serde_json::Value = serde_json::from_str(&output)?;
    let partitions = listing.pointer_mut("/partitiontable/partitions");
    let partitions = partitions.map(serde_json::Value::take).unwrap_or_default();
    serde_json::from_value(partitions)
        .with_context(|| format!("{} has no GPT partitions", table.display()))
}

/// Fills a new boot volume from the image's `disk.raw`, while the volume is mounted at `root`.
fn install_image(spec: &MachineSpec, boot_file: &Path, root: &Path) -> anyhow::Result<()> {
    let disk_path = spec.image.join("disk.raw").canonicalize()?;
    let partitions = read_partitions(&disk_path)?;
    let [_, usr, tree, ..] = partitions.as_slice() else {
        anyhow::bail!("disk.raw has no /usr partition");
    };
    let version = usr.name.strip_prefix("usr-");
    let version = version.filter(|version| !version.contains('/'));
    let version = version.context("the second partition of disk.raw is not /usr")?;
    let cmdline = std::fs::read_to_string(spec.image.join("cmdline"))?;

    let volume = Volume::ext4(boot_file, MountAttrFlags::empty())?;
    volume.attach(root)?;
    let mut disk = File::open(&disk_path)?;
    let mut blocks = [0; 8];
    disk.read_exact_at(
        &mut blocks,
        tree.start * SECTOR_BYTES + VERITY_BLOCK_COUNT_OFFSET,
    )?;
    let usr_bytes = u64::from_le_bytes(blocks).saturating_mul(VERITY_BLOCK_BYTES);
    ensure!(
        usr_bytes <= usr.size * SECTOR_BYTES,
        "the hash tree of /usr is damaged"
    );
    for (index, partition) in partitions.iter().enumerate() {
        let bytes = [0, usr_bytes, tree.size * SECTOR_BYTES];
        let mut file = File::create(root.join(format!("{TABLE_FILE}{}", index + 1)))?;
        disk.seek(SeekFrom::Start(partition.start * SECTOR_BYTES))?;
        std::io::copy(
            &mut (&disk).take(bytes.get(index).copied().unwrap_or(0)),
            &mut file,
        )?;
    }
    write_table(&root.join(TABLE_FILE), &partitions, disk.metadata()?.len())?;
    let images = root.join(ESP_DIR).join(kernel_image::INSTALLED_IMAGE_DIR);
    std::fs::create_dir_all(&images)?;
    write_file(
        images.join(format!("machined-{version}.efi")),
        kernel_image::with_only_cmdline(cmdline.trim()),
    )?;
    change_owner_below(root, spec.first_host_id)?;
    volume.sync()?;
    Ok(unmount(root, UnmountFlags::DETACH)?)
}

/// Writes the image's partition table to a sparse file, with an added state partition whose name can
/// mark a reset.
fn write_table(path: &Path, partitions: &[Partition], disk_bytes: u64) -> anyhow::Result<()> {
    File::create(path)?.set_len(disk_bytes + 4 * MIB)?;
    let mut script = "label: gpt\n".to_owned();
    for Partition {
        name,
        kind,
        uuid,
        start,
        size,
        ..
    } in partitions
    {
        writeln!(
            script,
            "start={start}, size={size}, type={kind}, uuid={uuid}, name={name:?}"
        )?;
    }
    script += "size=1MiB, name=state\n";
    // Without --no-tell-kernel, sfdisk syncs all file systems of the host.
    let arguments = ["--quiet", "--no-tell-kernel", &path.to_string_lossy()];
    programs::run("sfdisk", &arguments, &script).map(drop)
}

fn change_owner_below(directory: &Path, owner: u32) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        lchown(entry.path(), Some(owner), Some(owner))?;
        if entry.file_type()?.is_dir() {
            change_owner_below(&entry.path(), owner)?;
        }
    }
    Ok(())
}
