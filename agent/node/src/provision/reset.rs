//! Resets a machine by wiping its disks in the next boot.
//!
//! Just before the reboot, the list of disks to wipe is written to the EFI system partition and the
//! state partition is renamed. The initrd sees that name and has the partition wiped before
//! anything is mounted. The original name is restored last.

pub mod node;
pub mod not_wiped;
mod wipe;

use std::path::Path;

use anyhow::{Context, ensure};
use machine_config::MachineConfig;
use machine_plan::render::ETCD_DATA;
use machine_plan::reset::{Storage, Wipe};
use rustix::fs::{StatVfsMountFlags, statvfs};

use crate::host::systemd::Systemd;
use crate::storage::disks;
use crate::storage::disks::table::{self, Entry};
use crate::upgrade::boot_loader::esp::{self, Esp};
use crate::{durable, files};

/// The state partition of the running system's disk, under either of its partition names
/// (image/initrd/init).
const OWN: &str = "/dev/machined/state";

/// udev's link to any device with the label of a NoCloud seed.
const SEED: &str = "/dev/machined/seed";

/// The normal GPT name of the state partition.
const STATE: &str = "state";
/// The GPT name of the state partition while a wipe is pending.
const DOOMED: &str = "state-reset";

/// The file in which the agent passes the wipe request to [`run`].
const ORDER: &str = "/run/machined/reset-order";

/// The copy of the wipe request on the EFI system partition. It has no effect unless the state
/// partition has been renamed.
const RECORD: &str = "reset.json";

/// The free space, in bytes, that the record needs on the EFI system partition.
const ROOM: u64 = 256 << 10;

/// The privileged unit that checks the EFI system partition.
const CHECKS: &str = "machined-reset@check.service";

/// Collects the disk information needed to plan a reset. If the disks cannot be listed, the list is
/// empty, which only prevents wiping additional disks.
pub async fn storage(config: &MachineConfig, systemd: &Systemd) -> Storage {
    let unfit = systemd.start(CHECKS).await.err().map(|_| {
        format!("cannot record a reset on the boot partition; for the cause, run: machinectl logs {CHECKS}")
    });
    let listed = disks::known_and_pod_volumes()
        .await
        .inspect_err(|error| tracing::warn!("cannot list the disks: {error:#}"));
    let etcd = config
        .volumes()
        .iter()
        .find(|volume| volume.mount_path == ETCD_DATA);
    let (disks, pod_volumes) = listed.unwrap_or_default();
    Storage {
        disks,
        pod_volumes,
        has_seed: Path::new(SEED).exists(),
        state: std::fs::canonicalize(OWN)
            .unwrap_or_default()
            .display()
            .to_string(),
        etcd: etcd.map(|volume| disks::followed(&volume.disk)),
        unfit,
    }
}

/// Stores a wipe request for [`run`] to carry out.
pub(crate) fn order(wipe: &Wipe) -> anyhow::Result<()> {
    Ok(files::set_note(
        Path::new(ORDER),
        &serde_json::to_string(wipe)?,
    )?)
}

/// A privileged step of a reset. The agent runs the first three as instances of `machined-reset@.service`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetStep {
    /// Checks that `Start` can succeed.
    Check,
    /// Records the disks to wipe on the boot partition, and renames the state partition so that the next boot wipes it.
    Start,
    /// Undoes `Start`.
    Cancel,
    /// Wipes the disks, early in the next boot.
    Wipe,
}

/// Runs one step in the helper process.
pub async fn run(step: ResetStep) -> anyhow::Result<()> {
    let disk = esp::disk(Path::new(OWN))?;
    match step {
        ResetStep::Check => check(&disk).await,
        ResetStep::Start => {
            let order = std::fs::read(ORDER).with_context(|| format!("cannot read {ORDER}"))?;
            let esp = Esp::mount(Path::new(esp::OWN)).await?;
            durable::replace(&esp.path().join(RECORD), &order, 0o600)
                .context("cannot write the wipe request to the boot partition")?;
            drop(esp);
            call_state(&disk, DOOMED).await
        }
        ResetStep::Cancel => call_state(&disk, STATE).await,
        ResetStep::Wipe => wipe::run(&disk).await,
    }
}

/// Checks the preconditions of `Start` in advance. `Start` runs after the machine has left etcd,
/// which is too late to refuse the reset.
async fn check(disk: &Path) -> anyhow::Result<()> {
    state(disk).await?;
    let esp = Esp::mount(Path::new(esp::OWN)).await?;
    let room = statvfs(esp.path()).context("cannot read the free space of the boot partition")?;
    ensure!(
        !room.f_flag.contains(StatVfsMountFlags::RDONLY),
        "the boot partition is read-only"
    );
    ensure!(
        room.f_bavail.saturating_mul(room.f_frsize) >= ROOM,
        "the boot partition is full"
    );
    Ok(())
}

async fn state(disk: &Path) -> anyhow::Result<Entry> {
    let mut entries = table::read(disk).await?.into_iter();
    let found = entries.find(|entry| [STATE, DOOMED].contains(&entry.name.as_str()));
    found.with_context(|| format!("{} has no state partition", disk.display()))
}

async fn call_state(disk: &Path, name: &str) -> anyhow::Result<()> {
    match state(disk).await? {
        entry if entry.name == name => Ok(()),
        entry => entry.call(disk, name, None).await,
    }
}
