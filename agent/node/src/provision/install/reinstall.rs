//! Reinstalls the OS from an installer image onto a disk that already has an installation, in the
//! steps of [`machine_plan::reinstall`]. The etcd partition, the state partition and all partition
//! offsets are preserved.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use machine_plan::disks::Disk;
use machine_plan::minor_versions::OsImageVersions;
use machine_plan::reinstall::{REINSTALL_STEPS, RecordedOsVersions, ReinstallStep};

use super::layout::{PartitionOffsets, PartitionSpec};
use super::write::{self, InstallSource};
use super::{InstallProgress, Installer, run_blocking, running_progress, state};
use crate::boot;
use crate::host::{firmware, image};
use crate::ledger::Ledger;
use crate::paths;
use crate::storage::disks::table::{self, PartitionEntry};
use crate::upgrade::release::{self, EMPTY_SLOT_NAME};

/// The source files and target partitions of one reinstall.
#[derive(Clone)]
pub(super) struct Reinstall {
    source: InstallSource,
    disk: std::path::PathBuf,
    layout: PartitionOffsets,
    /// The target partitions for `/usr` and its hash tree, each with its new name and UUID.
    slot: Vec<(PartitionEntry, PartitionSpec)>,
    /// The partitions of the previously installed OS.
    old: Vec<PartitionEntry>,
}

impl Reinstall {
    /// Selects the target partitions. Fails if the disk has no suitable partition.
    pub(super) async fn new(source: &InstallSource, disk: &Path) -> anyhow::Result<Self> {
        let (table, entries) = (
            write::read_partition_script(source)?,
            table::read_partitions(disk).await?,
        );
        let (mut starts, mut slot, mut old) = (Vec::new(), Vec::new(), Vec::new());
        for name in ["esp\"", "usr-", "usr-verity-"] {
            let new = PartitionSpec::parse(&table, name)?;
            let mut of_kind: Vec<_> = entries
                .iter()
                .filter(|entry| entry.kind.eq_ignore_ascii_case(&new.kind))
                .cloned()
                .collect();
            // Prefer the partition that an interrupted reinstall used, then an empty partition.
            of_kind.sort_by_key(|entry| {
                (
                    entry.uuid.eq_ignore_ascii_case(&new.id),
                    entry.name == EMPTY_SLOT_NAME,
                )
            });
            let partition = of_kind.pop().filter(|partition| partition.size >= new.size);
            let partition = partition.with_context(|| {
                format!(
                    "the disk has no partition of the right type and size to reinstall {} into: do a fresh install of the machine",
                    new.name
                )
            })?;
            starts.push(partition.start);
            if !new.id.is_empty() {
                slot.push((partition, new));
                old.extend(of_kind);
            }
        }
        let layout = PartitionOffsets {
            esp: starts[0],
            usr: starts[1],
            verity: starts[2],
        };
        Ok(Self {
            source: source.clone(),
            disk: disk.to_owned(),
            layout,
            slot,
            old,
        })
    }

    pub(super) async fn run_step(&self, step: ReinstallStep) -> anyhow::Result<()> {
        let Self {
            source,
            disk,
            layout,
            ..
        } = self.clone();
        match step {
            ReinstallStep::DisableBoot => write::clear_boot_block(&disk, layout.esp, &[]),
            ReinstallStep::CopyImage => {
                run_blocking(move || {
                    write::copy_image_except_boot_block(&source, &disk, layout, |_, _| {})?;
                    write::drop_page_cache(&disk)?;
                    verify_copy(&source.usr, &disk, layout.usr)?;
                    verify_copy(&source.verity, &disk, layout.verity)
                })
                .await
            }
            ReinstallStep::NameSlots => {
                for (entry, new) in &self.slot {
                    entry
                        .set_name_and_uuid(&disk, &new.name, Some(&new.id))
                        .await?;
                }
                // The old slot's kernel image is gone, so mark the slot empty to prevent a
                // rollback.
                for entry in &self.old {
                    entry
                        .set_name_and_uuid(&disk, EMPTY_SLOT_NAME, None)
                        .await?;
                }
                Ok(())
            }
            ReinstallStep::EnableBoot => write::write_boot_block(&source, &disk, layout),
        }
    }
}

/// Reads the copied data back from the disk and compares it with the source file.
fn verify_copy(from: &Path, disk: &Path, start: u64) -> anyhow::Result<()> {
    let (source, target) = (File::open(from)?, File::open(disk)?);
    let (mut expected, mut actual, mut at) = (vec![0; 1 << 20], vec![0; 1 << 20], 0);
    loop {
        let read = source.read_at(&mut expected, at)?;
        if read == 0 {
            return Ok(());
        }
        target
            .read_exact_at(&mut actual[..read], start + at)
            .with_context(|| format!("cannot read {}", disk.display()))?;
        ensure!(
            expected[..read] == actual[..read],
            "the data read back from {} differs from the data that was written",
            disk.display()
        );
        at += read as u64;
    }
}

