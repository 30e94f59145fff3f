//! Renders the config's disk settings for the systemd units that manage the disks.

use machine_config::{ClusterSecrets, MachineConfig, NetworkSettings};
use machine_pki::Secret;

use crate::render::files::RenderedFile;
use crate::render::network::network_files;
use crate::storage::encryption::tang::{NETWORKD_DIR, TangSettings};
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

/// The file from which the units that manage encrypted volumes read the [`TangSettings`].
pub const TANG_SETTINGS_FILE: &str = "/etc/machined-encryption/tang.json";

/// Returns the config's Tang servers and the network that leads to them, or `None` without servers.
pub fn tang_settings(
    config: &MachineConfig,
    seed_network: &NetworkSettings,
) -> Option<TangSettings> {
    if config.tang_servers().is_empty() {
        return None;
    }
    let files = network_files(&config.network().with_cloud_init_fallback(seed_network));
    let network = files.iter().filter_map(|file| {
        let name = file.path.strip_prefix(NETWORKD_DIR)?;
        Some((name.to_owned(), file.content.expose().to_owned()))
    });
    Some(TangSettings {
        servers: config.tang_servers().to_vec(),
        network: network.collect(),
    })
}

pub(crate) fn render_tang_settings_file(
    config: &MachineConfig,
    seed_network: &NetworkSettings,
) -> Option<RenderedFile> {
    let text = serde_json::to_string_pretty(&tang_settings(config, seed_network)?).ok()?;
    Some(RenderedFile::root_only(TANG_SETTINGS_FILE, text))
}
