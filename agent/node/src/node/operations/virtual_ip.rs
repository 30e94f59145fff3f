//! Releases the virtual IP before any service behind it stops.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use machine_config::MachineConfig;
use machine_plan::render::nft_set_name_for_draining_vips;

use crate::files;
use crate::host::programs;
use crate::network::interfaces;
use crate::paths::SHUTDOWN_MARKER_FILE;

/// How long to wait for keepalived to release the virtual IP.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long new connections are dropped before the virtual IP moves, so that requests on
/// short-lived connections can finish. Persistent connections break regardless. A dropped client is
/// not refused: TCP retransmits after one second, and by then another machine has the address.
const CONNECTION_DRAIN_TIME: Duration = Duration::from_millis(500);

/// The nftables timeout after which new connections are accepted again, in case the virtual IP does
/// not move.
const BLOCK_EXPIRY: &str = "3s";

/// The timeout for the `nft` command.
const NFT_TIMEOUT: Duration = Duration::from_secs(2);

/// This machine could not give up the virtual IP.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandoverError {
    #[error(transparent)]
    WriteMarker(#[from] crate::NodeError),
    #[error(
        "timed out waiting for keepalived to release the address: this machine still holds the virtual IP {address}"
    )]
    StillHeld { address: IpAddr },
}

/// Hands the virtual IP to another machine, while the local API server keeps running for the
/// clients that used it.
pub(super) async fn hand_over_virtual_ip(config: &MachineConfig) -> Result<(), HandoverError> {
    let Some(virtual_ip) = config.virtual_ip() else {
        return Ok(());
    };
    let held = || interfaces::holds_virtual_ip(config);
    // Connections do not follow the address, so a request in flight would be lost. If new
    // connections cannot be blocked, as on a machine without the firewall rules, the address is
    // released anyway.
    let mut blocked = held();
    for address in config.virtual_ips().filter(|_| held()) {
        if let Err(error) = block_new_connections(address).await {
            tracing::info!(
                "releasing the virtual IP {address} without blocking new connections first: {error:#}"
            );
            blocked = false;
        }
    }
    if blocked {
        tokio::time::sleep(CONNECTION_DRAIN_TIME).await;
    }
    files::write_per_boot_note(Path::new(SHUTDOWN_MARKER_FILE), "")?;
    let released = async {
        while held() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let released = tokio::time::timeout(RELEASE_TIMEOUT, released).await;
    released.map_err(|_| HandoverError::StillHeld {
        address: virtual_ip.address,
    })
}

/// Makes the firewall drop new connections to this address until the entry expires.
async fn block_new_connections(address: IpAddr) -> anyhow::Result<()> {
    let element = format!("{{ {address} timeout {BLOCK_EXPIRY} }}");
    let set = nft_set_name_for_draining_vips(address.is_ipv4());
    let args = ["add", "element", "inet", "machined", set, &element];
    programs::run("/usr/sbin/nft", &args, "", NFT_TIMEOUT)
        .await
        .map(drop)
}
