//! Who answered before a machine's network was changed. Until they answer again the change has to prove itself: without them
//! nobody could take it back.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{LedgerError, io};
use crate::durable;

const VERSION: u32 = 1;

/// Neighbours that a machine with a network hears from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Witnesses {
    /// A gateway of a default route, for IPv4.
    pub ipv4: bool,
    /// The same for IPv6: neither stands for the other.
    pub ipv6: bool,
    /// Another control plane.
    pub control_plane: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Kept {
    version: u32,
    ipv4: bool,
    ipv6: bool,
    control_plane: bool,
}

impl Witnesses {
    /// Whether there is anybody.
    pub fn any(self) -> bool {
        self.ipv4 || self.ipv6 || self.control_plane
    }

    /// Those of `before` that are missing now, for a person; empty where none is.
    pub fn missing(self, before: Self) -> &'static str {
        match self {
            _ if before.ipv4 && !self.ipv4 => "no IPv4 gateway answers",
            _ if before.ipv6 && !self.ipv6 => "no IPv6 gateway answers",
            _ if before.control_plane && !self.control_plane => "no other control plane answers",
            _ => "",
        }
    }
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
