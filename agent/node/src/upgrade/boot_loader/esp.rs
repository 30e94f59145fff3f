//! Mounts the EFI system partition (ESP) and inspects the kernel images on it.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use std::time::Duration;

use anyhow::{Context, bail};
use rustix::fs::ioctl_blksszget;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};

use crate::host::firmware::variable;
use crate::host::programs;

/// The EFI variable that identifies the partition from which the boot loader started, as defined by
/// systemd's boot loader interface.
pub const PARTITION: &str = "LoaderDevicePartUUID-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

/// The ESP of the running system's disk, as linked by the initrd's udev rule. The UUID is not
/// enough, because another disk may have the same one.
pub const OWN: &str = "/dev/machined/esp";

const SECURE_BOOT: &str = "SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";

/// The temporary mount point of the ESP.
const PLACE: &str = "/run/machined/esp";

/// The kernel image directories: the first for the installed image, which the boot loader finds
/// automatically, and the second for upgrades.
const IMAGES: [&str; 2] = ["EFI/Linux", "EFI/machined"];

/// The offset of the sector size field in the FAT boot sector.
const SECTOR: u64 = 11;

const SET_UP: Duration = Duration::from_secs(30);

const FLAGS: MountFlags = MountFlags::NOSUID
    .union(MountFlags::NODEV)
    .union(MountFlags::NOEXEC);

/// The maximum length of a kernel image's command line, in bytes.
const LONGEST: u32 = 8192;

/// A mounted EFI system partition. It is unmounted on drop.
pub struct Esp(PathBuf);

impl Esp {
    /// Mounts the ESP that this machine booted from. Returns `None` if the kernel was not loaded
    /// from a disk.
    pub async fn booted() -> anyhow::Result<Option<Self>> {
        let Some(id) = variable(PARTITION) else {
            return Ok(None);
        };
        if Path::new(OWN).exists() {
            return Self::mount(Path::new(OWN)).await.map(Some);
        }
        // The value is the partition UUID in UTF-16.
        let id: Vec<_> = id.iter().copied().filter(|byte| *byte != 0).collect();
        let id = String::from_utf8_lossy(&id).to_ascii_lowercase();
        let device = PathBuf::from(format!("/dev/disk/by-partuuid/{}", id.trim()));
        Self::mount(&device).await.map(Some)
    }

    /// Mounts the ESP on `device` with synchronous writes.
    pub async fn mount(device: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(PLACE).with_context(|| format!("cannot create directory {PLACE}"))?;
        let flags = FLAGS | MountFlags::SYNCHRONOUS;
        let small = SmallSectors::of(device).await?;
        let source = small.as_ref().map_or(device, SmallSectors::path);
        let mounted = mount(source, PLACE, c"vfat", flags, None);
        if let Some(small) = small {
            // The kernel keeps a detached loop device until it is unmounted.
            small.give_back().await;
        }
        mounted.with_context(|| format!("cannot mount {}", device.display()))?;
        Ok(Self(device.to_owned()))
    }

    /// Returns the device path of the disk that contains this ESP.
    pub fn disk(&self) -> anyhow::Result<PathBuf> {
        disk(&self.0)
    }

    /// Remounts the ESP without synchronous writes, for copying large files. The caller must then
    /// sync explicitly.
    pub fn write_at_leisure(&self) -> anyhow::Result<()> {
        mount_remount(PLACE, FLAGS, "").with_context(|| format!("cannot remount {}", self.0.display()))
    }

    /// Returns the mount point of the ESP.
    pub fn path(&self) -> &Path {
        Path::new(PLACE)
    }
}

/// Returns the device path of the disk that contains a partition.
pub fn disk(partition: &Path) -> anyhow::Result<PathBuf> {
    let found = disk_of(partition).and_then(|disk| Some(Path::new("/dev").join(disk.file_name()?)));
    found.with_context(|| format!("cannot find the disk that contains {}", partition.display()))
}

/// Returns the sysfs directory of the disk that contains a partition.
fn disk_of(partition: &Path) -> Option<PathBuf> {
    let partition = partition.canonicalize().ok()?;
    let place = Path::new("/sys/class/block").join(partition.file_name()?);
    Some(place.canonicalize().ok()?.parent()?.to_owned())
}

