//! OS releases: version numbers, the release manifest, and the preflight checks for upgrades and
//! rollbacks.

mod inactive_slot;
mod manifest;
mod refusals;
mod rollback;
mod version;

pub use inactive_slot::{BootPreflight, BootRefusal};
pub use manifest::{FORMAT, Manifest, Part, Partition, Place, Start};
pub use refusals::{Here, no_room, refusals};
pub use rollback::{LastTrial, Slots};
pub use version::Version;
