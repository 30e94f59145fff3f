//! Writes a received release to the inactive slot, without touching the running system.
//!
//! The other version's boot entries and kernel images are removed first. Its partitions then lose
//! their UUIDs, so that a half-written slot is never found. The new data is read back and verified
//! before the partitions get their names. On a mirror, each step is done on both disks before the
//! next step starts.

use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use data_encoding::HEXLOWER;
use machine_plan::health::snapshot::GatewayAndPeerReachability;
use machine_plan::upgrade::boot_entries::{self, BootEntry, BootTarget};
use machine_plan::upgrade::release::{ReleaseManifest, ReleasePart};
use rustix::fs::{Advice, fadvise, statvfs};
use sha2::{Digest, Sha256};

use super::slot;
use super::{
    RECEIVED_MANIFEST_FILE, STAGED_MANIFEST_FILE, StagingProgress, config_check, read_json,
    report_progress,
};
use crate::durable;
use crate::host::cmdline;
use crate::upgrade::boot_loader::partitions::BootPartitions;
use crate::upgrade::boot_loader::{self, esp, signers};

const CHUNK_SIZE: usize = 1 << 20;

/// The number of bytes written between syncs, so that progress reflects the disk rather than the
/// page cache.
const SYNC_EVERY_BYTES: u64 = 32 << 20;

/// Writes the release that was received into `dir` to the inactive slot.
pub async fn stage_release(dir: &Path) -> anyhow::Result<()> {
    let manifest: ReleaseManifest = read_json(dir.join(RECEIVED_MANIFEST_FILE))?;
    let esp = BootPartitions::mount_if_booted_from_disk().await?.context(
        "this machine does not boot from its own disk, so it has no inactive slot for the release",
    )?;
    let running = cmdline::read();
    let usr = esp::usr_hash(&running).context(
        "the kernel command line has no usrhash=, so the active A/B slot cannot be identified",
    )?;
    ensure!(
        !manifest
            .partition_parts()
            .any(|(_, to)| uuid_matches_root_hash(usr, &to.id)),
        "release {} has the same contents as the running system under a different version number",
        manifest.version
    );
    let running_image = esp::find_kernel_image(esp.mount_point(), usr)?;
    for (part, _) in manifest
        .efi_file_parts()
        .filter(|(_, path)| **path == manifest.start.image)
    {
        signers::check_secure_boot_signer(
            &dir.join(&part.name),
            &esp.mount_point().join(&running_image.path),
        )?;
    }
    remove_if_exists(&dir.join(STAGED_MANIFEST_FILE))?;
    remove_other_boot_entries(esp.mount_point(), usr)?;
    esp.copy_to_mirror().await?;
    let images = manifest
        .efi_file_parts()
        .map(|(part, _)| part.bytes)
        .sum::<u64>();
    let free =
        statvfs(esp.mount_point()).context("cannot read the free space of the boot partition")?;
    let free = free.f_bavail.saturating_mul(free.f_frsize);
    ensure!(
        images <= free,
        "the boot partition has {} MB free, but the kernel image needs {} MB: other files are using the space",
        free / 1_000_000,
        images / 1_000_000
    );
    let mut inactive = Vec::new();
    for disk in esp.disks() {
        for (part, to) in manifest.partition_parts() {
            let partition = slot::find_inactive_partition(disk, &to.kind, usr).await?;
            ensure!(
                part.bytes <= partition.entry.size,
                "release part {} has {} bytes, but its partition in the inactive slot has only {}",
                part.name,
                part.bytes,
                partition.entry.size
            );
            partition.mark_empty().await?;
            inactive.push((part, to, partition));
        }
    }

    let slot_bytes: u64 = inactive.iter().map(|(part, ..)| part.bytes).sum();
    let mut progress = ProgressTracker {
        total: slot_bytes.saturating_add(images).saturating_mul(2),
        ..ProgressTracker::default()
    };
    for (part, _, partition) in &inactive {
        copy_and_verify(dir, part, &partition.entry.node, &mut progress)?;
    }
    esp.first().run_with_buffered_writes(|| {
        manifest.efi_file_parts().try_for_each(|(part, path)| {
            install_kernel_image(dir, part, &esp.mount_point().join(path), &mut progress)
        })
    })?;
    esp.copy_to_mirror().await?;
    let (.., new_usr) = inactive
        .first()
        .context("the release has no /usr partition")?;
    config_check::check_config_with_staged_release(&new_usr.entry.node, &manifest).await?;
    for (_, to, partition) in &inactive {
        partition.assign_release_name_and_uuid(to).await?;
    }
    durable::write_atomically(
        &dir.join(STAGED_MANIFEST_FILE),
        &serde_json::to_vec(&manifest)?,
        0o600,
    )
    .context(
        "the release was written to the inactive slot, but the manifest file that marks it as \
         staged cannot be saved",
    )?;
    remove_if_exists(&dir.join(RECEIVED_MANIFEST_FILE))?;
    for part in &manifest.parts {
        remove_if_exists(&dir.join(&part.name))?;
    }
    report_progress(&StagingProgress {
        step: "prepared".to_owned(),
        percent: 100,
        ..StagingProgress::default()
    });
    Ok(())
}