/// Returns the partition names of the running system's disk.
pub fn partition_names() -> Vec<String> {
    disk_of(Path::new(OWN)).map_or_else(Vec::new, |disk| names(&disk, Path::new(UDEV)))
}

/// The udev database. It is used because the kernel keeps the partition names from when it last
/// read the table.
const UDEV: &str = "/run/udev/data";

fn names(disk: &Path, udev: &Path) -> Vec<String> {
    let inside = std::fs::read_dir(disk).into_iter().flatten().flatten();
    let numbers = inside.filter_map(|entry| std::fs::read_to_string(entry.path().join("dev")).ok());
    let known = numbers.filter_map(|number| {
        std::fs::read_to_string(udev.join(format!("b{}", number.trim()))).ok()
    });
    known
        .filter_map(|text| {
            let mut lines = text.lines();
            lines.find_map(|line| Some(line.strip_prefix("E:ID_PART_ENTRY_NAME=")?.to_owned()))
        })
        .collect()
}

impl Drop for Esp {
    fn drop(&mut self) {
        if let Err(error) = unmount(PLACE, UnmountFlags::DETACH) {
            tracing::warn!("cannot unmount {PLACE}: {error}");
        }
    }
}

/// A loop device that presents a partition with the sector size of its file system. Linux cannot
/// mount a file system whose sectors are smaller than the disk's, and earlier installs created such
/// file systems.
struct SmallSectors(PathBuf);

impl SmallSectors {
    async fn of(device: &Path) -> anyhow::Result<Option<Self>> {
        let mut own = [0; 2];
        let disks = File::open(device).and_then(|file| {
            file.read_exact_at(&mut own, SECTOR)?;
            Ok(ioctl_blksszget(&file)?)
        });
        let disks = disks.with_context(|| format!("cannot read the sector size of {}", device.display()))?;
        let own = u16::from_le_bytes(own);
        if u32::from(own) >= disks {
            return Ok(None);
        }
        let (sector, device) = (own.to_string(), device.display().to_string());
        let words = ["--find", "--show", "--sector-size", &sector, &device];
        let made = programs::run("losetup", &words, "", SET_UP).await?;
        Ok(Some(Self(PathBuf::from(made.trim()))))
    }

    fn path(&self) -> &Path {
        &self.0
    }

    async fn give_back(self) {
        let device = self.0.display().to_string();
        if let Err(error) = programs::run("losetup", &["--detach", &device], "", SET_UP).await {
            tracing::warn!("{error:#}");
        }
    }
}

