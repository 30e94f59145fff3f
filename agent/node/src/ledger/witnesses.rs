//! Stores which peers responded before a network change. The change is on trial until they respond
//! again, because nobody could revert it on an unreachable machine.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{LedgerError, io};
use crate::durable;

const VERSION: u32 = 1;

/// Which peers respond to this machine: an IPv4 gateway, an IPv6 gateway and a control plane.
pub type Witnesses = machine_plan::starts::Heard;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Kept {
    version: u32,
    ipv4: bool,
    ipv6: bool,
    control_plane: bool,
}

/// Reads the trial file that accompanies a generation. A damaged file means that there is no trial.
pub(super) fn read(path: &Path) -> Option<Witnesses> {
    let bytes = std::fs::read(path).ok()?;
    let kept: Kept = serde_json::from_slice(&bytes).ok()?;
    let witnesses = Witnesses {
        ipv4: kept.ipv4,
        ipv6: kept.ipv6,
        control_plane: kept.control_plane,
    };
    (kept.version == VERSION && witnesses.any()).then_some(witnesses)
}

pub(super) fn keep(path: &Path, witnesses: Witnesses) -> Result<(), LedgerError> {
    let kept = Kept {
        version: VERSION,
        ipv4: witnesses.ipv4,
        ipv6: witnesses.ipv6,
        control_plane: witnesses.control_plane,
    };
    let bytes = serde_json::to_vec(&kept).map_err(|e| io("encode", path)(e.into()))?;
    durable::replace(path, &bytes, 0o600).map_err(io("write", path))
}
