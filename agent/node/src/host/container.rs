//! Detects a container machine, and gives access to the files and the service of its launcher.
//! [`machine_plan::storage::container`] describes them.

use std::fs::File;
use std::io::{IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use machine_config::MachineConfig;
use machine_plan::reconcile::config_change::{ConfigConflict, check_works_in_container};
use machine_plan::storage::container::{
    self, BOOT_DIR, ESP_DIR, MOUNT_SOCKET, RUNTIME_DIR, TABLE_BYTES, TABLE_FILE,
};
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, move_mount};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

/// The launcher may first wait a minute for an earlier mount of the same partition to end.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(90);

/// Whether this machine is a container that `machinectl cluster create` has started.
pub fn is_container() -> bool {
    Path::new(RUNTIME_DIR).is_dir()
}

/// Refuses a config that this machine cannot carry out because it is a container.
pub fn check_config(config: &MachineConfig) -> Result<(), ConfigConflict> {
    if is_container() {
        check_works_in_container(config)?;
    }
    Ok(())
}

/// Returns the file that replaces the system disk.
pub(crate) fn disk_file() -> PathBuf {
    [RUNTIME_DIR, BOOT_DIR, TABLE_FILE].iter().collect()
}

/// Returns the directory that replaces the EFI system partition.
pub(crate) fn esp_dir() -> PathBuf {
    [RUNTIME_DIR, BOOT_DIR, ESP_DIR].iter().collect()
}

/// Returns the names of the system disk's partitions, or none if the table cannot be read.
pub(crate) fn partition_names() -> Vec<String> {
    let mut table = vec![0; TABLE_BYTES];
    match File::open(disk_file()).and_then(|mut file| file.read_exact(&mut table)) {
        Ok(()) => container::partition_names(&table),
        Err(_) => Vec::new(),
    }
}

/// Mounts a `/usr` partition through the launcher, because a user namespace may not mount erofs.
pub(crate) fn mount_usr(partition: &Path, mount_point: &str) -> anyhow::Result<()> {
    let number = partition.to_str().and_then(|path| {
        let number = path.strip_prefix(disk_file().to_str()?)?;
        number.parse().ok()
    });
    let mount = request_mount(number.context("the file is not a partition of the boot volume")?)?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    Ok(move_mount(mount, "", CWD, mount_point, flags)?)
}

fn request_mount(partition_number: u8) -> anyhow::Result<OwnedFd> {
    let mut stream = UnixStream::connect(Path::new(RUNTIME_DIR).join(MOUNT_SOCKET))
        .context("cannot connect to the machine's launcher")?;
    stream.set_read_timeout(Some(MOUNT_TIMEOUT))?;
    stream.write_all(&[partition_number])?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let (mut control, mut text) = (RecvAncillaryBuffer::new(&mut space), [0; 1024]);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::WAITALL;
    let received = recvmsg(
        &stream,
        &mut [IoSliceMut::new(&mut text)],
        &mut control,
        flags,
    )
    .context("the machine's launcher did not respond")?;
    let mount = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    let error = String::from_utf8_lossy(&text[..received.bytes]);
    mount.ok_or_else(|| anyhow!("the machine's launcher refused the mount: {error}"))
}
