//! Gives a locked machine the network of its config.
//!
//! systemd-networkd needs neither `/var` nor `sysinit.target`, so it runs on a locked machine, with the
//! image's DHCP default. D-Bus does not run yet, and `systemctl` uses systemd's private socket instead.
//! The files get the paths that the agent renders later, so the agent takes them over without
//! interrupting a link, and removes those that are outdated.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use machine_plan::render::files::RenderedFile;
use machine_plan::storage::encryption::tang::{NETWORKD_DIR, NetworkFiles};

use crate::files;
use crate::host::programs;

/// Exists once a sealed network has been started in this boot. The second volume keeps that network.
const STARTED_FILE: &str = "/run/machined-tang/network-started";

const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(120);

/// Configures the network once per boot, without waiting for the links. After a failure, the next call
/// tries again, and DHCP may lead to a server meanwhile.
pub(crate) async fn start(network: &NetworkFiles) {
    if network.is_empty() || is_started() {
        return;
    }
    if let Err(error) = configure(network).await {
        tracing::error!("cannot configure the network for the Tang servers: {error:#}");
    }
}

/// Whether a sealed network has replaced the image's default in this boot.
pub(crate) fn is_started() -> bool {
    Path::new(STARTED_FILE).exists()
}

async fn configure(network: &NetworkFiles) -> anyhow::Result<()> {
    for (name, text) in network {
        // Any system that boots on this machine can seal a file name to its TPM.
        ensure!(!name.contains('/'), "{name:?} is not a file name");
        files::write_atomically(&RenderedFile::world_readable(
            format!("{NETWORKD_DIR}{name}"),
            text.as_str(),
        ))?;
    }
    // A start that is in progress may have read the directory already, so a reload follows it.
    for verb in ["start", "reload"] {
        programs::run(
            "systemctl",
            &[verb, "systemd-networkd.service"],
            "",
            SYSTEMCTL_TIMEOUT,
        )
        .await?;
    }
    Ok(files::truncate_per_boot_note(Path::new(STARTED_FILE))?)
}
