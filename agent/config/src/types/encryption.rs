//! How a machine with encrypted disks unlocks them.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How a machine unlocks its disks at boot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DiskUnlockMethod {
    /// With a key that is sealed to the machine's TPM. The key is bound to no PCR, so an update locks the machine only if it resets the TPM.
    #[default]
    Tpm,
}

/// The validated `machine.encryption`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskUnlock {
    pub method: DiskUnlockMethod,
    /// If not empty, unlocking also needs one of these servers.
    pub servers: Vec<TangServer>,
}

/// A Tang server, and the key by which a machine recognises it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TangServer {
    pub address: SocketAddr,
    /// The SHA-256 thumbprint of the server's signing key, in base64url.
    pub thumbprint: String,
}
