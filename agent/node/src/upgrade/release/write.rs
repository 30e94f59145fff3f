//! Writes a received release to the inactive slot, without touching the running system.
//!
//! The other version's boot entries and kernel images are removed first. Its partitions then lose
//! their UUIDs, so that a half-written slot is never found. The new data is read back and verified
//! before the partitions get their names.

use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use data_encoding::HEXLOWER;
use machine_plan::release::{Manifest, Part};
use machine_plan::starts::{self, Heard, Start, What};
use rustix::fs::{Advice, fadvise, statvfs};
use sha2::{Digest, Sha256};

use super::slot;
use super::{Progress, READY, RECEIVED, accepts, read, tell};
use crate::durable;
use crate::host::cmdline;
use crate::upgrade::boot_loader::esp::Esp;
use crate::upgrade::boot_loader::{self, esp, signers};

const PIECE: usize = 1 << 20;

/// The number of bytes written between syncs, so that progress reflects the disk rather than the
/// page cache.
const SYNCED: u64 = 32 << 20;

/// The directory in which the boot loader finds kernel images without a boot entry.
const LISTED: &str = "EFI/Linux/";

/// Writes the release that was received into `dir` to the inactive slot.
pub async fn write(folder: &Path) -> anyhow::Result<()> {
    let manifest: Manifest = read(folder.join(RECEIVED))?;
    let esp = Esp::booted()
        .await?
        .context("this machine does not boot from its own disk")?;
    let running = cmdline::read();
    let usr = esp::usr_hash(&running).context("the kernel command line has no usrhash=, so the running system cannot be identified")?;
    ensure!(
        !manifest.partitions().any(|(_, to)| is_half(usr, &to.id)),
        "release {} has the same contents as the running system under a different version number",
        manifest.version
    );
    let runs = esp::kernel_image(esp.path(), usr)?;
    for (part, _) in manifest
        .files()
        .filter(|(_, path)| **path == manifest.start.image)
    {
        signers::judge(&folder.join(&part.name), &esp.path().join(&runs.path))?;
    }
    forget(&folder.join(READY))?;
    clear_starts(esp.path(), usr)?;
    let images = manifest.files().map(|(part, _)| part.bytes).sum::<u64>();
    let free = statvfs(esp.path()).context("cannot read the free space of the boot partition")?;
    let free = free.f_bavail.saturating_mul(free.f_frsize);
    ensure!(
        images <= free,
        "the boot partition has {} MB free, but the kernel image needs {} MB: other files are using the space",
        free / 1_000_000,
        images / 1_000_000
    );
    let disk = esp.disk()?;
    let mut idle = Vec::new();
    for (part, to) in manifest.partitions() {
        let place = slot::idle(&disk, &to.kind, usr).await?;
        ensure!(
            part.bytes <= place.entry.size,
            "release part {} has {} bytes, but its partition has only {}",
            part.name,
            part.bytes,
            place.entry.size
        );
        place.clear().await?;
        idle.push(place);
    }

    let mut done = Done {
        all: manifest.bytes().saturating_mul(2),
        ..Done::default()
    };
    for ((part, _), place) in manifest.partitions().zip(&idle) {
        copy(folder, part, &place.entry.node, &mut done)?;
    }
    esp.write_at_leisure()?;
    for (part, path) in manifest.files() {
        image(folder, part, &esp.path().join(path), &mut done)?;
    }
    drop(esp);
    accepts::ask(&idle, &manifest).await?;
    for ((_, to), place) in manifest.partitions().zip(&idle) {
        place.give(to).await?;
    }
    durable::replace(&folder.join(READY), &serde_json::to_vec(&manifest)?, 0o600)
        .context("cannot record that the release is staged")?;
    forget(&folder.join(RECEIVED))?;
    for part in &manifest.parts {
        forget(&folder.join(&part.name))?;
    }
    tell(&Progress {
        step: "prepared".to_owned(),
        percent: 100,
        ..Progress::default()
    });
    Ok(())
}

/// Whether a partition UUID equals the first or second half of a dm-verity root hash, which ties
/// the partition to that system.
pub(super) fn is_half(hash: &str, id: &str) -> bool {
    let id = id.to_ascii_lowercase().replace('-', "");
    id.len() == 32 && (hash.starts_with(&id) || hash.ends_with(&id))
}

