//! Stores which peers responded before a network change. The change is on trial until they respond
//! again, because nobody could revert it on an unreachable machine.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{LedgerError, io_error};
use crate::durable;

const VERSION: u32 = 1;

/// Which peers respond to this machine: an IPv4 gateway, an IPv6 gateway and a control plane.
pub type RespondingPeers = machine_plan::health::snapshot::GatewayAndPeerReachability;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredPeers {
    version: u32,
    ipv4: bool,
    ipv6: bool,
    control_plane: bool,
}

/// Reads the trial file that accompanies a generation. A damaged file means that there is no trial.
pub(super) fn read(path: &Path) -> Option<RespondingPeers> {
    let bytes = std::fs::read(path).ok()?;
    let stored: StoredPeers = serde_json::from_slice(&bytes).ok()?;
    let peers = RespondingPeers {
        ipv4: stored.ipv4,
        ipv6: stored.ipv6,
        control_plane: stored.control_plane,
    };
    (stored.version == VERSION && peers.any_gateway_or_peer_reachable()).then_some(peers)
}

pub(super) fn write(path: &Path, peers: RespondingPeers) -> Result<(), LedgerError> {
    let stored = StoredPeers {
        version: VERSION,
        ipv4: peers.ipv4,
        ipv6: peers.ipv6,
        control_plane: peers.control_plane,
    };
    let bytes = serde_json::to_vec(&stored).map_err(|e| io_error("encode", path)(e.into()))?;
    durable::write_atomically(path, &bytes, 0o600).map_err(io_error("write", path))
}
