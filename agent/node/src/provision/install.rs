//! Installs the OS to disk on a machine that has booted from an installer image.

mod boot_entry;
mod fat;
mod layout;
pub mod medium;
mod renew;
pub(crate) mod state;
mod sync_time;
mod write;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use machine_config::DiskSelector;
use machine_plan::disks::{self as plan, Disk, Refusal};
use tokio::sync::watch;

use crate::Tell;
use crate::boot;
use crate::host::systemd::Systemd;
use crate::ledger::Acceptance;
use crate::storage::disks;
use crate::upgrade::kernel_arguments;

use write::InstallSource;

/// The `systemd-repart` definitions that create the etcd and state partitions on every system disk.
const DEFINITIONS: &str = "/usr/lib/repart.d";

/// Delay before the reboot, so that clients that watch the install receive its result.
const LAST_WORD: Duration = Duration::from_secs(2);

/// The progress, in percent, that is reported once the image has been copied.
const COPIED: u64 = 85;

/// The state of an install to disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Progress {
    /// No install has started.
    #[default]
    None,
    /// An install is running.
    Doing {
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
    heard: Tell,
    progress: watch::Sender<Progress>,
}

impl Installer {
    /// Creates an installer that copies the files in `source` from the installer image.
    pub fn new(source: InstallSource, heard: Tell) -> Arc<Self> {
        Arc::new(Self {
            source,
            heard,
            progress: watch::Sender::default(),
        })
    }

    /// Returns a receiver for the current install progress and its updates.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Reboots into a disk that already has an installation. Returns `false` without rebooting if
    /// repeated attempts to boot that disk have failed or there are no EFI variables.
    pub async fn go_to(&self, disk: &Disk) -> anyhow::Result<bool> {
        let told = boot_entry::send_to(disk).await?;
        if told {
            restart(&self.heard).await;
        }
        Ok(told)
    }

    /// Starts an install in the background, unless one is already running. [`Installer::progress`]
    /// reports the result.
    pub fn begin(self: &Arc<Self>, disk: &Disk, accepted: Acceptance) {
        let device = disk.path.clone();
        if !self.claim(&device) {
            return;
        }
        let name = accepted.bundle.config.hostname().to_string();
        self.tell(&name, &format!("is being installed on {disk}"));
        let this = Arc::clone(self);
        tokio::spawn(async move {
            match this.install(PathBuf::from(&device), accepted).await {
                Ok(speed) => {
                    this.tell(
                        &name,
                        &format!("is installed on {device} and will reboot from that disk"),
                    );
                    let speed = speed.unwrap_or_default();
                    if !speed.is_empty() {
                        this.tell(&device, &speed);
                    }
                    this.progress.send_replace(Progress::Done(speed));
                    tokio::time::sleep(LAST_WORD).await;
                    restart(&this.heard).await;
                }
                Err(error) => {
                    let why = format!("{error:#}");
                    this.tell(&name, &format!("could not be installed on {device}: {why}"));
                    this.progress.send_replace(Progress::Failed(why));
                }
            }
        });
    }

    /// Marks an install as running. Returns `false` if another install is running or has succeeded.
    fn claim(&self, device: &str) -> bool {
        self.progress.send_if_modified(|progress| {
            let free = !matches!(progress, Progress::Doing { .. } | Progress::Done(_));
            if free {
                *progress = doing(device, "partitions", 0);
            }
            free
        })
    }

    fn tell(&self, name: &str, what: &str) {
        boot::console(&format!("machined: {name} {what}"));
        (self.heard)(name, what.to_owned());
    }

    async fn install(&self, disk: PathBuf, accepted: Acceptance) -> anyhow::Result<Option<String>> {
        let device = disk.display().to_string();
        let at = |step: &'static str, percent: u32| {
            self.progress.send_replace(doing(&device, step, percent));
        };
        let layout = write::partition(&self.source, &disk).await?;
        let (source, target) = (self.source.clone(), disk.clone());
        let (progress, copied) = (self.progress.clone(), device.clone());
        blocking(move || {
            write::copy(&source, &target, layout, |done, all| {
                let percent = u32::try_from(done * COPIED / all.max(1)).unwrap_or(0);
                progress.send_replace(doing(&copied, "copying", percent));
            })
        })
        .await?;
        at("file systems", 85);
        write::make_state(&disk, Path::new(DEFINITIONS)).await?;
        at("config", 95);
        let arguments = accepted.bundle.config.hardware().kernel_arguments.clone();
        let partition = disks::partition(&disk, "state").await?;
        write::forget(&partition)?;
        let speed = blocking(move || state::keep(&partition, accepted)).await?;
        let (source, target) = (self.source.clone(), disk.clone());
        blocking(move || write::finish(&source, &target, layout)).await?;
        at("boot entry", 99);
        self.start_from(&disk, &arguments).await;
        Ok(speed)
    }

    /// Writes the kernel arguments for the boot loader, and puts the disk first in the firmware's
    /// boot order.
    async fn start_from(&self, disk: &Path, arguments: &[String]) {
        // These arguments need no trial boot. If writing them fails now, the agent writes them
        // again after the first boot.
        let told = async {
            let loader = disks::partition(disk, "esp").await?;
            write::forget(&loader)?;
            kernel_arguments::install(&loader, arguments).await
        };
        if let Err(error) = told.await {
            self.tell(
                "the machine",
                &format!("will boot without its configured kernel arguments the first time: {error:#}"),
            );
        }
        if let Err(error) = boot_entry::prefer(disk).await {
            let why = format!(
                "cannot put {} first in the firmware's boot order: {error:#}",
                disk.display()
            );
            self.tell("the machine", &why);
        }
    }
}

fn doing(device: &str, step: &'static str, percent: u32) -> Progress {
    Progress::Doing {
        device: device.to_owned(),
        step,
        percent,
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.context("the install task panicked or was canceled")?
}

async fn restart(heard: &Tell) {
    if let Err(error) = Systemd::default().reboot().await {
        boot::console(&format!("machined: cannot reboot; power-cycle this machine: {error}"));
        heard("restart", error.to_string());
    }
}

/// Returns the disk that a config's disk selector matches.
pub fn choose<'a>(disks: &'a [Disk], wish: &DiskSelector) -> Result<&'a Disk, Refusal> {
    plan::choose(disks, &disks::followed(wish))
}

#[cfg(test)]
mod tests;
