//! Mounts the EFI system partition (ESP) and inspects the kernel images on it.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use std::time::Duration;

use anyhow::Context;
pub use machine_plan::upgrade::boot_entries::BOOT_PARTITION_EFI_VARIABLE;
pub use machine_plan::upgrade::kernel_image::usr_hash;
use machine_plan::upgrade::kernel_image::{self, INSTALLED_IMAGE_DIR};
use rustix::fs::ioctl_blksszget;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, mount_remount, unmount};

use crate::host::firmware::read_variable;
use crate::host::{container, programs};
use crate::storage::disks::parent_disk_in_sysfs;
use crate::storage::system_disks;

const SECURE_BOOT_VARIABLE: &str = "SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";

/// The temporary mount point of the ESP.
const MOUNT_POINT: &str = "/run/machined/esp";

/// The temporary mount point of a mirror's second ESP.
const SECOND_MOUNT_POINT: &str = "/run/machined/second-esp";

/// The kernel image directories: the first for the installed image, which the boot loader finds
/// automatically, and the second for upgrades.
const KERNEL_IMAGE_DIRS: [&str; 2] = [INSTALLED_IMAGE_DIR, "EFI/machined"];

/// The directory in which the boot loader finds kernel images without a boot entry.
pub const AUTO_DISCOVERED_KERNEL_DIR: &str = "EFI/Linux/";

/// The offset of the sector size field in the FAT boot sector.
const SECTOR_SIZE_OFFSET: u64 = 11;

const LOSETUP_TIMEOUT: Duration = Duration::from_secs(30);

const MOUNT_FLAGS: MountFlags = MountFlags::NOSUID
    .union(MountFlags::NODEV)
    .union(MountFlags::NOEXEC);

/// A mounted EFI system partition. It is unmounted on drop.
pub struct MountedEsp {
    device: PathBuf,
    mount_point: &'static str,
}

impl MountedEsp {
    /// Mounts the ESP on `device` with synchronous writes.
    pub async fn mount(device: &Path) -> anyhow::Result<Self> {
        Self::mount_at(device, MOUNT_POINT).await
    }

    /// Mounts another ESP beside the one that [`Self::mount`] has mounted.
    pub async fn mount_second_esp(device: &Path) -> anyhow::Result<Self> {
        Self::mount_at(device, SECOND_MOUNT_POINT).await
    }

    async fn mount_at(device: &Path, mount_point: &'static str) -> anyhow::Result<Self> {
        std::fs::create_dir_all(mount_point)
            .with_context(|| format!("cannot create directory {mount_point}"))?;
        let mounted_esp = || Self {
            device: device.to_owned(),
            mount_point,
        };
        if container::is_container() {
            mount_bind(device, mount_point)
                .with_context(|| format!("cannot mount {}", device.display()))?;
            return Ok(mounted_esp());
        }
        let flags = MOUNT_FLAGS | MountFlags::SYNCHRONOUS;
        let loop_device = SmallSectorLoopDevice::attach_if_needed(device).await?;
        let source = loop_device
            .as_ref()
            .map_or(device, SmallSectorLoopDevice::path);
        let mounted = mount(source, mount_point, c"vfat", flags, None);
        if let Some(loop_device) = loop_device {
            // The kernel keeps a detached loop device until it is unmounted.
            loop_device.detach().await;
        }
        mounted.with_context(|| format!("cannot mount {}", device.display()))?;
        Ok(mounted_esp())
    }

    /// Runs `work` without synchronous writes, for copying large files. `work` must sync
    /// explicitly.
    pub fn run_with_buffered_writes(
        &self,
        work: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        // A container machine's ESP is a directory, whose writes are always buffered.
        if container::is_container() {
            return work();
        }
        let remount = |flags| {
            mount_remount(self.mount_point, flags, "")
                .with_context(|| format!("cannot remount {}", self.device.display()))
        };
        remount(MOUNT_FLAGS)?;
        work().and(remount(MOUNT_FLAGS | MountFlags::SYNCHRONOUS))
    }

    /// Returns the mount point of the ESP.
    pub fn mount_point(&self) -> &Path {
        Path::new(self.mount_point)
    }
}

/// Returns the partition names of each system disk.
pub fn system_disk_partition_names() -> Vec<Vec<String>> {
    if container::is_container() {
        return vec![container::partition_names()];
    }
    let names = |esp: &Path| {
        let disk = parent_disk_in_sysfs(esp);
        disk.map_or_else(Vec::new, |disk| {
            read_partition_names(&disk, Path::new(UDEV_DATA_DIR))
        })
    };
    let disks = system_disks::list().unwrap_or_default();
    disks.iter().map(|disk| names(&disk.esp)).collect()
}

