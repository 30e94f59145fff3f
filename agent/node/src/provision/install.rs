//! Installs the OS to disk on a machine that has booted from an installer image.

mod boot_entry;
mod fat;
pub mod installer_image;
mod layout;
mod reinstall;
pub(crate) mod state;
mod sync_time;
mod write;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use machine_config::{DiskSelector, MachineConfig};
use machine_plan::storage::disks::{self as plan, Disk, DiskSelectionError};
use machine_plan::storage::mirror::selection::choose_mirrored_disks;
use tokio::sync::watch;

use crate::EventSink;
use crate::boot;
use crate::host::systemd::Systemd;
use crate::host::{boot_order, tpm};
use crate::ledger::ConfigSubmission;
use crate::storage::disks;
use crate::storage::disks::content::UNFINISHED_INSTALL_MARKER;
use crate::storage::encryption::{DiskKeys, seed, tang};
use crate::storage::layout::{
    MirrorSpec, NewLayout, close_volumes, create_volumes, partition_second_disk,
};
use crate::storage::mirror::copy;
use crate::storage::volumes::encrypted::{encrypted_etcd_volume, refuse_unencrypted_volume};
use crate::upgrade::kernel_arguments;

pub use reinstall::ExistingInstallation;
use state::PreInstallFiles;
use write::InstallSource;

/// Delay before the reboot, so that clients that watch the install receive its result.
const REBOOT_DELAY: Duration = Duration::from_secs(2);

/// The progress, in percent, that is reported once the image has been copied.
const PERCENT_AFTER_COPY: u64 = 85;

/// The state of an install to disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum InstallProgress {
    /// No install has started.
    #[default]
    None,
    /// An install is running.
    Running {
        /// The device path of the target disk.
        device: String,
        /// The name of the current step.
        step: &'static str,
        /// Overall progress, in percent.
        percent: u32,
    },
    /// The install failed with this error message.
    Failed(String),
    /// The install succeeded and the machine is about to reboot. Holds the disk latency report,
    /// which may be empty.
    Done(String),
}

/// The disks that an install overwrites.
#[derive(Debug, Clone)]
pub struct InstallDisks {
    pub first: Disk,
    /// The second disk of a mirror. A mirror without it starts degraded.
    pub second: Option<Disk>,
}

/// Installs the OS to a disk. Only one install runs at a time.
pub struct Installer {
    source: InstallSource,
    emit_event: EventSink,
    progress: watch::Sender<InstallProgress>,
}

impl Installer {
    /// Creates an installer that copies the files in `source` from the installer image.
    pub fn new(source: InstallSource, emit_event: EventSink) -> Arc<Self> {
        Arc::new(Self {
            source,
            emit_event,
            progress: watch::Sender::default(),
        })
    }

    /// Returns a receiver for the current install progress and its updates.
    pub fn progress(&self) -> watch::Receiver<InstallProgress> {
        self.progress.subscribe()
    }

    /// Reboots into the first of an installed machine's disks. Returns `false` without rebooting if
    /// repeated attempts to boot that disk have failed or there are no EFI variables.
    pub async fn reboot_into_disk(&self, disks: &[&Disk]) -> anyhow::Result<bool> {
        let selected = boot_entry::try_set_next_boot_to_installed_disk(disks).await?;
        if selected {
            restart(&self.emit_event).await;
        }
        Ok(selected)
    }

