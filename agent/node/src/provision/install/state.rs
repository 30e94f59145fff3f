//! The machine's first config, in the ledger of the disk that it is installed on.

use std::path::Path;

use anyhow::Context;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::sync_time;
use crate::boot;
use crate::durable;
use crate::ledger::{Acceptance, Ledger};
use crate::paths;

/// Where the partition is mounted meanwhile.
const PLACE: &str = "/run/machined/state";

/// Puts a config into the state partition, where the machine will look for it. Where etcd is to be on this disk, says how
/// quick that is. Blocks.
pub fn keep(partition: &Path, accepted: Acceptance) -> anyhow::Result<Option<String>> {
    let member = accepted.bundle.config.has_etcd_member();
    mounted(partition, MountFlags::empty(), |place| {
        // Good to know, and no reason to go without an install.
        let speed = member.then(|| sync_time::measure(place).ok()).flatten();
        give(place, accepted).map(|()| speed)
    })
}

/// Looks into a state partition. After a power cut its journal is played, as by any start. Blocks.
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
    std::fs::create_dir_all(place).with_context(|| format!("make {PLACE}"))?;
    let flags = flags | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount(partition, place, c"ext4", flags, None)
        .with_context(|| format!("mount {}", partition.display()))?;
    let done = work(place);
    let unmounted = unmount(place, UnmountFlags::empty());
    let done = done?;
    unmounted.with_context(|| format!("unmount {}", partition.display()))?;
    Ok(done)
}

/// The same below a folder.
pub fn give(var: &Path, accepted: Acceptance) -> anyhow::Result<()> {
    let folder = paths::below(var, paths::STATE);
    durable::make_directories(&var.join("lib")).context("make the state's folders")?;
    durable::make_directory(&folder, 0o700).context("make the state's folders")?;
    // The installed machine has a config, so it does not read the seed again.
    if let Ok(network) = std::fs::read(paths::SEED_NETWORK) {
        durable::replace(&paths::below(var, paths::SEED_NETWORK), &network, 0o600)
            .context("keep the seed's network-config")?;
    }
    let ledger = Ledger::open(&paths::below(var, paths::LEDGER), boot::clock())?;
    ledger.accept(accepted)?;
    // Who has asked for it is written down already, where nothing lasts.
    if let Ok(written) = std::fs::read(paths::AUDIT_LOG) {
        durable::replace(&paths::below(var, paths::AUDIT_LOG), &written, 0o600)
            .context("keep the audit log")?;
    }
    Ok(())
}