/// Removes the boot entries and kernel images of other versions, after making sure that the running
/// system can boot without them.
fn clear_starts(root: &Path, usr: &str) -> anyhow::Result<()> {
    let running = esp::kernel_image(root, usr)?;
    let there = boot_loader::all(root)?;
    let (own, others): (Vec<_>, Vec<_>) = there
        .iter()
        .partition(|start| start.what.image == running.path);
    ensure!(
        !own.iter().any(|start| start.is_try()),
        "a boot entry is still on trial: reboot the machine first, or wait for its health checks to finish"
    );
    // Without an entry, the boot loader finds only the originally installed kernel image.
    if starts::first(&there).is_none_or(|first| first.what.image != running.path)
        && !running.path.starts_with(LISTED)
    {
        let what = What {
            image: running.path.clone(),
            version: None,
            arguments: None,
        };
        boot_loader::add(root, &Start::next(&there, what, Heard::default()).kept())?;
    }
    for start in others {
        boot_loader::remove(root, start)?;
        forget(&root.join(&start.what.image))?;
    }
    for image in esp::kernel_images(root) {
        if image.path != running.path {
            forget(&root.join(&image.path))?;
        }
    }
    Ok(())
}

/// Replaces all boot entries with one that boots the running system without extra kernel arguments.
pub(super) fn plain_start(root: &Path, usr: &str) -> anyhow::Result<()> {
    let there = boot_loader::all(root)?;
    let what = What {
        image: esp::kernel_image(root, usr)?.path,
        version: None,
        arguments: None,
    };
    boot_loader::add(root, &Start::next(&there, what, Heard::default()).kept())?;
    there
        .iter()
        .try_for_each(|start| boot_loader::remove(root, start))?;
    clear_starts(root, usr)
}

fn forget(path: &Path) -> anyhow::Result<()> {
    let gone = match durable::remove(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        gone => gone,
    };
    gone.and_then(|()| path.parent().map_or(Ok(()), durable::sync))
        .with_context(|| format!("cannot remove {}", path.display()))
}

/// Tracks and reports staging progress. Each byte counts twice, because it is written and then read
/// back.
#[derive(Debug, Default)]
struct Done {
    bytes: u64,
    all: u64,
    told: u32,
}

impl Done {
    fn more(&mut self, bytes: usize, step: &str) {
        self.bytes += bytes as u64;
        let percent = u32::try_from(self.bytes * 95 / self.all.max(1)).unwrap_or(95);
        if percent > self.told {
            self.told = percent;
            tell(&Progress {
                step: step.to_owned(),
                percent,
                ..Progress::default()
            });
        }
    }
}

fn copy(folder: &Path, part: &Part, to: &Path, done: &mut Done) -> anyhow::Result<()> {
    let from = folder.join(&part.name);
    let source = File::open(&from).with_context(|| format!("cannot open {}", from.display()))?;
    let target = OpenOptions::new()
        .read(true)
        .write(true)
        .open(to)
        .with_context(|| format!("cannot open {}", to.display()))?;
    let (mut piece, mut at, mut unsynced) = (vec![0; PIECE], 0, 0);
    loop {
        let read = source
            .read_at(&mut piece, at)
            .with_context(|| format!("cannot read {}", from.display()))?;
        if read == 0 {
            break;
        }
        let fail = || format!("cannot write {} to {}", part.name, to.display());
        target.write_all_at(&piece[..read], at).with_context(fail)?;
        at += read as u64;
        unsynced += read as u64;
        if unsynced >= SYNCED {
            target.sync_data().with_context(fail)?;
            unsynced = 0;
        }
        done.more(read, "writing");
    }
    target
        .sync_all()
        .with_context(|| format!("cannot write {} to {}", part.name, to.display()))?;
    proven(&target, part, to, done)
}