    /// Starts an install in the background, unless one is already running. [`Installer::progress`]
    /// reports the result.
    pub fn start_install(self: &Arc<Self>, disks: InstallDisks, accepted: ConfigSubmission) {
        let device = disks.first.path.clone();
        if !self.try_claim(&device) {
            return;
        }
        let name = accepted.bundle.config.hostname().to_string();
        self.report(&name, &format!("is being installed on {}", disks.first));
        if let Some(selector) = accepted.bundle.config.mirror_disk_selector() {
            self.report(
                &name,
                &describe_planned_mirror(disks.second.as_ref(), selector),
            );
        }
        let this = Arc::clone(self);
        tokio::spawn(async move {
            match this.install(&disks, accepted).await {
                Ok(speed) => {
                    this.report(
                        &name,
                        &format!("is installed on {device} and will reboot from that disk"),
                    );
                    let speed = speed.unwrap_or_default();
                    if !speed.is_empty() {
                        this.report(&device, &speed);
                    }
                    this.progress.send_replace(InstallProgress::Done(speed));
                    tokio::time::sleep(REBOOT_DELAY).await;
                    restart(&this.emit_event).await;
                }
                Err(error) => {
                    let why = format!("{error:#}");
                    this.report(&name, &format!("could not be installed on {device}: {why}"));
                    this.progress.send_replace(InstallProgress::Failed(why));
                }
            }
        });
    }

    /// Marks an install as running. Returns `false` if another install is running or has succeeded.
    fn try_claim(&self, device: &str) -> bool {
        self.progress.send_if_modified(|progress| {
            let free = !matches!(
                progress,
                InstallProgress::Running { .. } | InstallProgress::Done(_)
            );
            if free {
                *progress = running_progress(device, "partitions", 0);
            }
            free
        })
    }

    fn report(&self, name: &str, message: &str) {
        boot::write_to_consoles(&format!("machined: {name} {message}"));
        (self.emit_event)(name, message.to_owned());
    }

    async fn install(
        &self,
        disks: &InstallDisks,
        accepted: ConfigSubmission,
    ) -> anyhow::Result<Option<String>> {
        let (disk, device) = (PathBuf::from(&disks.first.path), disks.first.path.clone());
        let second = disks.second.as_ref().map(|second| Path::new(&second.path));
        let at = |step: &'static str, percent: u32| {
            self.progress
                .send_replace(running_progress(&device, step, percent));
        };
        // An earlier attempt may have left its volumes open.
        close_volumes().await?;
        if accepted.bundle.config.encrypts_disks() {
            let mut targets = [&disks.first].into_iter().chain(&disks.second);
            targets.try_for_each(seed::erase_seeds_on)?;
        }
        let layout = write::write_partition_table(&self.source, &disk).await?;
        let mirror = accepted.bundle.config.mirror_disk_selector();
        let mirror = mirror.map(|_| MirrorSpec::new(&disks.first, disks.second.as_ref()));
        let mirror = mirror.transpose()?;
        if let Some((spec, second)) = mirror.as_ref().zip(second) {
            let marker = UNFINISHED_INSTALL_MARKER.as_bytes();
            partition_second_disk(second, &spec.partitions_for(&disk).await?, marker).await?;
        }
        let (source, target) = (self.source.clone(), disk.clone());
        let (progress, copied) = (self.progress.clone(), device.clone());
        run_blocking(move || {
            write::copy_image_except_boot_block(&source, &target, layout, |done, all| {
                let percent = u32::try_from(done * PERCENT_AFTER_COPY / all.max(1)).unwrap_or(0);
                progress.send_replace(running_progress(&copied, "copying", percent));
            })
        })
        .await?;
        at("file systems", 85);
        let new_layout = match &mirror {
            Some(spec) => NewLayout::Raid1 { spec, second },
            None => NewLayout::Single,
        };
        let keys = DiskKeys::from_config(&accepted.bundle, &PreInstallFiles::read().seed_network());
        let state = create_volumes(&disk, new_layout, keys.as_ref()).await?;
        at("config", 95);
        let arguments = accepted.bundle.config.hardware().kernel_arguments.clone();
        let store = move || state::store_first_config(&state, accepted, &PreInstallFiles::read());
        let speed = run_blocking(store).await?;
        close_volumes().await?;
        let (source, target) = (self.source.clone(), disk.clone());
        run_blocking(move || write::write_boot_block(&source, &target, layout)).await?;
        at("boot entry", 99);
        self.configure_boot(&disk, second, &arguments).await;
        Ok(speed)
    }

    /// Writes the kernel arguments for the boot loader, copies the OS to a mirror's second disk, and
    /// adds the disks to the firmware's boot order. The machine boots even if this fails.
    async fn configure_boot(&self, disk: &Path, second: Option<&Path>, arguments: &[String]) {
        // If writing the arguments fails now, the agent writes them again after the first boot.
        let selected = async {
            let loader = disks::wait_for_partition(disk, "esp").await?;
            disks::drop_page_cache(&loader)?;
            kernel_arguments::install_kernel_arguments(&loader, arguments).await
        };
        if let Err(error) = selected.await {
            self.report(
                "the machine",
                &format!(
                    "will boot without its configured kernel arguments the first time: {error:#}"
                ),
            );
        }
        if let Err(error) = make_disks_bootable(disk, second).await {
            self.report("the machine", &format!("{error:#}"));
        }
        if let Err(error) = boot_order::skip_earlier_entries_once().await {
            tracing::warn!("cannot make the firmware boot the disk next: {error:#}");
        }
    }
}

