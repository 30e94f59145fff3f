//! Turns a machine that booted from a raw disk image into a mirrored machine, at its first config.
//!
//! Such a machine has already created plain volumes, and they are mounted. The config therefore
//! waits on the EFI system partition, and the state partition is marked as it is for a reset. The
//! next boot replaces the volumes, stores the config and removes the mark. A power cut before that
//! last step repeats the conversion.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use machine_config::{DiskSelector, MachineConfig};
use machine_pki::Secret;
use machine_plan::disks::Disk;
use machine_plan::layout::{DiskLayout, PENDING_WIPE_NAME, SystemVolume};
use machine_plan::mirror::selection::choose_second_disk;
use machine_plan::render::ETCD_DATA_DIR;
use serde::{Deserialize, Serialize, Serializer};
use zeroize::Zeroizing;

use crate::host::programs;
use crate::host::systemd::Systemd;
use crate::ledger::{ConfigSubmission, Ledger};
use crate::provision::install::state::{self, PreInstallFiles};
use crate::provision::install::{describe_planned_mirror, make_disks_bootable};
use crate::storage::disks::content::UNFINISHED_INSTALL_MARKER;
use crate::storage::layout::{self, MirrorSpec, NewLayout};
use crate::storage::system_disks::{self, BOOTED_ESP_DEVICE};
use crate::storage::{disks, raid};
use crate::upgrade::boot_loader::esp::MountedEsp;
use crate::upgrade::trial;
use crate::{boot, durable, files};

/// The privileged unit that runs [`prepare_conversion`].
const SETUP_UNIT: &str = "machined-mirror-setup.service";

/// The files in which the agent passes a [`SetupRequest`] to the unit, and gets its error back.
const REQUEST_PATH: &str = "/run/machined/mirror-setup";
const ERROR_PATH: &str = "/run/machined/mirror-setup-error";

/// The [`PendingConversion`] on the EFI system partition, and its name while it is being written.
const CONVERSION_FILES: [&str; 2] = ["mirror.json", ".mirror.json.new"];

/// How long the conversion waits for the second disk to appear again after the reboot.
const DISK_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A machine's first config, with everything that the new state volume needs.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct FirstConfig {
    #[serde(serialize_with = "serialize_exposed")]
    text: Secret,
    by: String,
    sent_ms: Option<i64>,
    carried: PreInstallFiles,
}

fn serialize_exposed<S: Serializer>(secret: &Secret, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(secret.expose())
}

