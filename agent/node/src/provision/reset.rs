//! A reset. Right before the restart, what is to be wiped is written to the boot loader's partition, and the state partition gets another
//! name. By that name the initrd has the next start wipe it before anything is mounted; it gets its own back last.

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

/// The state partition of the disk that this system runs from, by either name (image/initrd/init).
const OWN: &str = "/dev/machined/state";

/// udev's link to any device with the label of a NoCloud seed.
const SEED: &str = "/dev/machined/seed";

/// Its name, and that while it is to be wiped.
const STATE: &str = "state";
const DOOMED: &str = "state-reset";

/// What the agent has ordered, for [`run`].
const ORDER: &str = "/run/machined/reset-order";

/// The same on the boot loader's partition. Without the name it says nothing.
const RECORD: &str = "reset.json";

/// Bytes that it needs there at most.
const ROOM: u64 = 256 << 10;

/// Has the rights to look at that partition.
const CHECKS: &str = "machined-reset@check.service";

/// This machine's disks; none where they cannot be listed, which prevents only that further ones are wiped.
pub async fn storage(config: &MachineConfig, systemd: &Systemd) -> Storage {
    let unfit = systemd.start(CHECKS).await.err().map(|_| {
        format!("the boot partition cannot record a reset: machinectl logs {CHECKS} says why")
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

/// Keeps an order, for [`run`] to carry out.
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
            let order = std::fs::read(ORDER).with_context(|| format!("read {ORDER}"))?;
            let esp = Esp::mount(Path::new(esp::OWN)).await?;
            durable::replace(&esp.path().join(RECORD), &order, 0o600)
                .context("write to the boot loader's partition what is to be wiped")?;
            drop(esp);
            call_state(&disk, DOOMED).await
        }
        ResetStep::Cancel => call_state(&disk, STATE).await,
        ResetStep::Wipe => wipe::run(&disk).await,
    }
}

/// What `start` needs. It comes after the member has left etcd, too late for a refusal.
async fn check(disk: &Path) -> anyhow::Result<()> {
    state(disk).await?;
    let esp = Esp::mount(Path::new(esp::OWN)).await?;
    let room = statvfs(esp.path()).context("look at the boot partition")?;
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