/// The udev database. It is used because the kernel keeps the partition names from when it last
/// read the table.
const UDEV_DATA_DIR: &str = "/run/udev/data";

fn read_partition_names(disk: &Path, udev: &Path) -> Vec<String> {
    let inside = std::fs::read_dir(disk).into_iter().flatten().flatten();
    let numbers = inside.filter_map(|entry| std::fs::read_to_string(entry.path().join("dev")).ok());
    let records = numbers.filter_map(|number| {
        std::fs::read_to_string(udev.join(format!("b{}", number.trim()))).ok()
    });
    records
        .filter_map(|text| {
            let mut lines = text.lines();
            lines.find_map(|line| Some(line.strip_prefix("E:ID_PART_ENTRY_NAME=")?.to_owned()))
        })
        .collect()
}

impl Drop for MountedEsp {
    fn drop(&mut self) {
        if let Err(error) = unmount(self.mount_point, UnmountFlags::DETACH) {
            tracing::warn!("cannot unmount {}: {error}", self.mount_point);
        }
    }
}

/// A loop device that presents a partition with the sector size of its file system. Linux cannot
/// mount a file system whose sectors are smaller than the disk's, and earlier installs created such
/// file systems.
struct SmallSectorLoopDevice(PathBuf);

impl SmallSectorLoopDevice {
    async fn attach_if_needed(device: &Path) -> anyhow::Result<Option<Self>> {
        let mut fs_sector_size = [0; 2];
        let disk_sector_size = File::open(device).and_then(|file| {
            file.read_exact_at(&mut fs_sector_size, SECTOR_SIZE_OFFSET)?;
            Ok(ioctl_blksszget(&file)?)
        });
        let disk_sector_size = disk_sector_size.with_context(|| {
            format!(
                "cannot read the sector size of the EFI system partition {}",
                device.display()
            )
        })?;
        let fs_sector_size = u16::from_le_bytes(fs_sector_size);
        if u32::from(fs_sector_size) >= disk_sector_size {
            return Ok(None);
        }
        let (sector, device) = (fs_sector_size.to_string(), device.display().to_string());
        let args = ["--find", "--show", "--sector-size", &sector, &device];
        let output = programs::run("losetup", &args, "", LOSETUP_TIMEOUT).await?;
        Ok(Some(Self(PathBuf::from(output.trim()))))
    }

    fn path(&self) -> &Path {
        &self.0
    }

    async fn detach(self) {
        let device = self.0.display().to_string();
        if let Err(error) =
            programs::run("losetup", &["--detach", &device], "", LOSETUP_TIMEOUT).await
        {
            tracing::warn!("{error:#}");
        }
    }
}

/// Whether UEFI Secure Boot is enabled.
pub fn is_secure_boot_enabled() -> bool {
    read_variable(SECURE_BOOT_VARIABLE).is_some_and(|value| value.first() == Some(&1))
}

/// A unified kernel image on the ESP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KernelImage {
    /// The path relative to the ESP's root, such as `EFI/Linux/machined-1.2.0.efi`.
    pub path: String,
    /// The kernel command line that is embedded in the image.
    pub arguments: String,
}

/// Lists the readable kernel images on the ESP that is mounted at `root`.
pub fn list_kernel_images(root: &Path) -> Vec<KernelImage> {
    let mut found = Vec::new();
    for dir in KERNEL_IMAGE_DIRS {
        let listed = std::fs::read_dir(root.join(dir))
            .into_iter()
            .flatten()
            .flatten();
        for file in listed {
            let name = file.file_name().to_string_lossy().into_owned();
            if !name.starts_with('.') && name.ends_with(".efi") {
                match read_embedded_cmdline(&file.path()) {
                    Ok(arguments) => found.push(KernelImage {
                        path: format!("{dir}/{name}"),
                        arguments,
                    }),
                    Err(error) => tracing::warn!(
                        "cannot read the command line of kernel image {name}: {error:#}"
                    ),
                }
            }
        }
    }
    found.sort_by(|one, other| one.path.cmp(&other.path));
    found
}

/// Returns the kernel image that boots the `/usr` with the given dm-verity root hash.
pub fn find_kernel_image(root: &Path, usr: &str) -> anyhow::Result<KernelImage> {
    let all = list_kernel_images(root).into_iter();
    let mut matching = all.filter(|image| usr_hash(&image.arguments) == Some(usr));
    matching
        .next()
        .context("the running system's kernel image is not on the boot partition")
}