#[derive(Serialize, Deserialize)]
struct SetupRequest {
    mirror: DiskSelector,
    /// `None` for a dry run.
    config: Option<FirstConfig>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PendingConversion {
    spec: MirrorSpec,
    has_second_disk: bool,
    config: FirstConfig,
}

/// Whether the machine must convert its disks before it can store this config as its first.
pub fn needs_conversion(config: &MachineConfig) -> bool {
    config.mirror_disk_selector().is_some() && system_disks::current_layout() == DiskLayout::Single
}

/// Checks that the disks can be converted and, unless this is a dry run, erases the second disk and
/// schedules the conversion. The caller must then reboot the machine.
pub async fn request_conversion(
    ledger: &Ledger,
    submission: &ConfigSubmission,
    dry_run: bool,
) -> anyhow::Result<()> {
    ensure!(
        ledger.newest_generation() == 0 && !Path::new(ETCD_DATA_DIR).join("member").exists(),
        "creating the mirror would erase the etcd data or the earlier configs on this machine: \
         enrol it without machine.install.mirror, run machinectl reset --wipe state,etcd, and apply this config again"
    );
    // The version that the machine might roll back to may not be able to open the arrays.
    ensure!(
        !trial::trial_in_progress(),
        "this boot has not passed its health checks yet: apply the config again in a few minutes"
    );
    let mirror = submission.bundle.config.mirror_disk_selector();
    let request = SetupRequest {
        mirror: mirror.context("the config has no mirror")?.clone(),
        config: (!dry_run).then(|| FirstConfig {
            text: Secret::new(submission.text.clone()),
            by: submission.by.clone(),
            sent_ms: submission.sent_ms,
            carried: PreInstallFiles::read(),
        }),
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

/// Runs in the privileged unit: selects the second disk, and schedules the conversion.
pub async fn prepare_conversion() -> anyhow::Result<()> {
    let request = Zeroizing::new(std::fs::read(REQUEST_PATH).context("no mirror was requested")?);
    let request = serde_json::from_slice(&request).context("cannot parse the mirror request")?;
    if let Err(error) = prepare(request).await {
        // The agent reports the error to the sender of the config.
        files::write_per_boot_note(Path::new(ERROR_PATH), &format!("{error:#}"))?;
    }
    Ok(())
}

async fn prepare(request: SetupRequest) -> anyhow::Result<()> {
    let (booted, all) = (system_disks::booted_disk()?, disks::list_disks().await?);
    let path = booted.display().to_string();
    let is_booted = |disk: &&Disk| disk.path == path || disk.other_paths.contains(&path);
    let first = all.iter().find(is_booted);
    let first = first.with_context(|| format!("cannot find the system disk {path}"))?;
    let selector = disks::resolve_selector_path(&request.mirror);
    let second = choose_second_disk(&all, first, &selector)
        .map_err(|refusal| anyhow::anyhow!("{}\nnext: {}", refusal.reason, refusal.hint))?;
    let spec = MirrorSpec::new(first, second.as_ref())?;
    let partitions = spec.partitions_for(&booted).await?;
    let Some(config) = request.config else {
        return Ok(());
    };
    let description = describe_planned_mirror(second.as_ref(), &request.mirror);
    boot::write_to_consoles(&format!("machined: this machine {description}"));
    // If the image was written to both disks, the second must stop being bootable before the reboot.
    if let Some(second) = &second {
        let marker = UNFINISHED_INSTALL_MARKER.as_bytes();
        layout::partition_second_disk(Path::new(&second.path), &partitions, marker).await?;
    }
    let has_second_disk = second.is_some();
    let pending = PendingConversion {
        spec,
        has_second_disk,
        config,
    };
    let esp = MountedEsp::mount(Path::new(BOOTED_ESP_DEVICE)).await?;
    erase_request(esp.mount_point())?;
    let bytes = Zeroizing::new(serde_json::to_vec(&pending)?);
    durable::write_atomically(&esp.mount_point().join(CONVERSION_FILES[0]), &bytes, 0o600)
        .context("cannot write the config to the boot partition")?;
    drop(esp);
    layout::rename_state_partition(&booted, PENDING_WIPE_NAME).await
}

/// Removes a conversion request from the boot partition at `root`. The request contains the
/// cluster's keys, so it is overwritten first, which FAT does in place.
pub(super) fn erase_request(root: &Path) -> anyhow::Result<()> {
    for path in CONVERSION_FILES.map(|name| root.join(name)) {
        let erase = || {
            let mut file = match OpenOptions::new().write(true).open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                file => file?,
            };
            let length = file.metadata()?.len();
            std::io::copy(&mut std::io::repeat(0).take(length), &mut file)?;
            file.sync_all()?;
            durable::remove_without_sync(&path)?;
            durable::sync(root)
        };
        erase().with_context(|| format!("cannot erase {}", path.display()))?;
    }
    Ok(())
}

/// Runs early in the boot. If a conversion is scheduled on the booted disk, carries it out and
/// reboots, so that the initrd finds the mirror.
pub(super) async fn convert_if_requested(disk: &Path) -> anyhow::Result<()> {
    if layout::find_partition(disk, SystemVolume::State)
        .await?
        .name
        != PENDING_WIPE_NAME
    {
        return Ok(());
    }
    // A reset must also work if the boot partition is damaged.
    let Ok(esp) = MountedEsp::mount(Path::new(BOOTED_ESP_DEVICE)).await else {
        return Ok(());
    };
    let Ok(bytes) = std::fs::read(esp.mount_point().join(CONVERSION_FILES[0])) else {
        return Ok(());
    };
    drop(esp);
    let pending = serde_json::from_slice(&Zeroizing::new(bytes));
    let pending = pending.context("cannot parse the mirror request on the boot partition")?;
    boot::write_to_consoles("machined: creating the mirror");
    convert(disk, pending)
        .await
        .context("cannot create the mirror")?;
    boot::write_to_consoles("machined: the mirror has been created; rebooting");
    Err(programs::force_reboot().await)
}

async fn convert(disk: &Path, pending: PendingConversion) -> anyhow::Result<()> {
    let PendingConversion {
        spec,
        has_second_disk,
        config,
    } = pending;
    let text = config.text.expose().to_owned();
    let bundle = machine_config::parse_and_validate(text.as_bytes())
        .map_err(|problems| anyhow::anyhow!("the config is not valid: {problems}"))?;
    let submission = ConfigSubmission {
        sent_ms: config.sent_ms,
        ..ConfigSubmission::new(text, bundle, config.by)
    };
    let mut second = None;
    if has_second_disk {
        second = wait_for_second_disk(disk, &spec).await?;
    }
    let second = second.as_deref();
    raid::stop_arrays().await?;
    let volumes = layout::create_volumes(
        disk,
        NewLayout::Raid1 {
            spec: &spec,
            second,
        },
    )
    .await?;
    state::with_mounted_state(&volumes.state, rustix::mount::MountFlags::empty(), |var| {
        state::write_initial_state(var, submission, &config.carried)
    })?;
    raid::stop_arrays().await?;
    layout::rename_state_partition(disk, SystemVolume::State.name()).await?;

    // The conversion is complete. The next boot repeats any of these steps that fails.
    let finish = async {
        let esp = disks::wait_for_partition(disk, machine_plan::layout::ESP_NAME).await?;
        erase_request(MountedEsp::mount(&esp).await?.mount_point())?;
        make_disks_bootable(disk, second).await
    };
    if let Err(error) = finish.await {
        boot::write_to_consoles(&format!("machined: {error:#}"));
    }
    Ok(())
}

/// Finds the disk that [`prepare`] has partitioned, whose device name may have changed.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erasing_a_conversion_request_overwrites_the_keys_in_it() {
        let root = tempfile::tempdir().unwrap();
        let blocks = CONVERSION_FILES.map(|name| {
            let (path, blocks) = (
                root.path().join(name),
                root.path().join(format!("blocks{name}")),
            );
            crate::durable::steps::write_without_sync(&path, b"a CA key").unwrap();
            // The link shows what stays on the disk after the file is removed.
            std::fs::hard_link(&path, &blocks).unwrap();
            blocks
        });
        erase_request(root.path()).unwrap();
        erase_request(root.path()).unwrap();
        for (name, blocks) in CONVERSION_FILES.iter().zip(blocks) {
            assert!(!root.path().join(name).exists());
            assert_eq!(std::fs::read(blocks).unwrap(), [0; 8]);
        }
    }
}
