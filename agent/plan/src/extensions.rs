//! System extensions: signed images that are merged over `/usr` at boot (docs/decisions/0029).
//!
//! An extension is built for one *level*, which identifies the Debian base of an OS image. Each build
//! has an *ID*, the digest of its manifest. An [`ExtensionSet`] names one build of each extension, and
//! belongs to a boot entry. [`ExtensionState`] is a machine's view of all this, and makes the decisions.

mod checks;
mod manifest;
mod records;
mod retention;
mod set;
mod state;
pub mod storage;
#[cfg(test)]
mod tests;

pub use checks::{ExtensionCheck, ExtensionHealth};
pub use manifest::{
    ExtensionImage, ExtensionManifest, ExtensionManifestError, MAX_MANIFEST_BYTES, RuntimeHandler,
    describe_incompatibility,
};
pub use records::{
    ActivatedExtension, ActivationAttempts, ActivationReport, ExtensionTrial, StoredExtension,
    WorkingSet,
};
pub use retention::insufficient_space_for_extension;
pub use set::{ExtensionSet, MissingExtensions, choose_builds, is_extension_id};
pub use state::{ExtensionFacts, ExtensionState};

/// The systemd unit that merges and activates the extensions.
pub const EXTENSIONS_UNIT: &str = "machined-extensions.service";

/// The file with the set that [`EXTENSIONS_UNIT`] merges if the boot entry names none.
pub const DEFAULT_SET_FILE: &str = "/etc/machined-extensions/default-set";

/// The prefix of the node label that each active extension gets. The value is its version.
pub const EXTENSION_LABEL_PREFIX: &str = "extensions.machined/";

/// The key of the taint of a node that lacks an extension. A worker may not change its own taints, so
/// it sets an annotation with this key, and a control plane adds or removes the taint.
pub const MISSING_EXTENSION_TAINT: &str = "machined/extension-missing";