/// Copies the OS from a bootable disk to the mirror's second disk, if there is one, and adds the
/// disks to the firmware's boot order.
pub(super) async fn make_disks_bootable(first: &Path, second: Option<&Path>) -> anyhow::Result<()> {
    let copied = async {
        let Some(second) = second else { return Ok(()) };
        let copied = async { copy::copy_os(first, second).await?.make_bootable() };
        copied.await.with_context(|| {
            format!(
                "cannot copy the OS to {}, which will be rebuilt after the next boot",
                second.display()
            )
        })
    };
    let copied = copied.await;
    let disks: Vec<&Path> = [first].into_iter().chain(second).collect();
    let ordered = boot_order::set_boot_disks(&disks).await.with_context(|| {
        format!(
            "cannot add {} to the firmware's boot order",
            first.display()
        )
    });
    copied.and(ordered)
}

/// Completes the sentence "NAME ..." with the second disk of a new mirror.
pub(super) fn describe_planned_mirror(second: Option<&Disk>, selector: &DiskSelector) -> String {
    match second {
        Some(second) => format!("will be mirrored on {second}"),
        None => format!(
            "will have a degraded mirror, because no other disk matches machine.install.mirror ({selector})"
        ),
    }
}

fn running_progress(device: &str, step: &'static str, percent: u32) -> InstallProgress {
    InstallProgress::Running {
        device: device.to_owned(),
        step,
        percent,
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.context("the install task panicked or was cancelled")?
}

async fn restart(emit_event: &EventSink) {
    if let Err(error) = Systemd::default().reboot_without_logind().await {
        boot::write_to_consoles(&format!(
            "machined: cannot reboot; power-cycle this machine: {error}"
        ));
        emit_event("restart", error.to_string());
    }
}

/// Checks, before anything is written, that the machine has the hardware that the config needs.
pub async fn check_hardware_for_config(config: &MachineConfig) -> anyhow::Result<()> {
    if config.encrypts_disks() {
        tpm::require_for_encryption().await?;
    }
    let uses_tang = !config.tang_servers().is_empty();
    if uses_tang {
        tang::sealed_config::require_a_server(config.tang_servers()).await?;
    }
    if let Some(volume) = encrypted_etcd_volume(config) {
        refuse_unencrypted_volume(volume, uses_tang).await?;
    }
    Ok(())
}

/// Returns the disks to install on. `selector` selects the first disk, and the config the second.
pub fn select_install_disks(
    disks: &[Disk],
    selector: &DiskSelector,
    config: &MachineConfig,
) -> Result<InstallDisks, DiskSelectionError> {
    let selector = disks::resolve_selector_path(selector);
    let (first, second) = match config.mirror_disk_selector() {
        Some(mirror) => {
            choose_mirrored_disks(disks, &selector, &disks::resolve_selector_path(mirror))?
        }
        None => (plan::choose_install_disk(disks, &selector)?.clone(), None),
    };
    Ok(InstallDisks { first, second })
}

#[cfg(test)]
mod tests;
