//! Probes devices that `lsblk` reports as empty.
//!
//! `lsblk` relies on udev, which reports nothing if it finds two signatures, and on the kernel,
//! which shows no partitions for a table that it cannot read. In both cases the disk may contain
//! data.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::Deserialize;

use super::{COMMAND_TIMEOUT, programs};

/// The `wipefs` names of the supported partition table types. A table alone does not indicate data.
const PARTITION_TABLE_TYPES: [&str; 3] = ["gpt", "dos", "PMBR"];

/// The marker that a running install writes at the start of the EFI system partition. Zeros would
/// be indistinguishable from a damaged system disk.
pub const UNFINISHED_INSTALL_MARKER: &str = "machined: an unfinished install";

/// The number of bytes read from each end of a device.
const EDGE_BYTES: u64 = 4096;

/// Returns a description of the data on a device, or `None` if it is empty. `has_partitions` is
/// whether the kernel shows partitions on it.
pub async fn describe_existing_data(device: &str, has_partitions: bool) -> Option<String> {
    match probe_device(device, has_partitions).await {
        Ok(found) => found,
        Err(error) => Some(format!("unreadable data ({error:#})")),
    }
}

async fn probe_device(device: &str, has_partitions: bool) -> anyhow::Result<Option<String>> {
    let path = PathBuf::from(device);
    let read = tokio::task::spawn_blocking(move || read_ends(&path));
    // Read the device first, because `wipefs` reports an unreadable disk the same way as an empty
    // disk.
    let first = tokio::time::timeout(COMMAND_TIMEOUT, read)
        .await
        .context("reading the block device to check for existing data timed out")???;
    if first.starts_with(UNFINISHED_INSTALL_MARKER.as_bytes()) {
        return Ok(Some(UNFINISHED_INSTALL_MARKER.to_owned()));
    }
    let listed = programs::run(
        "wipefs",
        &["--no-act", "--json", device],
        "",
        COMMAND_TIMEOUT,
    )
    .await?;
    let found = parse_signatures(&listed)?;
    let data: Vec<&str> = found.iter().map(String::as_str).collect();
    let data: Vec<&str> = data
        .into_iter()
        .filter(|it| !PARTITION_TABLE_TYPES.contains(it))
        .collect();
    if !data.is_empty() {
        return Ok(Some(data.join(" and ")));
    }
    if found.is_empty() || has_partitions {
        return Ok(None);
    }
    let lost = super::table::read_partitions(Path::new(device))
        .await?
        .len();
    Ok((lost > 0).then(|| "a partition table that this machine cannot read".to_owned()))
}

/// Reads the first and the last `EDGE_BYTES` of a device.
fn read_ends(device: &Path) -> anyhow::Result<Vec<u8>> {
    let mut file = File::open(device)?;
    let length = file.seek(SeekFrom::End(0))?;
    let mut read = Vec::new();
    for at in [0, length.saturating_sub(EDGE_BYTES)] {
        file.seek(SeekFrom::Start(at))?;
        file.by_ref().take(EDGE_BYTES).read_to_end(&mut read)?;
    }
    Ok(read)
}

