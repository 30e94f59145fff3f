//! Mirrors or encrypts the volumes of a machine that has no config yet, for its first config.
//!
//! Such a machine has already created plain volumes, and they are mounted. The config therefore
//! waits on the EFI system partition, sealed to the TPM if it asks for encryption, and the state
//! partition is marked as it is for a reset. The next boot replaces the volumes, stores the config
//! and removes the mark. A power cut before that last step repeats the conversion.

mod convert;
mod pending;

use std::path::Path;

use anyhow::{Context, bail, ensure};
use machine_config::{DataVolume, DiskSelector, MachineConfig};
use machine_plan::reconcile::config_change::{ConfigConflict, check_encryption_is_kept};
use machine_plan::render::{ETCD_DATA_DIR, tang_settings};
use machine_plan::storage::disks::Disk;
use machine_plan::storage::encryption::tang::TangSettings;
use machine_plan::storage::layout::{PENDING_WIPE_NAME, SystemVolume};
use machine_plan::storage::mirror::selection::choose_second_disk;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::host::container;
use crate::host::systemd::Systemd;
use crate::host::tpm;
use crate::ledger::{ConfigSubmission, Ledger};
use crate::provision::install::describe_planned_mirror;
use crate::storage::disks;
use crate::storage::disks::content::UNFINISHED_INSTALL_MARKER;
use crate::storage::disks::table::PartitionEntry;
use crate::storage::encryption::{self, seed};
use crate::storage::layout::{self, MirrorSpec};
use crate::storage::system_disks::{self, SystemDisksLock};
use crate::storage::volumes::encrypted::{encrypted_etcd_volume, refuse_unencrypted_volume};
use crate::upgrade::trial;
use crate::{boot, files};
pub(super) use convert::{create_mirror_if_requested, encrypt_if_requested};
pub(super) use pending::erase_request;
use pending::{FirstConfig, PendingConversion, PendingMirror, StoredConfig};

/// The privileged unit that runs [`prepare_conversion`].
const SETUP_UNIT: &str = "machined-disk-setup.service";

/// The files in which the agent passes a [`SetupRequest`] to the unit, and gets its error back. They
/// are in memory.
const REQUEST_PATH: &str = "/run/machined/disk-setup";
const ERROR_PATH: &str = "/run/machined/disk-setup-error";

#[derive(Serialize, Deserialize)]
struct SetupRequest {
    /// Selects the second disk, if the machine has no mirror yet and needs one.
    mirror: Option<DiskSelector>,
    encrypt: bool,
    tang: Option<TangSettings>,
    /// The volumes that are replaced.
    volumes: Vec<SystemVolume>,
    /// The separate etcd volume that the config encrypts.
    etcd_volume: Option<DataVolume>,
    config: FirstConfig,
    dry_run: bool,
}

fn missing_mirror(config: &MachineConfig) -> Option<&DiskSelector> {
    config
        .mirror_disk_selector()
        .filter(|_| !system_disks::current_layout().mirrored)
}

/// Whether the machine must convert its disks before it can store this config as its first. Fails
/// if the config does not suit a container machine, or a volume that a reset has kept.
pub fn needs_conversion(config: &MachineConfig) -> Result<bool, ConfigConflict> {
    container::check_config(config)?;
    check_encryption_is_kept(system_disks::current_layout(), config)?;
    let lacks_encryption =
        config.encrypts_disks() && !encryption::is_encrypted(SystemVolume::State);
    Ok(missing_mirror(config).is_some() || lacks_encryption)
}

/// Checks that the disks can be converted and, unless this is a dry run, erases a mirror's second
/// disk and schedules the conversion. The caller must then reboot the machine.
pub async fn request_conversion(
    ledger: &Ledger,
    submission: &ConfigSubmission,
    dry_run: bool,
) -> anyhow::Result<()> {
    let config = &submission.bundle.config;
    let mirror = missing_mirror(config).cloned();
    // `reset --wipe state` keeps an encrypted etcd volume, which needs no conversion.
    let keeps_etcd = mirror.is_none() && encryption::is_encrypted(SystemVolume::Etcd);
    let loses_etcd_data = !keeps_etcd && Path::new(ETCD_DATA_DIR).join("member").exists();
    ensure!(
        ledger.newest_generation() == 0 && !loses_etcd_data,
        "the conversion would erase the etcd data or the earlier configs on this machine: \
         enrol it without {}, run machinectl reset --wipe state,etcd, and apply this config again",
        if mirror.is_some() {
            "machine.install.mirror"
        } else {
            "machine.encryption"
        }
    );
    // The version that the machine might roll back to may not be able to open the new volumes.
    ensure!(
        !trial::trial_in_progress(),
        "this boot has not passed its health checks yet: apply the config again in a few minutes"
    );
    let first = FirstConfig::new(submission);
    let request = SetupRequest {
        mirror,
        encrypt: config.encrypts_disks(),
        volumes: if keeps_etcd {
            vec![SystemVolume::State]
        } else {
            SystemVolume::ALL.into()
        },
        etcd_volume: encrypted_etcd_volume(config).cloned(),
        tang: tang_settings(config, &first.carried.seed_network()),
        config: first,
        dry_run,
    };
    files::remove_per_boot_note(Path::new(ERROR_PATH))?;
    let text = Zeroizing::new(serde_json::to_string(&request)?);
    files::write_per_boot_note(Path::new(REQUEST_PATH), &text)?;
    let started = Systemd::default().start(SETUP_UNIT).await;
    files::remove_per_boot_note(Path::new(REQUEST_PATH))?;
    match files::read_per_boot_note(Path::new(ERROR_PATH)) {
        Some(error) => bail!("{error}"),
        None => Ok(started?),
    }
}

