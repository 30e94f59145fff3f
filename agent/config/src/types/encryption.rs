//! How a machine with encrypted disks unlocks them.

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
