//! Determines which minor versions of Kubernetes and etcd a machine runs.
//!
//! An image may bundle several minor versions. Once a machine has been in a cluster, it keeps the
//! minor versions that it ran, regardless of later images and configs, until a rollout upgrades
//! them one component at a time (docs/decisions/0025).

mod component;
mod image;
mod pins;
mod pre_upgrade_backup;
pub mod skew;
#[cfg(test)]
mod tests;

pub use component::{
    DesiredAndRunningMinor, MinorUpgrade, MinorVersionStatus, ParseMinorVersionError,
    UnknownComponentError, VersionedComponent,
};
pub use image::{BundledMinorVersions, DEFAULT_EMBEDDED_ETCD_MINOR, OsImageVersions};
pub use pins::{KubernetesVersionMismatch, PinnedVersions};
pub use pre_upgrade_backup::{PreUpgradeBackupState, pre_upgrade_backup_state};
