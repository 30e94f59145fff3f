//! Renders the config's disk settings for the systemd units that manage the disks.

use machine_config::{ClusterSecrets, MachineConfig};
use machine_pki::Secret;

use crate::render::files::RenderedFile;
use crate::storage::mirror::rebuild::RebuildDiskSelectors;

/// The file from which the mount unit reads the list of data volumes.
pub const VOLUMES_FILE: &str = "/etc/machined/volumes.json";

/// Renders the list of data volumes, or returns `None` if the config has no volumes.
pub(super) fn render_volumes_file(config: &MachineConfig) -> Option<RenderedFile> {
    let volumes = config.data_volumes();
    let text = serde_json::to_string_pretty(volumes).ok();
    let text = text.filter(|_| !volumes.is_empty())?;
    Some(RenderedFile::world_readable(
        VOLUMES_FILE,
        format!("{text}\n"),
    ))
}

/// The file from which `machined-mirror.service` reads which empty disks it may use.
pub const MIRROR_SELECTORS_FILE: &str = "/etc/machined-mirror/selectors.json";

/// Renders the selectors for replacement disks, or returns `None` if the config has no mirror.
pub(super) fn render_mirror_selectors_file(config: &MachineConfig) -> Option<RenderedFile> {
    let text = serde_json::to_string_pretty(&RebuildDiskSelectors::from_config(config)?).ok()?;
    Some(RenderedFile::world_readable(
        MIRROR_SELECTORS_FILE,
        format!("{text}\n"),
    ))
}

/// The file from which the units that manage encrypted volumes read the machine's hostname and
/// recovery key, on one line each.
pub const RECOVERY_KEY_FILE: &str = "/etc/machined-encryption/recovery-key";

/// Renders the recovery key, or returns `None` if the config has no disk encryption.
pub(crate) fn render_recovery_key_file(
    config: &MachineConfig,
    secrets: &ClusterSecrets,
) -> Option<RenderedFile> {
    let own = secrets.disk_recovery.machine_key.as_ref();
    let own = own.filter(|_| config.encrypts_disks())?;
    let text = [&own.hostname, "\n", own.key.passphrase().expose(), "\n"].concat();
    Some(RenderedFile::secret(RECOVERY_KEY_FILE, Secret::new(text)))
}