/// Runs in the privileged unit: checks the TPM and the second disk, and schedules the conversion.
pub async fn prepare_conversion() -> anyhow::Result<()> {
    let request =
        Zeroizing::new(std::fs::read(REQUEST_PATH).context("no conversion was requested")?);
    let request =
        serde_json::from_slice(&request).context("cannot parse the conversion request")?;
    if let Err(error) = prepare(request).await {
        // The agent reports the error to the sender of the config.
        files::write_per_boot_note(Path::new(ERROR_PATH), &format!("{error:#}"))?;
    }
    Ok(())
}

async fn prepare(request: SetupRequest) -> anyhow::Result<()> {
    if let Some(volume) = &request.etcd_volume {
        refuse_unencrypted_volume(volume, request.tang.is_some()).await?;
    }
    let config = if request.encrypt {
        tpm::require_for_encryption().await?;
        StoredConfig::seal(&request.config, request.tang.as_ref()).await?
    } else {
        StoredConfig::Plain(request.config)
    };
    let planned = match &request.mirror {
        Some(selector) => Some(PlannedMirror::choose_disks(selector).await?),
        None => None,
    };
    if request.dry_run {
        return Ok(());
    }
    let mirror = match planned {
        Some(planned) => Some(planned.prepare_second_disk(request.encrypt).await?),
        None => None,
    };
    let pending = PendingConversion {
        mirror,
        volumes: request.volumes,
        config,
    };
    let _lock = SystemDisksLock::acquire().await?;
    let disks = system_disks::list()?;
    for disk in &disks {
        pending.write_to(&disk.esp).await?;
    }
    for disk in &disks {
        layout::rename_state_partition(&disk.disk, PENDING_WIPE_NAME).await?;
    }
    Ok(())
}

/// A mirror whose disks have been chosen and checked, and not changed yet.
struct PlannedMirror<'a> {
    selector: &'a DiskSelector,
    second: Option<Disk>,
    spec: MirrorSpec,
    partitions: Vec<PartitionEntry>,
}

impl<'a> PlannedMirror<'a> {
    async fn choose_disks(selector: &'a DiskSelector) -> anyhow::Result<Self> {
        let (booted, all) = (system_disks::booted_disk()?, disks::list_disks().await?);
        let path = booted.display().to_string();
        let is_booted = |disk: &&Disk| disk.path == path || disk.other_paths.contains(&path);
        let first = all.iter().find(is_booted);
        let first = first.with_context(|| format!("cannot find the system disk {path}"))?;
        let second = choose_second_disk(&all, first, &disks::resolve_selector_path(selector))
            .map_err(|refusal| anyhow::anyhow!("{}\nnext: {}", refusal.reason, refusal.hint))?;
        let spec = MirrorSpec::new(first, second.as_ref())?;
        let partitions = spec.partitions_for(&booted).await?;
        Ok(Self {
            selector,
            second,
            spec,
            partitions,
        })
    }

    async fn prepare_second_disk(self, encrypt: bool) -> anyhow::Result<PendingMirror> {
        let description = describe_planned_mirror(self.second.as_ref(), self.selector);
        boot::write_to_consoles(&format!("machined: this machine {description}"));
        // If the image was written to both disks, the second must stop being bootable before the reboot.
        if let Some(second) = &self.second {
            if encrypt {
                seed::erase_seeds_on(second)?;
            }
            let marker = UNFINISHED_INSTALL_MARKER.as_bytes();
            layout::partition_second_disk(Path::new(&second.path), &self.partitions, marker)
                .await?;
        }
        Ok(PendingMirror {
            spec: self.spec,
            has_second_disk: self.second.is_some(),
        })
    }
}