/// Whether a partition UUID equals the first or second half of a dm-verity root hash, which ties
/// the partition to that system.
pub(super) fn uuid_matches_root_hash(hash: &str, id: &str) -> bool {
    let id = id.to_ascii_lowercase().replace('-', "");
    id.len() == 32 && (hash.starts_with(&id) || hash.ends_with(&id))
}

/// Removes the boot entries and kernel images of other versions, after making sure that the running
/// system can boot without them.
fn remove_other_boot_entries(root: &Path, usr: &str) -> anyhow::Result<()> {
    let running = esp::find_kernel_image(root, usr)?;
    let entries = boot_loader::list_and_repair_entries(root)?;
    let (own, others): (Vec<_>, Vec<_>) = entries
        .iter()
        .partition(|entry| entry.target.image == running.path);
    ensure!(
        !own.iter().any(|entry| entry.is_on_trial()),
        "cannot remove the other OS version because a boot entry is still on trial: reboot the \
         machine first, or wait for its health checks to finish"
    );
    // Without an entry, the boot loader finds only the originally installed kernel image.
    if boot_entries::next_entry_to_boot(&entries)
        .is_none_or(|first| first.target.image != running.path)
        && !running.path.starts_with(esp::AUTO_DISCOVERED_KERNEL_DIR)
    {
        let target = BootTarget {
            image: running.path.clone(),
            version: None,
            arguments: None,
            extensions: boot_entries::last_good_entry(&entries, &running.path)
                .and_then(|entry| entry.target.extensions.clone()),
        };
        boot_loader::add_entry(
            root,
            &BootEntry::new_trial_entry(&entries, target, GatewayAndPeerReachability::default())
                .marked_good(),
        )?;
    }
    for entry in others {
        boot_loader::remove_entry(root, entry)?;
        remove_if_exists(&root.join(&entry.target.image))?;
    }
    for image in esp::list_kernel_images(root) {
        if image.path != running.path {
            remove_if_exists(&root.join(&image.path))?;
        }
    }
    Ok(())
}

/// Replaces all boot entries with one that boots the running system without extra kernel arguments
/// or extensions.
pub(super) fn reset_boot_entries(root: &Path, usr: &str) -> anyhow::Result<()> {
    let entries = boot_loader::list_and_repair_entries(root)?;
    let target = BootTarget {
        image: esp::find_kernel_image(root, usr)?.path,
        version: None,
        arguments: None,
        extensions: None,
    };
    boot_loader::add_entry(
        root,
        &BootEntry::new_trial_entry(&entries, target, GatewayAndPeerReachability::default())
            .marked_good(),
    )?;
    entries
        .iter()
        .try_for_each(|entry| boot_loader::remove_entry(root, entry))?;
    remove_other_boot_entries(root, usr)
}

fn remove_if_exists(path: &Path) -> anyhow::Result<()> {
    let removed = match durable::remove_without_sync(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        removed => removed,
    };
    removed
        .and_then(|()| path.parent().map_or(Ok(()), durable::sync))
        .with_context(|| format!("cannot remove {}", path.display()))
}

/// Tracks and reports staging progress. Each byte counts twice, because it is written and then read
/// back.
#[derive(Debug, Default)]
struct ProgressTracker {
    bytes: u64,
    total: u64,
    reported_percent: u32,
}

