//! Carries out a scheduled conversion early in the boot, before the volumes are mounted.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use machine_plan::storage::disks::Disk;
use machine_plan::storage::layout::{ESP_NAME, SystemVolume};
use rustix::mount::MountFlags;

use super::pending::{PendingConversion, PendingMirror, StoredConfig, erase_request};
use crate::boot;
use crate::host::programs;
use crate::ledger::ConfigSubmission;
use crate::provision::encrypted_boot::TPM_WAIT_TIMEOUT;
use crate::provision::install::make_disks_bootable;
use crate::provision::install::state::{self, PreInstallFiles};
use crate::storage::disks;
use crate::storage::encryption::tang::{NoTangServer, SERVER_RETRY_INTERVAL, early_network};
use crate::storage::encryption::{DiskKeys, is_encrypted};
use crate::storage::layout::{self, MirrorSpec, NewLayout, SystemVolumes};
use crate::storage::system_disks::{self, BOOTED_ESP_DEVICE};
use crate::upgrade::boot_loader::esp::MountedEsp;

/// How long the conversion waits for the second disk to appear again after the reboot.
const DISK_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the conversion waits for a Tang server. The config's network may be wrong, and the machine
/// accepts no other config while it waits.
const TANG_WAIT_TIMEOUT: Duration = Duration::from_secs(900);

/// The contents of the new state volume. `None` if the config could not be unsealed.
struct InitialState(Option<(ConfigSubmission, PreInstallFiles)>);

impl InitialState {
    /// If the TPM has been cleared since the config was sealed, the config is lost. The machine then
    /// gets plain, empty volumes and waits for its config again.
    async fn open(stored: &StoredConfig) -> anyhow::Result<Self> {
        let (started, mut is_reported) = (Instant::now(), false);
        loop {
            match stored.open().await {
                Ok(config) => return Ok(Self(Some((config.to_submission()?, config.carried)))),
                Err(_) if started.elapsed() < TPM_WAIT_TIMEOUT => {
                    tokio::time::sleep(Duration::from_secs(1)).await
                }
                Err(error)
                    if error.is::<NoTangServer>() && started.elapsed() < TANG_WAIT_TIMEOUT =>
                {
                    if !std::mem::replace(&mut is_reported, true) {
                        report(
                            &error.context("waiting up to 15 minutes to unseal the first config"),
                        );
                    }
                    tokio::time::sleep(SERVER_RETRY_INTERVAL).await;
                }
                Err(error) => {
                    boot::write_to_consoles(&format!(
                        "machined: cannot unseal the first config, so the config must be applied again: {error:#}"
                    ));
                    return Ok(Self(None));
                }
            }
        }
    }

    fn disk_keys(&self) -> Option<DiskKeys> {
        let (submission, carried) = self.0.as_ref()?;
        DiskKeys::from_config(&submission.bundle, &carried.seed_network())
    }

    fn write_to(self, state_device: &Path) -> anyhow::Result<()> {
        let Some((submission, carried)) = self.0 else {
            return Ok(());
        };
        state::with_mounted_state(state_device, MountFlags::empty(), |var| {
            state::write_initial_state(var, submission, &carried)
        })
    }
}

/// If a new mirror is scheduled on the booted disk, creates it and reboots, so that the initrd finds
/// the mirror.
pub(in crate::provision) async fn create_mirror_if_requested(disk: &Path) -> anyhow::Result<()> {
    if !layout::is_wipe_pending(&[disk.to_owned()]).await? {
        return Ok(());
    }
    let pending = PendingConversion::read_from(Path::new(BOOTED_ESP_DEVICE)).await?;
    let Some(PendingConversion {
        mirror: Some(mirror),
        config,
        ..
    }) = pending
    else {
        return Ok(());
    };
    boot::write_to_consoles("machined: creating the mirror");
    let created = create_mirror(disk, &mirror, &config).await;
    created
        .context("cannot create the mirror")
        .inspect_err(report)?;
    boot::write_to_consoles("machined: the mirror has been created; rebooting");
    Err(programs::force_reboot().await)
}

fn report(error: &anyhow::Error) {
    boot::write_to_consoles(&format!("machined: {error:#}"));
}

async fn create_mirror(
    disk: &Path,
    mirror: &PendingMirror,
    config: &StoredConfig,
) -> anyhow::Result<()> {
    let initial = InitialState::open(config).await?;
    let mut second = None;
    if mirror.has_second_disk {
        second = wait_for_second_disk(disk, &mirror.spec).await?;
    }
    let (spec, second) = (&mirror.spec, second.as_deref());
    layout::close_volumes().await?;
    let new_layout = NewLayout::Raid1 { spec, second };
    let state = layout::create_volumes(disk, new_layout, initial.disk_keys().as_ref()).await?;
    initial.write_to(&state)?;
    layout::close_volumes().await?;
    layout::rename_state_partition(disk, SystemVolume::State.name()).await?;

    // The conversion is complete. The next boot repeats any of these steps that fails.
    let finish = async {
        let esp = disks::wait_for_partition(disk, ESP_NAME).await?;
        erase_request(MountedEsp::mount(&esp).await?.mount_point())?;
        make_disks_bootable(disk, second).await
    };
    let _ = finish.await.inspect_err(report);
    Ok(())
}

/// If encryption is scheduled for volumes that keep their partitions or arrays, encrypts them and
/// leaves them unlocked, so that the boot continues.
pub(in crate::provision) async fn encrypt_if_requested(
    volumes: &SystemVolumes,
) -> anyhow::Result<()> {
    if !layout::is_wipe_pending(&volumes.disks).await? {
        return Ok(());
    }
    let Some(pending) = PendingConversion::read_from(&system_disks::primary()?.esp).await? else {
        return Ok(());
    };
    boot::write_to_consoles("machined: encrypting the system volumes");
    let encrypt = async {
        let initial = InitialState::open(&pending.config).await?;
        let state = volumes
            .format(&pending.volumes, initial.disk_keys().as_ref())
            .await?;
        initial.write_to(&state)?;
        for disk in &volumes.disks {
            layout::rename_state_partition(disk, SystemVolume::State.name()).await?;
        }
        anyhow::Ok(())
    };
    if let Err(error) = encrypt.await.inspect_err(report) {
        // The next attempt starts the arrays again, which an unlocked volume would prevent.
        layout::close_volumes().await?;
        return Err(error);
    }
    // The conversion is complete, and the request is sealed, so a copy that remains does no harm.
    let erase = async {
        for disk in system_disks::list()? {
            erase_request(MountedEsp::mount(&disk.esp).await?.mount_point())?;
        }
        anyhow::Ok(())
    };
    let _ = erase.await.inspect_err(report);
    // The config was discarded, and its network must not keep the operator from sending another.
    if early_network::is_started() && !is_encrypted(SystemVolume::State) {
        return Err(programs::force_reboot().await);
    }
    Ok(())
}

/// Finds the disk that was partitioned before the reboot, whose device name may have changed.
async fn wait_for_second_disk(first: &Path, spec: &MirrorSpec) -> anyhow::Result<Option<PathBuf>> {
    let (started, first) = (Instant::now(), first.display().to_string());
    loop {
        let mut all = disks::list_disks_without_probing().await?.into_iter();
        let is_first = |disk: &Disk| disk.path == first || disk.other_paths.contains(&first);
        let second = all.find(|disk| spec.id.owns(disk) && !is_first(disk));
        if second.is_some() || started.elapsed() >= DISK_WAIT_TIMEOUT {
            return Ok(second.map(|disk| disk.path.into()));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
