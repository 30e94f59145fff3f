//! Chooses the version to boot and counts the attempt, as systemd-boot does, and verifies that
//! version's `/usr`, as the initrd does.

use std::fs::File;
use std::io::Read;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, ensure};
use machine_plan::upgrade::boot_entries::{self, BootEntry, ENTRIES_DIR};
use machine_plan::upgrade::kernel_image::{self, INSTALLED_IMAGE_DIR};

use super::disk::Partition;
use super::{programs, volume};

const MAX_ENTRY_BYTES: u64 = 64 << 10;

/// The boot loader's choice.
#[derive(Debug)]
pub struct BootChoice {
    /// The path of the kernel image.
    image: PathBuf,
    /// The entry's replacement for the kernel image's command line.
    arguments: Option<String>,
    /// The new file name of the boot entry, if this is a trial boot.
    pub counted_entry: Option<String>,
}

/// Chooses what to boot from the EFI system partition's files in `esp`. The attempt of a trial boot
/// is counted before this function returns.
pub fn choose(esp: &Path) -> anyhow::Result<BootChoice> {
    let entries = read_entries(esp);
    let installed = files_in(&esp.join(INSTALLED_IMAGE_DIR))
        .find(|path| path.extension().is_some_and(|kind| kind == "efi"));
    let entry = match (boot_entries::next_entry_to_boot(&entries), installed) {
        (Some(entry), _) => entry,
        (None, image) => {
            return Ok(BootChoice {
                image: image.context("the boot volume has no version that can be booted")?,
                arguments: None,
                counted_entry: None,
            });
        }
    };
    let counted = entry.after_boot_attempt();
    let directory = esp.join(ENTRIES_DIR);
    std::fs::rename(
        directory.join(entry.file_name()),
        directory.join(counted.file_name()),
    )
    .and_then(|()| File::open(&directory)?.sync_all())
    .with_context(|| format!("cannot count the boot of {}", entry.file_name()))?;
    let image = Path::new(&entry.target.image);
    ensure!(
        image
            .components()
            .all(|part| matches!(part, Component::Normal(_))),
        "boot entry {} names a kernel image outside the boot volume",
        entry.file_name()
    );
    Ok(BootChoice {
        image: esp.join(image),
        arguments: entry.target.arguments.clone(),
        counted_entry: entry.is_on_trial().then(|| counted.file_name()),
    })
}

/// Whether the boot entry with this file name has neither passed its trial boot nor been removed.
pub fn is_still_counted(esp: &Path, name: &str) -> bool {
    let number = boot_entries::parse_entry_number(name);
    let entries = read_entries(esp);
    let mut same = entries.iter().filter(|entry| Some(entry.number) == number);
    same.any(|entry| entry.boot_attempts() > 0)
}

impl BootChoice {
    /// Returns the kernel command line.
    pub fn cmdline(&self) -> anyhow::Result<String> {
        let embedded = kernel_image::read_cmdline(volume::open_regular(&self.image, false)?)
            .with_context(|| format!("cannot read kernel image {}", self.image.display()))?;
        Ok(self.arguments.clone().unwrap_or(embedded))
    }
}

/// Returns the file of the `/usr` that the command line names, after checking every block of it.
pub fn verified_usr<'a>(cmdline: &str, partitions: &'a [Partition]) -> anyhow::Result<&'a Path> {
    let is_hash = |hash: &&str| hash.len() == 64 && hash.bytes().all(|c| c.is_ascii_hexdigit());
    let hash = kernel_image::usr_hash(cmdline).filter(is_hash);
    let hash = hash.context("usrhash= is missing or malformed")?;
    let find = |uuid: &str| {
        let partition = partitions.iter().find(|one| one.has_uuid(uuid));
        let partition = partition.with_context(|| format!("no A/B slot has usrhash={hash}"))?;
        volume::open_regular(&partition.node, false).map(|_| partition.node.as_path())
    };
    let (data, tree) = (find(&hash[..32])?, find(&hash[32..])?);
    let arguments = [Path::new("verify"), data, tree, Path::new(hash)];
    programs::run("veritysetup", &arguments, "").context("/usr does not match its hash")?;
    Ok(data)
}

fn files_in(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Returns the readable boot entries.
fn read_entries(esp: &Path) -> Vec<BootEntry> {
    let read = |path: PathBuf| {
        let (file, mut text) = (volume::open_regular(&path, false).ok()?, String::new());
        file.take(MAX_ENTRY_BYTES).read_to_string(&mut text).ok()?;
        BootEntry::parse(path.file_name()?.to_str()?, &text)
    };
    files_in(&esp.join(ENTRIES_DIR)).filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::super::helper::write_file;
    use super::*;

    /// Creates an installed version, and a boot entry with this name for `image`.
    fn esp_with_entry(name: &str, image: &str) -> tempfile::TempDir {
        let esp = tempfile::tempdir().unwrap();
        for (path, content) in [
            ("EFI/Linux/old.efi", kernel_image::with_only_cmdline("old")),
            (
                "EFI/machined/new.efi",
                kernel_image::with_only_cmdline("new"),
            ),
            (
                &format!("{ENTRIES_DIR}/{name}"),
                format!("# heard:\nuki /{image}\n").into_bytes(),
            ),
        ] {
            let path = esp.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            write_file(path, content).unwrap();
        }
        esp
    }

    #[test]
    fn trial_entry_is_booted_three_times_and_then_the_previous_version() {
        let esp = esp_with_entry("machined-000001+3-0.conf", "EFI/machined/new.efi");
        for counter in ["2-1", "1-2", "0-3"] {
            let choice = choose(esp.path()).unwrap();
            assert_eq!(choice.cmdline().unwrap(), "new");
            let name = format!("machined-000001+{counter}.conf");
            assert!(is_still_counted(esp.path(), &name));
            assert_eq!(choice.counted_entry, Some(name));
        }
        let choice = choose(esp.path()).unwrap();
        assert_eq!(choice.cmdline().unwrap(), "old");
        assert_eq!(choice.counted_entry, None);
    }

    #[test]
    fn good_entry_is_booted_without_counting() {
        let esp = esp_with_entry("machined-000001.conf", "EFI/machined/new.efi");
        let choice = choose(esp.path()).unwrap();
        assert_eq!(choice.cmdline().unwrap(), "new");
        assert_eq!(choice.counted_entry, None);
        assert!(!is_still_counted(esp.path(), "machined-000001+2-1.conf"));
    }

    #[test]
    fn entry_cannot_name_a_file_of_the_host() {
        for image in ["../outside.efi", "/etc/hostname"] {
            let esp = esp_with_entry("machined-000001.conf", image);
            let error = choose(esp.path()).unwrap_err().to_string();
            assert!(error.contains("outside the boot volume"), "{error}");
        }
    }
}