impl ProgressTracker {
    fn advance(&mut self, bytes: usize, step: &str) {
        self.bytes += bytes as u64;
        let percent = u32::try_from(self.bytes * 95 / self.total.max(1)).unwrap_or(95);
        if percent > self.reported_percent {
            self.reported_percent = percent;
            report_progress(&StagingProgress {
                step: step.to_owned(),
                percent,
                ..StagingProgress::default()
            });
        }
    }
}

fn copy_and_verify(
    dir: &Path,
    part: &ReleasePart,
    to: &Path,
    progress: &mut ProgressTracker,
) -> anyhow::Result<()> {
    let from = dir.join(&part.name);
    let source = File::open(&from).with_context(|| format!("cannot open {}", from.display()))?;
    let target = OpenOptions::new()
        .read(true)
        .write(true)
        .open(to)
        .with_context(|| format!("cannot open {}", to.display()))?;
    let (mut chunk, mut at, mut unsynced) = (vec![0; CHUNK_SIZE], 0, 0);
    loop {
        let read = source
            .read_at(&mut chunk, at)
            .with_context(|| format!("cannot read {}", from.display()))?;
        if read == 0 {
            break;
        }
        let fail = || format!("cannot write {} to {}", part.name, to.display());
        target.write_all_at(&chunk[..read], at).with_context(fail)?;
        at += read as u64;
        unsynced += read as u64;
        if unsynced >= SYNC_EVERY_BYTES {
            target.sync_data().with_context(fail)?;
            unsynced = 0;
        }
        progress.advance(read, "writing");
    }
    target
        .sync_all()
        .with_context(|| format!("cannot write {} to {}", part.name, to.display()))?;
    verify_written(&target, part, to, progress)
}

/// Reads a part back from the disk, bypassing the page cache, and verifies its checksum.
fn verify_written(
    target: &File,
    part: &ReleasePart,
    at: &Path,
    progress: &mut ProgressTracker,
) -> anyhow::Result<()> {
    let read = || {
        format!(
            "cannot read release part {} back from {} to verify its checksum",
            part.name,
            at.display()
        )
    };
    fadvise(target, 0, None, Advice::DontNeed).with_context(read)?;
    let (mut digest, mut chunk, mut offset) = (Sha256::new(), vec![0; CHUNK_SIZE], 0);
    while offset < part.bytes {
        let left = usize::try_from(part.bytes - offset)
            .unwrap_or(CHUNK_SIZE)
            .min(CHUNK_SIZE);
        let found = target
            .read_at(&mut chunk[..left], offset)
            .with_context(read)?;
        ensure!(found > 0, "{}: unexpected end of file", read());
        digest.update(&chunk[..found]);
        offset += found as u64;
        progress.advance(found, "verifying written data");
    }
    ensure!(
        HEXLOWER.encode(&digest.finalize()) == part.sha256,
        "the data read back from {} differs from the data that was written; the disk may be faulty, see machinectl dmesg",
        at.display()
    );
    Ok(())
}

/// Copies a kernel image to the ESP under a temporary name, so that the boot loader sees only the
/// complete file.
fn install_kernel_image(
    dir: &Path,
    part: &ReleasePart,
    to: &Path,
    progress: &mut ProgressTracker,
) -> anyhow::Result<()> {
    let parent = to.parent().context(
        "cannot install the release's kernel image: its path on the EFI system partition has no \
         parent directory",
    )?;
    durable::make_directories(parent)
        .with_context(|| format!("cannot create directory {}", parent.display()))?;
    let partial_path = to.with_extension("part");
    remove_if_exists(&partial_path)?;
    File::create(&partial_path)
        .with_context(|| format!("cannot create {}", partial_path.display()))?;
    let written = copy_and_verify(dir, part, &partial_path, progress).and_then(|()| {
        durable::rename_without_sync(&partial_path, to)
            .and_then(|()| durable::sync(parent))
            .with_context(|| format!("cannot write {}", to.display()))
    });
    if written.is_err() {
        // Free the space for the next attempt.
        let _ = remove_if_exists(&partial_path);
    }
    written
}

#[cfg(test)]
mod tests {
    use machine_plan::upgrade::release::PartDestination;

    use super::*;

    fn part(name: &str, content: &[u8]) -> ReleasePart {
        ReleasePart {
            name: name.to_owned(),
            bytes: content.len() as u64,
            sha256: HEXLOWER.encode(&Sha256::digest(content)),
            to: PartDestination::File("EFI/machined/1.efi".to_owned()),
        }
    }