/// Parses `wipefs --json` output into the distinct signature types.
fn parse_signatures(listed: &str) -> anyhow::Result<Vec<String>> {
    #[derive(Deserialize)]
    struct WipefsOutput {
        signatures: Vec<Signature>,
    }
    #[derive(Deserialize)]
    struct Signature {
        r#type: String,
    }
    let listed: WipefsOutput =
        serde_json::from_str(listed).context("cannot parse the output of wipefs")?;
    let mut kinds = Vec::new();
    for Signature { r#type: kind } in listed.signatures {
        if !kinds.contains(&kind) {
            kinds.push(kind);
        }
    }
    Ok(kinds)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    /// Writes the signatures of a ZFS pool's last two labels at the end of a disk.
    pub(crate) fn write_zfs_labels(disk: &Path) {
        const LABEL: u64 = 256 * 1024;
        let file = File::options().write(true).open(disk).unwrap();
        let length = file.metadata().unwrap().len();
        for label in [2, 1] {
            for block in 0..128 {
                let at = length - label * LABEL + LABEL / 2 + block * 1024;
                file.write_all_at(&0x00ba_b10c_u64.to_le_bytes(), at)
                    .unwrap();
            }
        }
    }

    /// Tests that use the same tools that the image contains.
    mod real {
        use std::process::Command;

        use super::*;

        const MIB: u64 = 1 << 20;
        const SIZE: u64 = 128 * MIB;

        fn run(program: &str, arguments: &[&str], input: &str) -> String {
            use std::io::Write;
            use std::process::Stdio;
            let mut child = Command::new(program)
                .args(arguments)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let mut stdin = child.stdin.take().unwrap();
            stdin.write_all(input.as_bytes()).unwrap();
            drop(stdin);
            let output = child.wait_with_output().unwrap();
            assert!(output.status.success(), "{program} {arguments:?}");
            String::from_utf8(output.stdout).unwrap().trim().to_owned()
        }

        struct Disk(tempfile::TempDir);

        impl Disk {
            fn new() -> Self {
                let this = Self(tempfile::tempdir().unwrap());
                File::create(this.path()).unwrap().set_len(SIZE).unwrap();
                this
            }

            fn path(&self) -> PathBuf {
                self.0.path().join("disk")
            }

            fn write(&self, bytes: &[u8], at: u64) {
                let file = File::options().write(true).open(self.path()).unwrap();
                file.write_all_at(bytes, at).unwrap();
            }

            fn with_zfs(self) -> Self {
                write_zfs_labels(&self.path());
                self
            }

            fn with(self, program: &str, arguments: &[&str], input: &str) -> Self {
                let path = self.path();
                let all = [arguments, &[path.to_str().unwrap()]].concat();
                run(program, &all, input);
                self
            }

            async fn contents(&self) -> Option<String> {
                describe_existing_data(self.path().to_str().unwrap(), false).await
            }
        }

        /// `lsblk` reports each of these disks as empty, even after udev and the kernel have probed
        /// them.
        #[tokio::test]
        async fn detects_old_zfs_labels_multiple_signatures_and_unreadable_partition_tables() {
            let ext4 = ["-q", "-F", "-E", "nodiscard"];
            let table = "label: gpt\nsize=64MiB\n";
            let large = Disk::new();
            let device = run(
                "losetup",
                &[
                    "--find",
                    "--show",
                    "-b",
                    "4096",
                    large.path().to_str().unwrap(),
                ],
                "",
            );
            run("sfdisk", &["--quiet", "--no-reread", &device], table);
            run("losetup", &["--detach", &device], "");
            let damaged = Disk::new().with("sfdisk", &["--quiet"], table);
            damaged.write(&[0; 33 * 512], 512);
            let unreadable = "a partition table that this machine cannot read";
            for (case, disk, holds) in [
                ("nothing", Disk::new(), None),
                (
                    "a table without partitions",
                    Disk::new().with("sfdisk", &["--quiet"], "label: gpt\n"),
                    None,
                ),
                (
                    "an old ZFS pool",
                    Disk::new().with_zfs(),
                    Some("zfs_member"),
                ),
                (
                    "two signatures",
                    Disk::new().with_zfs().with("mkfs.ext4", &ext4, ""),
                    Some("ext4 and zfs_member"),
                ),
                ("a table for 4096-byte sectors", large, Some(unreadable)),
                (
                    "a table whose primary GPT is erased",
                    damaged,
                    Some(unreadable),
                ),
            ] {
                assert_eq!(disk.contents().await.as_deref(), holds, "{case}");
            }
        }

        #[tokio::test]
        async fn unreadable_device_is_not_treated_as_empty() {
            // The first page of the address space is unmapped, so the read fails.
            let found = describe_existing_data("/proc/self/mem", false)
                .await
                .unwrap();
            assert!(found.contains("unreadable data"), "{found}");
        }
    }
}
