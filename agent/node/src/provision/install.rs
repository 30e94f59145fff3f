//! A machine that was started from a medium gets onto its disk.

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

/// What makes partitions for etcd and the state, on every disk of ours.
const DEFINITIONS: &str = "/usr/lib/repart.d";

/// For whoever watches to hear that it is done.
const LAST_WORD: Duration = Duration::from_secs(2);

/// How much of the work is done when all is copied, in per cent.
const COPIED: u64 = 85;

/// How far an install is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Progress {
    /// There is none.
    #[default]
    None,
    /// It is under way, on this disk.
    Doing {
        /// Its device.
        device: String,
        /// What is done now.
        step: &'static str,
        /// Of the whole.
        percent: u32,
    },
    /// It has come to nothing.
    Failed(String),
    /// The machine restarts from its disk, of which there may be something to say.
    Done(String),
}

/// Installs this machine, once at a time.
pub struct Installer {
    source: InstallSource,
    heard: Tell,
    progress: watch::Sender<Progress>,
}

impl Installer {
    /// With what the medium has.
    pub fn new(source: InstallSource, heard: Tell) -> Arc<Self> {
        Arc::new(Self {
            source,
            heard,
            progress: watch::Sender::default(),
        })
    }

    /// How far it is, now and later.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Restarts the machine from a disk that it is installed on. Not if that was in vain before.
    pub async fn go_to(&self, disk: &Disk) -> anyhow::Result<bool> {
        let told = boot_entry::send_to(disk).await?;
        if told {
            restart(&self.heard).await;
        }
        Ok(told)
    }

    /// Begins, unless one is under way already: then that one goes on. Whoever watches [`Installer::progress`] hears
    /// how it ends.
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
                        &format!("is installed on {device}, and restarts from there"),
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
                    this.tell(&name, &format!("was not installed on {device}: {why}"));
                    this.progress.send_replace(Progress::Failed(why));
                }
            }
        });
    }

    /// Whether nothing else is under way; then this is.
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

    /// Tells the boot loader of kernel arguments, and the firmware of the disk.
    async fn start_from(&self, disk: &Path, arguments: &[String]) {
        // Good from the first boot on, and written down again then, if it cannot be now.
        let told = async {
            let loader = disks::partition(disk, "esp").await?;
            write::forget(&loader)?;
            kernel_arguments::install(&loader, arguments).await
        };
        if let Err(error) = told.await {
            self.tell(
                "the machine",
                &format!("starts without its kernel arguments at first: {error:#}"),
            );
        }
        if let Err(error) = boot_entry::prefer(disk).await {
            let why = format!(
                "the firmware was not told to start {} first: {error:#}",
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
    done.context("the work has not ended")?
}

async fn restart(heard: &Tell) {
    if let Err(error) = Systemd::default().reboot().await {
        boot::console(&format!("machined: turn this machine off and on: {error}"));
        heard("restart", error.to_string());
    }
}

/// Which disk a config means.
pub fn choose<'a>(disks: &'a [Disk], wish: &DiskSelector) -> Result<&'a Disk, Refusal> {
    plan::choose(disks, &disks::followed(wish))
}

#[cfg(test)]
mod tests;
