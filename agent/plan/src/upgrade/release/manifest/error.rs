//! The errors of parsing and validating a release manifest.

use super::{MANIFEST_FORMAT, PRODUCT};
use crate::formats::os_version::OsVersion;

/// A release manifest cannot be used by this agent.
#[derive(Debug, thiserror::Error)]
pub enum ReleaseManifestError {
    #[error("cannot parse the release manifest: {error}")]
    MalformedHeader { error: serde_json::Error },
    #[error("the file is a release of {product}, not of {PRODUCT}")]
    WrongProduct { product: String },
    #[error(
        "release {version} has manifest format {format}, but this machine's agent supports only \
         format {MANIFEST_FORMAT}: upgrade to an intermediate release first"
    )]
    UnsupportedFormat { version: OsVersion, format: u32 },
    #[error("cannot parse the manifest of release {version}: {error}")]
    Malformed {
        version: OsVersion,
        error: serde_json::Error,
    },
    #[error("release {version} has an invalid manifest: {why}")]
    Invalid {
        version: OsVersion,
        why: ManifestViolation,
    },
}

/// A validation rule that a well-formed release manifest breaks.
#[derive(Debug, thiserror::Error)]
pub enum ManifestViolation {
    #[error(
        "the minimum allowed version {minimum} is higher than the release's own version {version}"
    )]
    MinimumAboveVersion {
        minimum: OsVersion,
        version: OsVersion,
    },
    #[error("release part {part} has an invalid SHA-256 digest or a size of zero")]
    InvalidDigestOrSize { part: String },
    #[error("{part:?} is not a valid name for a release part")]
    InvalidPartName { part: String },
    #[error("release part {part} has an invalid partition type, ID or name")]
    InvalidPartition { part: String },
    #[error("release part {part} has an invalid path on the EFI system partition")]
    InvalidPath { part: String },
    #[error("the manifest has duplicate part names, or no part for a partition")]
    InvalidPartList,
    #[error(
        "the kernel image is not among the release's parts, or the kernel arguments contain control characters"
    )]
    InvalidBootEntry,
}