/// Whether UEFI Secure Boot is enabled.
pub fn secure_boot() -> bool {
    variable(SECURE_BOOT).is_some_and(|value| value.first() == Some(&1))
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
pub fn kernel_images(root: &Path) -> Vec<KernelImage> {
    let mut found = Vec::new();
    for folder in IMAGES {
        let listed = std::fs::read_dir(root.join(folder))
            .into_iter()
            .flatten()
            .flatten();
        for file in listed {
            let name = file.file_name().to_string_lossy().into_owned();
            if !name.starts_with('.') && name.ends_with(".efi") {
                match arguments(&file.path()) {
                    Ok(arguments) => found.push(KernelImage {
                        path: format!("{folder}/{name}"),
                        arguments,
                    }),
                    Err(error) => tracing::warn!("cannot read the command line of kernel image {name}: {error:#}"),
                }
            }
        }
    }
    found.sort_by(|one, other| one.path.cmp(&other.path));
    found
}

/// Returns the kernel image that boots the `/usr` with the given dm-verity root hash.
pub fn kernel_image(root: &Path, usr: &str) -> anyhow::Result<KernelImage> {
    let all = kernel_images(root).into_iter();
    let mut starts = all.filter(|image| usr_hash(&image.arguments) == Some(usr));
    starts
        .next()
        .context("the running system's kernel image is not on the boot partition")
}

/// Returns the dm-verity root hash of `/usr` from a kernel command line.
pub fn usr_hash(arguments: &str) -> Option<&str> {
    arguments
        .split_whitespace()
        .find_map(|word| word.strip_prefix("usrhash="))
}

/// Reads the `.cmdline` section of a PE executable.
fn arguments(image: &Path) -> anyhow::Result<String> {
    let file = File::open(image)?;
    let number = |at: u64| -> anyhow::Result<u32> {
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, at)?;
        Ok(u32::from_le_bytes(bytes))
    };
    // The COFF header follows the 4-byte PE signature. It holds the number of sections and the size
    // of the optional header, which precedes the section table.
    let header = u64::from(number(0x3c)?) + 4;
    let sections = number(header)? >> 16;
    let first = header + 20 + u64::from(number(header + 16)? & 0xffff);
    for index in 0..u64::from(sections) {
        let at = first + index * 40;
        let mut name = [0; 8];
        file.read_exact_at(&mut name, at)?;
        if &name == b".cmdline" {
            let length = number(at + 8)?.min(LONGEST);
            let mut text = vec![0; length as usize];
            file.read_exact_at(&mut text, u64::from(number(at + 20)?))?;
            let text = String::from_utf8(text)?;
            return Ok(text.trim_end_matches('\0').trim().to_owned());
        }
    }
    bail!("the kernel image has no .cmdline section")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Writes a minimal kernel image that contains only a command line.
    pub(crate) fn image(root: &Path, arguments: &str) {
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
        let folder = root.join(IMAGES[0]);
        std::fs::create_dir_all(&folder).unwrap();
        crate::durable::replace(&folder.join("machined-1.efi"), &bytes, 0o600).unwrap();
    }

    #[test]
    fn partitions_are_known_by_their_names() {
        let (disk, udev) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for (part, number, told) in [
            ("sda1", "8:1", "esp"),
            ("sda2", "8:2", "usr-1.2.0"),
            ("power", "", ""),
        ] {
            let folder = disk.path().join(part);
            std::fs::create_dir_all(&folder).unwrap();
            if !number.is_empty() {
                let line = format!("{number}\n");
                crate::durable::replace(&folder.join("dev"), line.as_bytes(), 0o600).unwrap();
                let known = format!("S:disk/by-id/x\nE:ID_PART_ENTRY_NAME={told}\n");
                let at = udev.path().join(format!("b{number}"));
                crate::durable::replace(&at, known.as_bytes(), 0o600).unwrap();
            }
        }
        let mut found = names(disk.path(), udev.path());
        found.sort();
        assert_eq!(found, ["esp", "usr-1.2.0"]);
    }

    #[test]
    fn a_kernel_image_is_found_by_the_system_that_it_starts() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        image(root, "usrhash=0 quiet");
        let found = kernel_image(root, "0").unwrap();
        assert_eq!(found.path, "EFI/Linux/machined-1.efi");
        assert_eq!(found.arguments, "usrhash=0 quiet");
        let later = root.join(IMAGES[1]);
        std::fs::create_dir_all(&later).unwrap();
        for name in ["broken.efi", ".half.efi.new", "1.2.0.part"] {
            crate::durable::replace(&later.join(name), b"MZ", 0o600).unwrap();
        }
        assert_eq!(kernel_images(root), [found]);
        assert!(kernel_image(root, "1").is_err());
    }

    /// Tests that use the host's `losetup`.
    mod real {
        use super::*;

        async fn device(words: &[&str]) -> PathBuf {
            let words = [&["--find", "--show"], words].concat();
            let made = programs::run("losetup", &words, "", SET_UP).await.unwrap();
            PathBuf::from(made.trim())
        }

        #[tokio::test]
        async fn a_disk_with_large_sectors_is_read_by_small_ones() {
            let folder = tempfile::tempdir().unwrap();
            let file = folder.path().join("disk");
            let made = File::create(&file).unwrap();
            made.set_len(4 << 20).unwrap();
            made.write_all_at(&512_u16.to_le_bytes(), SECTOR).unwrap();
            let file = file.to_str().unwrap();
            let small = device(&[file]).await;
            let large = device(&["--sector-size", "4096", file]).await;
            assert!(SmallSectors::of(&small).await.unwrap().is_none());
            let seen = SmallSectors::of(&large).await.unwrap().unwrap();
            let opened = File::open(seen.path()).unwrap();
            assert_eq!(ioctl_blksszget(&opened).unwrap(), 512);
            drop(opened);
            seen.give_back().await;
            for used in [large, small] {
                SmallSectors(used).give_back().await;
            }
        }
    }
}
