//! Mounts the state partition of the target disk and stores the machine's first config in its
//! ledger.

use std::path::Path;

use anyhow::Context;
use machine_config::{NetworkSettings, SeedNetwork};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use serde::{Deserialize, Serialize};

use super::sync_time;
use crate::boot;
use crate::durable;
use crate::ledger::{ConfigSubmission, Ledger};
use crate::paths;

/// The temporary mount point of the state partition.
const MOUNT_POINT: &str = "/run/machined/state";

/// The files that a machine without a config has written, and that its new state volume needs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PreInstallFiles {
    /// The seed's network config. A machine that has a config does not read the seed again.
    seed_network: Option<String>,
    /// The audit log, which records who sent the config.
    audit_log: Option<String>,
    /// The cloud instance's metadata.
    #[serde(skip_serializing_if = "Option::is_none")]
    platform: Option<String>,
}

impl PreInstallFiles {
    /// Returns the seed's network, which is empty if the machine had no seed.
    pub fn seed_network(&self) -> NetworkSettings {
        let text = self.seed_network.as_ref();
        text.map(|text| SeedNetwork::from_stored(text.as_bytes()).settings)
            .unwrap_or_default()
    }

    /// Reads the files from the running system.
    pub fn read() -> Self {
        Self {
            seed_network: std::fs::read_to_string(paths::SEED_NETWORK_CONFIG_FILE).ok(),
            audit_log: std::fs::read_to_string(paths::AUDIT_LOG).ok(),
            platform: std::fs::read_to_string(paths::PLATFORM_RECORD_FILE).ok(),
        }
    }
}

/// Stores the first config on the state partition. If the machine will run etcd, also measures the
/// disk's sync latency and returns a report. Blocks the thread.
pub fn store_first_config(
    partition: &Path,
    accepted: ConfigSubmission,
    carried: &PreInstallFiles,
) -> anyhow::Result<Option<String>> {
    let runs_etcd = accepted.bundle.config.has_etcd_member();
    with_mounted_state(partition, MountFlags::empty(), |mount_point| {
        // The measurement is informational, so a failure does not stop the install.
        let speed = runs_etcd
            .then(|| sync_time::measure_sync_latency(mount_point).ok())
            .flatten();
        write_initial_state(mount_point, accepted, carried).map(|()| speed)
    })
}

/// Mounts a state partition read-only while `reader` runs. After a power failure the mount replays
/// the file system journal, as a boot would. Blocks the thread.
pub fn with_read_only_state<T>(
    partition: &Path,
    reader: impl FnOnce(&Path) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    with_mounted_state(partition, MountFlags::RDONLY, reader)
}

/// Mounts a state partition while `work` runs. Blocks the thread.
pub fn with_mounted_state<T>(
    partition: &Path,
    flags: MountFlags,
    work: impl FnOnce(&Path) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mount_point = Path::new(MOUNT_POINT);
    std::fs::create_dir_all(mount_point)
        .with_context(|| format!("cannot create directory {MOUNT_POINT}"))?;
    let flags = flags | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount(partition, mount_point, c"ext4", flags, None)
        .with_context(|| format!("cannot mount {}", partition.display()))?;
    let result = work(mount_point);
    let unmounted = unmount(mount_point, UnmountFlags::empty());
    let result = result?;
    unmounted.with_context(|| format!("cannot unmount {}", partition.display()))?;
    Ok(result)
}

/// Writes the first config, the seed's network config and the audit log to the state partition
/// mounted at `var`.
pub fn write_initial_state(
    var: &Path,
    accepted: ConfigSubmission,
    carried: &PreInstallFiles,
) -> anyhow::Result<()> {
    let dir = paths::path_under_state_mount(var, paths::STATE_DIR);
    durable::make_directories(&var.join("lib"))
        .context("cannot create /var/lib on the newly installed state partition")?;
    durable::make_directory(&dir, 0o700).context(
        "cannot create the agent's state directory on the newly installed state partition",
    )?;
    if let Some(network) = &carried.seed_network {
        durable::write_atomically(
            &paths::path_under_state_mount(var, paths::SEED_NETWORK_CONFIG_FILE),
            network.as_bytes(),
            0o600,
        )
        .context("cannot copy the seed's network-config to the state partition")?;
    }
    if let Some(record) = &carried.platform {
        durable::write_atomically(
            &paths::path_under_state_mount(var, paths::PLATFORM_RECORD_FILE),
            record.as_bytes(),
            0o600,
        )
        .context("cannot copy the cloud metadata to the state partition")?;
    }
    let ledger = Ledger::open(
        &paths::path_under_state_mount(var, paths::LEDGER_DIR),
        boot::ledger_clock_fn(),
    )?;
    ledger.store_config(accepted)?;
    if let Some(written) = &carried.audit_log {
        durable::write_atomically(
            &paths::path_under_state_mount(var, paths::AUDIT_LOG),
            written.as_bytes(),
            0o600,
        )
        .context("cannot copy the installer's audit log to the newly installed state partition")?;
    }
    Ok(())
}