/// Reads a part back from the disk, bypassing the page cache, and verifies its checksum.
fn proven(target: &File, part: &Part, at: &Path, done: &mut Done) -> anyhow::Result<()> {
    let read = || format!("cannot read {} back from {}", part.name, at.display());
    fadvise(target, 0, None, Advice::DontNeed).with_context(read)?;
    let (mut digest, mut piece, mut place) = (Sha256::new(), vec![0; PIECE], 0);
    while place < part.bytes {
        let left = usize::try_from(part.bytes - place)
            .unwrap_or(PIECE)
            .min(PIECE);
        let found = target
            .read_at(&mut piece[..left], place)
            .with_context(read)?;
        ensure!(found > 0, "{}: unexpected end of file", read());
        digest.update(&piece[..found]);
        place += found as u64;
        done.more(found, "verifying written data");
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
fn image(folder: &Path, part: &Part, to: &Path, done: &mut Done) -> anyhow::Result<()> {
    let above = to.parent().context("the kernel image path has no parent directory")?;
    durable::make_directories(above).with_context(|| format!("cannot create directory {}", above.display()))?;
    let half = to.with_extension("part");
    forget(&half)?;
    File::create(&half).with_context(|| format!("cannot create {}", half.display()))?;
    let written = copy(folder, part, &half, done).and_then(|()| {
        durable::rename(&half, to)
            .and_then(|()| durable::sync(above))
            .with_context(|| format!("cannot write {}", to.display()))
    });
    if written.is_err() {
        // Free the space for the next attempt.
        let _ = forget(&half);
    }
    written
}

#[cfg(test)]
mod tests {
    use machine_plan::release::Place;

    use super::*;

    fn part(name: &str, content: &[u8]) -> Part {
        Part {
            name: name.to_owned(),
            bytes: content.len() as u64,
            sha256: HEXLOWER.encode(&Sha256::digest(content)),
            to: Place::File("EFI/machined/1.efi".to_owned()),
        }
    }

    #[test]
    fn an_image_is_there_as_a_whole_or_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let (folder, content) = (folder.path(), vec![7; 3 * PIECE + 5]);
        durable::replace(&folder.join("kernel"), &content, 0o600).unwrap();
        let (good, to) = (part("kernel", &content), folder.join("esp/EFI/1.efi"));
        image(folder, &good, &to, &mut Done::default()).unwrap();
        assert!(std::fs::read(&to).unwrap() == content);

        let bad = Part {
            sha256: "00".repeat(32),
            ..good
        };
        let other = folder.join("esp/EFI/2.efi");
        let why = image(folder, &bad, &other, &mut Done::default())
            .unwrap_err()
            .to_string();
        assert!(why.contains("differs from the data that was written"), "{why}");
        assert_eq!(
            std::fs::read_dir(folder.join("esp/EFI")).unwrap().count(),
            1,
            "no partial file may remain"
        );
    }

    #[test]
    fn a_reset_leaves_one_entry_without_arguments_wherever_it_is_cut_short() {
        use crate::durable::steps;
        for count in 0.. {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            esp::tests::image(root, "usrhash=0 quiet");
            let own = What {
                image: "EFI/Linux/machined-1.efi".into(),
                version: None,
                arguments: None,
            };
            let with = What {
                arguments: Some("usrhash=0 hugepages=4".into()),
                ..own.clone()
            };
            boot_loader::add(root, &Start::next(&[], with, Heard::default())).unwrap();
            steps::record(count);
            let ended = plain_start(root, "0").is_ok();
            steps::recorded();
            assert_eq!(
                starts::first(&boot_loader::all(root).unwrap())
                    .unwrap()
                    .what
                    .image,
                own.image
            );
            plain_start(root, "0").unwrap();
            let left: Vec<_> = boot_loader::all(root)
                .unwrap()
                .into_iter()
                .map(|start| (start.is_try(), start.what))
                .collect();
            assert_eq!(left, [(false, own)], "after step {count}");
            if ended {
                break;
            }
        }
    }

    #[test]
    fn whenever_the_power_goes_the_running_system_starts() {
        use crate::durable::steps;
        for count in 0.. {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            esp::tests::image(root, "usrhash=0 quiet");
            let old = What {
                image: "EFI/machined/old.efi".into(),
                version: None,
                arguments: None,
            };
            durable::make_directories(&root.join("EFI/machined")).unwrap();
            durable::replace(&root.join(&old.image), b"MZ", 0o600).unwrap();
            boot_loader::add(root, &Start::next(&[], old, Heard::default()).kept()).unwrap();
            let own = What {
                image: "EFI/Linux/machined-1.efi".into(),
                version: None,
                arguments: None,
            };
            boot_loader::add(
                root,
                &Start::next(&boot_loader::all(root).unwrap(), own, Heard::default()).kept(),
            )
            .unwrap();
            steps::record(count);
            let ended = clear_starts(root, "0").is_ok();
            steps::recorded();
            let there = boot_loader::all(root).unwrap();
            assert_eq!(
                starts::first(&there).unwrap().what.image,
                "EFI/Linux/machined-1.efi",
                "after step {count}"
            );
            if ended {
                assert!(count > 3, "clearing the entries must take more than three disk steps");
                assert!(!root.join("EFI/machined/old.efi").exists());
                break;
            }
        }
    }
}
