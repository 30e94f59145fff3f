//! Reinstalls the OS from an installer image onto a disk that already has an installation, in the
//! steps of [`machine_plan::provision::reinstall`]. The etcd partition, the state partition and all partition
//! offsets are preserved.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use machine_plan::provision::reinstall::{
    REINSTALL_STEPS, RecordedOsVersions, ReinstallStep, state_partition_is_raid_member,
};
use machine_plan::storage::disks::{Disk, DiskContents};
use machine_plan::storage::layout::{ESP_NAME, SystemVolume};
use machine_plan::storage::mirror::assembly::{RaidAssemblyPlan, plan_assembly};
use machine_plan::upgrade::minor_versions::OsImageVersions;

use super::layout::{PartitionOffsets, PartitionSpec};
use super::write::{self, InstallSource};
use super::{InstallProgress, Installer, run_blocking, running_progress, state};
use crate::boot;
use crate::extensions::ExtensionStore;
use crate::host::{firmware, image};
use crate::ledger::Ledger;
use crate::paths;
use crate::storage::disks::boot_block::clear_boot_block;
use crate::storage::disks::table::{self, PartitionEntry};
use crate::storage::encryption::EncryptedVolume;
use crate::storage::encryption::luks::has_luks_header;
use crate::storage::layout::close_volumes;
use crate::storage::mirror::assembly::DiscoveredMirrorDisks;
use crate::storage::{disks, raid};
use crate::upgrade::release::{self, EMPTY_SLOT_NAME};

/// The source files and target partitions of one reinstall.
#[derive(Clone)]
pub(super) struct Reinstall {
    source: InstallSource,
    disk: PathBuf,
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
                    "the disk has no partition of the right type and size to reinstall {} into: \
                     do a fresh install of the machine",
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
            ReinstallStep::DisableBoot => clear_boot_block(&disk, layout.esp, &[]),
            ReinstallStep::CopyImage => {
                run_blocking(move || {
                    write::copy_image_except_boot_block(&source, &disk, layout, |_, _| {})?;
                    disks::drop_page_cache(&disk)?;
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
    level: &str,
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
        .and_then(|own_image| pins.kubernetes_version_mismatch(config, own_image));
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
    let store = paths::path_under_state_mount(var, paths::EXTENSIONS_DIR);
    let store = ExtensionStore::new(&store, Path::new(paths::EXTENSIONS_RUNTIME_DIR));
    if let Err(missing) = store.read_state(&ledger).set_for_upgrade(level) {
        anyhow::bail!(
            "{}; if the machine no longer boots, reinstall the version that it ran",
            missing.refusal_for("the OS version on the installer image")
        );
    }
    Ok(config.hardware().kernel_arguments.clone())
}

/// An installed machine, as the installer finds it on one disk or on a mirror.
pub struct ExistingInstallation {
    /// The disk on which the OS is reinstalled. On a mirror, a disk with the current data.
    pub disk: Disk,
    mirror: Option<(DiscoveredMirrorDisks, RaidAssemblyPlan)>,
}

impl ExistingInstallation {
    /// Examines the disks of one installed machine. Returns `None` if there are none, and fails if
    /// they belong to a mirror whose current disk is missing.
    pub async fn open(disks: &[&Disk]) -> anyhow::Result<Option<Self>> {
        // A disk that boots is preferred, because it may need no reinstall.
        let preferred = disks
            .iter()
            .min_by_key(|disk| disk.contents != DiskContents::Installation);
        let Some(&preferred) = preferred else {
            return Ok(None);
        };
        if !disks.iter().copied().any(state_partition_is_raid_member) {
            let disk = preferred.clone();
            return Ok(Some(Self { disk, mirror: None }));
        }
        let found = DiscoveredMirrorDisks::wait_for_disks(Path::new(&preferred.path)).await?;
        let plan = plan_assembly(&found.disks, &found.record)?;
        let disk = plan.state[0].clone();
        let mirror = Some((found, plan));
        Ok(Some(Self { disk, mirror }))
    }

    /// Returns the mirror's other disk, if it has the current data too.
    fn second_disk(&self) -> Option<&Disk> {
        self.mirror.as_ref().and_then(|(_, plan)| plan.state.get(1))
    }

    /// Mounts the state volume read-only while `reader` runs. Returns the default value if the
    /// machine has never booted and therefore has no state volume.
    async fn read_state<T: Default + Send + 'static>(
        &self,
        reader: impl FnOnce(&Path) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let device = match (
            &self.mirror,
            self.disk.partition(SystemVolume::State.name()),
        ) {
            (_, None) => return Ok(T::default()),
            (None, Some(partition)) => PathBuf::from(&partition.path),
            (Some((found, plan)), _) => {
                found.start_arrays(plan).await?;
                raid::array_device(SystemVolume::State)
            }
        };
        let read = async {
            let mut device = device;
            if has_luks_header(&device)? {
                let opened = EncryptedVolume::System(SystemVolume::State)
                    .open_unattended(&device, None)
                    .await;
                device = opened.context(
                    "a reinstall of an encrypted machine needs its TPM, and a Tang server if it \
                     has any; start the server, enrol the TPM from a rescue system (only on a \
                     machine without Tang), or do a fresh install",
                )?;
            }
            run_blocking(move || state::with_read_only_state(&device, reader)).await
        };
        let read = read.await;
        close_volumes().await.and(read)
    }

    /// Reads the result of the last upgrade from the state volume. Returns an empty history if the
    /// volume is unreadable.
    pub async fn read_recorded_os_versions(&self) -> RecordedOsVersions {
        let read = self
            .read_state(|var| Ok(release::read_recorded_os_versions(var)))
            .await;
        read.inspect_err(|error| {
            tracing::warn!(
                "cannot read the result of the last OS upgrade from the installed disk's state \
                 partition: {error:#}"
            )
        })
        .unwrap_or_default()
    }
}

impl Installer {
    /// Reinstalls the OS on a disk, keeping its data, and reboots from it. Fails if an install is
    /// already running.
    pub async fn reinstall(&self, installation: &ExistingInstallation) -> anyhow::Result<()> {
        let device = installation.disk.path.clone();
        ensure!(
            self.try_claim(&device),
            "an OS install is already in progress on this machine"
        );
        match self.run_reinstall(installation).await {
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

    async fn run_reinstall(&self, installation: &ExistingInstallation) -> anyhow::Result<()> {
        let device = &installation.disk.path;
        let disk = Path::new(device);
        let reinstall = Reinstall::new(&self.source, disk).await?;
        let usr = self.source.usr.clone();
        // Read all of `/usr` through dm-verity first, while the disk is still bootable.
        let read = run_blocking(move || {
            let mut usr = File::open(&usr)?;
            Ok(std::io::copy(&mut usr, &mut std::io::sink())?)
        });
        read.await
            .context("cannot read the installer image, which may be damaged")?;
        let check = |var: &Path| {
            check_stored_config(
                var,
                image::running_image_versions().as_ref(),
                &image::extension_level(),
            )
        };
        let arguments = installation.read_state(check).await?;
        // The second disk must not boot the old OS while the first disk is being rewritten.
        let second = installation.second_disk();
        if let Some(esp) = second.and_then(|second| second.partition(ESP_NAME)) {
            clear_boot_block(Path::new(&esp.path), 0, &[])?;
        }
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
        let second = second.map(|second| Path::new(&second.path));
        self.configure_boot(disk, second, &arguments).await;
        Ok(())
    }
}
