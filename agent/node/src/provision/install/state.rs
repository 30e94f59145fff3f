//! Mounts the state partition of the target disk and stores the machine's first config in its
//! ledger.

use std::path::Path;

use anyhow::Context;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::sync_time;
use crate::boot;
use crate::durable;
use crate::ledger::{Acceptance, Ledger};
use crate::paths;

/// The temporary mount point of the state partition.
const PLACE: &str = "/run/machined/state";

/// Stores the first config on the state partition. If the machine will run etcd, also measures the
/// disk's sync latency and returns a report. Blocks the thread.
pub fn keep(partition: &Path, accepted: Acceptance) -> anyhow::Result<Option<String>> {
    let member = accepted.bundle.config.has_etcd_member();
    mounted(partition, MountFlags::empty(), |place| {
        // The measurement is informational, so a failure does not stop the install.
        let speed = member.then(|| sync_time::measure(place).ok()).flatten();
        give(place, accepted).map(|()| speed)
    })
}

/// Mounts a state partition read-only while `reader` runs. After a power failure the mount replays
/// the file system journal, as a boot would. Blocks the thread.
pub fn read<T>(
    partition: &Path,
    look: impl FnOnce(&Path) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    mounted(partition, MountFlags::RDONLY, look)
}

/// Mounts a state partition while `work` runs. Blocks.
pub fn mounted<T>(
    partition: &Path,
    flags: MountFlags,
    work: impl FnOnce(&Path) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let place = Path::new(PLACE);
    std::fs::create_dir_all(place).with_context(|| format!("cannot create directory {PLACE}"))?;
    let flags = flags | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount(partition, place, c"ext4", flags, None)
        .with_context(|| format!("cannot mount {}", partition.display()))?;
    let done = work(place);
    let unmounted = unmount(place, UnmountFlags::empty());
    let done = done?;
    unmounted.with_context(|| format!("cannot unmount {}", partition.display()))?;
    Ok(done)
}

/// Writes the first config, the seed's network config and the audit log to the state partition
/// mounted at `var`.
pub fn give(var: &Path, accepted: Acceptance) -> anyhow::Result<()> {
    let folder = paths::below(var, paths::STATE);
    durable::make_directories(&var.join("lib")).context("cannot create the directories on the state partition")?;
    durable::make_directory(&folder, 0o700).context("cannot create the directories on the state partition")?;
    // The installed machine has a config, so it does not read the seed again.
    if let Ok(network) = std::fs::read(paths::SEED_NETWORK) {
        durable::replace(&paths::below(var, paths::SEED_NETWORK), &network, 0o600)
            .context("cannot copy the seed's network-config to the state partition")?;
    }
    let ledger = Ledger::open(&paths::below(var, paths::LEDGER), boot::clock())?;
    ledger.accept(accepted)?;
    // The audit log records who requested the install, but so far it exists only in memory.
    if let Ok(written) = std::fs::read(paths::AUDIT_LOG) {
        durable::replace(&paths::below(var, paths::AUDIT_LOG), &written, 0o600)
            .context("cannot copy the audit log to the state partition")?;
    }
    Ok(())
}