fn read_embedded_cmdline(image: &Path) -> std::io::Result<String> {
    kernel_image::read_cmdline(File::open(image)?)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Writes a minimal kernel image that contains only a command line.
    pub(crate) fn write_test_kernel_image(root: &Path, arguments: &str) {
        write_test_kernel_image_at(root, "EFI/Linux/machined-1.efi", arguments);
    }

    /// Like [`write_test_kernel_image`], at the given path.
    pub(crate) fn write_test_kernel_image_at(root: &Path, path: &str, arguments: &str) {
        let mut bytes = vec![0; 0x40];
        bytes[0x3c] = 0x40;
        bytes.extend(b"PE\0\0\x64\x86\x02\0");
        bytes.extend([0; 12]);
        // The length of the optional header, followed by that header. The section table comes next.
        bytes.extend([8, 0, 0, 0]);
        bytes.extend([0; 8]);
        let text = u32::try_from(bytes.len() + 80).unwrap();
        for (name, length) in [(b".osrel\0\0", 0), (b".cmdline", arguments.len() + 1)] {
            bytes.extend(name);
            let numbers = [u32::try_from(length).unwrap(), 0, 512, text, 0, 0, 0, 0];
            bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
        }
        bytes.extend(arguments.as_bytes());
        bytes.push(0);
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        crate::durable::write_atomically(&path, &bytes, 0o600).unwrap();
    }

    #[test]
    fn partition_names_are_read_from_the_udev_database() {
        let (disk, udev) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for (part, number, part_name) in [
            ("sda1", "8:1", "esp"),
            ("sda2", "8:2", "usr-1.2.0"),
            ("power", "", ""),
        ] {
            let folder = disk.path().join(part);
            std::fs::create_dir_all(&folder).unwrap();
            if !number.is_empty() {
                let line = format!("{number}\n");
                crate::durable::write_atomically(&folder.join("dev"), line.as_bytes(), 0o600)
                    .unwrap();
                let udev_record = format!("S:disk/by-id/x\nE:ID_PART_ENTRY_NAME={part_name}\n");
                let at = udev.path().join(format!("b{number}"));
                crate::durable::write_atomically(&at, udev_record.as_bytes(), 0o600).unwrap();
            }
        }
        let mut found = read_partition_names(disk.path(), udev.path());
        found.sort();
        assert_eq!(found, ["esp", "usr-1.2.0"]);
    }

    #[test]
    fn finds_kernel_image_by_usrhash_and_ignores_invalid_files() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        write_test_kernel_image(root, "usrhash=0 quiet");
        let found = find_kernel_image(root, "0").unwrap();
        assert_eq!(found.path, "EFI/Linux/machined-1.efi");
        assert_eq!(found.arguments, "usrhash=0 quiet");
        let later = root.join(KERNEL_IMAGE_DIRS[1]);
        std::fs::create_dir_all(&later).unwrap();
        for name in ["broken.efi", ".half.efi.new", "1.2.0.part"] {
            crate::durable::write_atomically(&later.join(name), b"MZ", 0o600).unwrap();
        }
        assert_eq!(list_kernel_images(root), [found]);
        assert!(find_kernel_image(root, "1").is_err());
    }

    /// Tests that use the host's `losetup`.
    mod real {
        use super::*;

        async fn device(args: &[&str]) -> PathBuf {
            let args = [&["--find", "--show"], args].concat();
            let created = programs::run("losetup", &args, "", LOSETUP_TIMEOUT)
                .await
                .unwrap();
            PathBuf::from(created.trim())
        }

        #[tokio::test]
        async fn disk_with_4096_byte_sectors_is_read_through_a_512_byte_loop_device() {
            let folder = tempfile::tempdir().unwrap();
            let file = folder.path().join("disk");
            let created = File::create(&file).unwrap();
            created.set_len(4 << 20).unwrap();
            created
                .write_all_at(&512_u16.to_le_bytes(), SECTOR_SIZE_OFFSET)
                .unwrap();
            let file = file.to_str().unwrap();
            let small = device(&[file]).await;
            let large = device(&["--sector-size", "4096", file]).await;
            assert!(
                SmallSectorLoopDevice::attach_if_needed(&small)
                    .await
                    .unwrap()
                    .is_none()
            );
            let small_sectors = SmallSectorLoopDevice::attach_if_needed(&large)
                .await
                .unwrap()
                .unwrap();
            let opened = File::open(small_sectors.path()).unwrap();
            assert_eq!(ioctl_blksszget(&opened).unwrap(), 512);
            drop(opened);
            small_sectors.detach().await;
            for used in [large, small] {
                SmallSectorLoopDevice(used).detach().await;
            }
        }
    }
}
