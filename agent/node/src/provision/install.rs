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
use machine_config::DiskSelector;
use machine_plan::disks::{self as plan, Disk, DiskRefusal};
use tokio::sync::watch;

use crate::EventSink;
use crate::boot;
use crate::host::systemd::Systemd;
use crate::ledger::ConfigSubmission;
use crate::storage::disks;
use crate::upgrade::kernel_arguments;

use write::InstallSource;

/// The `systemd-repart` definitions that create the etcd and state partitions on every system disk.
const REPART_DEFINITIONS: &str = "/usr/lib/repart.d";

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

    /// Reboots into a disk that already has an installation. Returns `false` without rebooting if
    /// repeated attempts to boot that disk have failed or there are no EFI variables.
    pub async fn reboot_into_disk(&self, disk: &Disk) -> anyhow::Result<bool> {
        let selected = boot_entry::set_next_boot_disk(disk).await?;
        if selected {
            restart(&self.emit_event).await;
        }
        Ok(selected)
    }

    /// Starts an install in the background, unless one is already running. [`Installer::progress`]
    /// reports the result.
    pub fn start_install(self: &Arc<Self>, disk: &Disk, accepted: ConfigSubmission) {
        let device = disk.path.clone();
        if !self.try_claim(&device) {
            return;
        }
        let name = accepted.bundle.config.hostname().to_string();
        self.report(&name, &format!("is being installed on {disk}"));
        let this = Arc::clone(self);
        tokio::spawn(async move {
            match this.install(PathBuf::from(&device), accepted).await {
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
        disk: PathBuf,
        accepted: ConfigSubmission,
    ) -> anyhow::Result<Option<String>> {
        let device = disk.display().to_string();
        let at = |step: &'static str, percent: u32| {
            self.progress
                .send_replace(running_progress(&device, step, percent));
        };
        let layout = write::write_partition_table(&self.source, &disk).await?;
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
        write::create_etcd_and_state_partitions(&disk, Path::new(REPART_DEFINITIONS)).await?;
        at("config", 95);
        let arguments = accepted.bundle.config.hardware().kernel_arguments.clone();
        let partition = disks::wait_for_partition(&disk, "state").await?;
        write::drop_page_cache(&partition)?;
        let speed = run_blocking(move || state::store_first_config(&partition, accepted)).await?;
        let (source, target) = (self.source.clone(), disk.clone());
        run_blocking(move || write::write_boot_block(&source, &target, layout)).await?;
        at("boot entry", 99);
        self.configure_boot(&disk, &arguments).await;
        Ok(speed)
    }

    /// Writes the kernel arguments for the boot loader, and puts the disk first in the firmware's
    /// boot order.
    async fn configure_boot(&self, disk: &Path, arguments: &[String]) {
        // These arguments need no trial boot. If writing them fails now, the agent writes them
        // again after the first boot.
        let selected = async {
            let loader = disks::wait_for_partition(disk, "esp").await?;
            write::drop_page_cache(&loader)?;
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
        if let Err(error) = boot_entry::set_default_boot_disk(disk).await {
            let why = format!(
                "cannot put {} first in the firmware's boot order: {error:#}",
                disk.display()
            );
            self.report("the machine", &why);
        }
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

/// Returns the disk that a config's disk selector matches.
pub fn select_install_disk<'a>(
    disks: &'a [Disk],
    selector: &DiskSelector,
) -> Result<&'a Disk, DiskRefusal> {
    plan::choose_install_disk(disks, &disks::resolve_selector_path(selector))
}

#[cfg(test)]
mod tests;
