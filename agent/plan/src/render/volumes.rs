//! Renders the list of data volumes for the systemd unit that mounts them.

use machine_config::MachineConfig;

use crate::files::RenderedFile;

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
