//! Records the uptime at which the agent removed the API server's manifest, so that the planner can
//! limit its wait for the API server to stop. The record survives a restart of the agent.

use std::path::{Path, PathBuf};
use std::time::Duration;

use machine_plan::render::STATIC_POD_DIR;

use crate::paths::per_boot_note_path;
use crate::{NodeError, boot, files};

fn note_path() -> PathBuf {
    per_boot_note_path("api-server-manifest-removed")
}

/// Records the current uptime if `path`, which is about to be removed, is the API server's manifest.
pub(crate) fn record_if_api_server_manifest(path: &str) -> Result<(), NodeError> {
    if Path::new(path) != Path::new(STATIC_POD_DIR).join("kube-apiserver.yaml") {
        return Ok(());
    }
    files::write_per_boot_note(&note_path(), &boot::uptime().as_secs().to_string())
}

/// Returns the uptime of the last removal in this boot, if there was one.
pub(crate) fn manifest_removed_at() -> Option<Duration> {
    let seconds = files::read_per_boot_note(&note_path())?;
    seconds.parse().ok().map(Duration::from_secs)
}
