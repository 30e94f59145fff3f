//! Where the agent keeps its state. These names are part of the stored format: every later release must find its files here.

use std::path::{Path, PathBuf};

/// The agent's folder on the state partition.
pub const STATE: &str = "/var/lib/machined";
/// Config generations, etcd membership and the operations that outlast a reboot.
pub const LEDGER: &str = "/var/lib/machined/ledger";
/// Every call of the machine API that changed something or was refused.
pub const AUDIT_LOG: &str = "/var/lib/machined/audit.log";
/// The machine API identity of a machine that does not have the CA's key.
pub const IDENTITY: &str = "/var/lib/machined/identity.pem";
/// The record of the last trial boot.
pub const TRIAL_RECORD: &str = "/var/lib/machined/trial";
/// A received release until it is written to the inactive slot, and its manifest afterwards.
pub const STAGED_RELEASE: &str = "/var/lib/machined/release";
/// The release that a control plane distributes during a rollout.
pub const ROLLOUT_RELEASE: &str = "/var/lib/machined/rollout";
/// Verified etcd backups.
pub const BACKUPS: &str = "/var/lib/machined/backups";
/// The `network-config` of the NoCloud seed, as UTF-8.
pub const SEED_NETWORK: &str = "/var/lib/machined/seed-network-config";

/// Notes that last for one boot, such as the inputs that each unit was started with.
pub const NOTES: &str = "/run/machined";
/// Exists while the machine prepares to go down. The machine then gives up the virtual IP.
pub const LEAVING: &str = "/run/machined/leaving";

/// Translates a path below `/var` for a state partition that is mounted at `mount`, as it is during an install.
pub fn below(mount: &Path, path: &str) -> PathBuf {
    mount.join(path.trim_start_matches("/var/"))
}

pub(crate) fn note(name: &str) -> PathBuf {
    Path::new(NOTES).join(name)
}

pub(crate) fn unit_note(unit: &str) -> PathBuf {
    note("units").join(unit)
}
