//! OS releases: version numbers, the release manifest, and the preflight checks for upgrades and
//! rollbacks.

mod inactive_slot;
mod manifest;
mod preflight;
mod rollback;

pub use inactive_slot::{BootRefusal, SlotBootContext};
pub use manifest::{
    BootSpec, MANIFEST_FORMAT, ManifestViolation, PartDestination, ReleaseManifest,
    ReleaseManifestError, ReleasePart, TargetPartition,
};
pub use preflight::{PreflightContext, insufficient_space_message, preflight_failures};
pub use rollback::{LastUpgradeTrial, OsSlots, RollbackError};