    #[test]
    fn kernel_image_is_written_completely_or_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let (folder, content) = (folder.path(), vec![7; 3 * CHUNK_SIZE + 5]);
        durable::write_atomically(&folder.join("kernel"), &content, 0o600).unwrap();
        let (good, to) = (part("kernel", &content), folder.join("esp/EFI/1.efi"));
        install_kernel_image(folder, &good, &to, &mut ProgressTracker::default()).unwrap();
        assert!(std::fs::read(&to).unwrap() == content);

        let bad = ReleasePart {
            sha256: "00".repeat(32),
            ..good
        };
        let other = folder.join("esp/EFI/2.efi");
        let why = install_kernel_image(folder, &bad, &other, &mut ProgressTracker::default())
            .unwrap_err()
            .to_string();
        assert!(
            why.contains("differs from the data that was written"),
            "{why}"
        );
        assert_eq!(
            std::fs::read_dir(folder.join("esp/EFI")).unwrap().count(),
            1,
            "no partial file may remain"
        );
    }

    #[test]
    fn retried_reset_leaves_one_boot_entry_without_extra_kernel_arguments() {
        use crate::durable::steps;
        for count in 0.. {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            esp::tests::write_test_kernel_image(root, "usrhash=0 quiet");
            let running = BootTarget {
                extensions: None,
                image: "EFI/Linux/machined-1.efi".into(),
                version: None,
                arguments: None,
            };
            let with_arguments = BootTarget {
                arguments: Some("usrhash=0 hugepages=4".into()),
                ..running.clone()
            };
            boot_loader::add_entry(
                root,
                &BootEntry::new_trial_entry(
                    &[],
                    with_arguments,
                    GatewayAndPeerReachability::default(),
                ),
            )
            .unwrap();
            steps::record(count);
            let completed = reset_boot_entries(root, "0").is_ok();
            steps::recorded();
            assert_eq!(
                boot_entries::next_entry_to_boot(
                    &boot_loader::list_and_repair_entries(root).unwrap()
                )
                .unwrap()
                .target
                .image,
                running.image
            );
            reset_boot_entries(root, "0").unwrap();
            let remaining: Vec<_> = boot_loader::list_and_repair_entries(root)
                .unwrap()
                .into_iter()
                .map(|entry| (entry.is_on_trial(), entry.target))
                .collect();
            assert_eq!(remaining, [(false, running)], "after step {count}");
            if completed {
                break;
            }
        }
    }

    #[test]
    fn running_system_stays_bootable_if_clearing_boot_entries_is_interrupted() {
        use crate::durable::steps;
        for count in 0.. {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            esp::tests::write_test_kernel_image(root, "usrhash=0 quiet");
            let old = BootTarget {
                extensions: None,
                image: "EFI/machined/old.efi".into(),
                version: None,
                arguments: None,
            };
            durable::make_directories(&root.join("EFI/machined")).unwrap();
            durable::write_atomically(&root.join(&old.image), b"MZ", 0o600).unwrap();
            boot_loader::add_entry(
                root,
                &BootEntry::new_trial_entry(&[], old, GatewayAndPeerReachability::default())
                    .marked_good(),
            )
            .unwrap();
            let running = BootTarget {
                extensions: None,
                image: "EFI/Linux/machined-1.efi".into(),
                version: None,
                arguments: None,
            };
            boot_loader::add_entry(
                root,
                &BootEntry::new_trial_entry(
                    &boot_loader::list_and_repair_entries(root).unwrap(),
                    running,
                    GatewayAndPeerReachability::default(),
                )
                .marked_good(),
            )
            .unwrap();
            steps::record(count);
            let completed = remove_other_boot_entries(root, "0").is_ok();
            steps::recorded();
            let entries = boot_loader::list_and_repair_entries(root).unwrap();
            assert_eq!(
                boot_entries::next_entry_to_boot(&entries)
                    .unwrap()
                    .target
                    .image,
                "EFI/Linux/machined-1.efi",
                "after step {count}"
            );
            if completed {
                assert!(
                    count > 3,
                    "clearing the entries must take more than three disk steps"
                );
                assert!(!root.join("EFI/machined/old.efi").exists());
                break;
            }
        }
    }
}