/// Checks that this OS version supports the config in the state partition mounted at `var`, and
/// returns the config's kernel arguments.
pub(super) fn check_stored_config(
    var: &Path,
    own_image: Option<&OsImageVersions>,
) -> anyhow::Result<Vec<String>> {
    let dir = paths::path_under_state_mount(var, paths::LEDGER_DIR);
    if !dir.exists() {
        return Ok(Vec::new());
    }
    let ledger = Ledger::open(&dir, boot::ledger_clock_fn())?;
    if let Some(why) = ledger.unreadable_files().first() {
        anyhow::bail!(
            "the OS version on the installer image cannot read the newest config on the disk: {why}"
        );
    }
    let Some(entry) = ledger.active_config() else {
        return Ok(Vec::new());
    };
    let config = &entry.bundle.config;
    // An agent that predates releases accepts configs only for its own Kubernetes patch version, so
    // the operator could not have prepared a matching config.
    let pins = ledger.pinned_versions();
    let mismatch = own_image
        .filter(|own_image| {
            !own_image
                .bundled_minors()
                .kubernetes
                .contains(&config.configured_kubernetes_version().minor())
        })
        .and_then(|own_image| pins.version_mismatch(config, own_image));
    if let Some(mismatch) = mismatch {
        anyhow::bail!(
            "the OS version on the installer image does not support the config on the disk: {}",
            mismatch.reason
        );
    }
    if let Some(why) = own_image.and_then(|own_image| {
        pins.describe_first_unbundled_pin(config, &own_image.bundled_minors())
    }) {
        anyhow::bail!("the OS version on the installer image {why}");
    }
    Ok(config.hardware().kernel_arguments.clone())
}

impl Installer {
    /// Reads the result of the last upgrade from a disk's state partition. Returns an empty history
    /// if the partition is unreadable.
    pub async fn slot_history(disk: &Disk) -> RecordedOsVersions {
        let Some(state) = disk.partitions.iter().find(|part| part.name == "state") else {
            return RecordedOsVersions::default();
        };
        let partition = std::path::PathBuf::from(&state.path);
        let read = run_blocking(move || {
            state::with_read_only_state(&partition, |var| Ok(release::slot_history(var)))
        });
        read.await
            .inspect_err(|error| {
                tracing::warn!("cannot read the result of the last OS upgrade from the installed disk's state partition: {error:#}")
            })
            .unwrap_or_default()
    }

    /// Reinstalls the OS on a disk, keeping its data, and reboots from it. Fails if an install is
    /// already running.
    pub async fn reinstall(&self, disk: &Path) -> anyhow::Result<()> {
        let device = disk.display().to_string();
        ensure!(
            self.try_claim(&device),
            "an OS install is already in progress on this machine"
        );
        match self.run_reinstall(disk, &device).await {
            Ok(()) => {
                self.report(
                    &device,
                    "has been reinstalled; the machine will reboot from this disk",
                );
                self.progress
                    .send_replace(InstallProgress::Done(String::new()));
                super::restart(&self.emit_event).await;
                Ok(())
            }
            Err(error) => {
                self.progress
                    .send_replace(InstallProgress::Failed(format!("{error:#}")));
                Err(error.context(format!("cannot reinstall the OS on {device}")))
            }
        }
    }

    async fn run_reinstall(&self, disk: &Path, device: &str) -> anyhow::Result<()> {
        let reinstall = Reinstall::new(&self.source, disk).await?;
        let (state, usr) = (
            table::read_partitions(disk)
                .await?
                .into_iter()
                .find(|entry| entry.name == "state"),
            self.source.usr.clone(),
        );
        let arguments = run_blocking(move || {
            // Read all of `/usr` through dm-verity first, while the disk is still bootable.
            let read =
                File::open(&usr).and_then(|mut usr| std::io::copy(&mut usr, &mut std::io::sink()));
            read.context("cannot read the installer image, which may be damaged")?;
            state.map_or(Ok(Vec::new()), |state| {
                state::with_read_only_state(&state.node, |var| {
                    check_stored_config(var, image::running_image_versions().as_ref())
                })
            })
        });
        let arguments = arguments.await?;
        for (step, percent) in REINSTALL_STEPS.into_iter().zip([5, 10, 90, 95]) {
            self.report(
                device,
                &format!("is being reinstalled: {}", step.progress_text()),
            );
            self.progress
                .send_replace(running_progress(device, step.progress_text(), percent));
            reinstall.run_step(step).await?;
        }
        firmware::clear_boot_overrides();
        self.configure_boot(disk, &arguments).await;
        Ok(())
    }
}
