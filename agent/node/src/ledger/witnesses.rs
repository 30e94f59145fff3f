//! Who answered before a machine's network was changed. Until they answer again the change has to prove itself: without them
//! nobody could take it back.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{LedgerError, io};
use crate::durable;

const VERSION: u32 = 1;

/// Neighbours that a machine with a network hears from.
pub type Witnesses = machine_plan::starts::Heard;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Kept {
    version: u32,
    ipv4: bool,
    ipv6: bool,
    control_plane: bool,
}

/// Beside the generation's own file. What is damaged asks for nothing.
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
