//! Stores, transfers, merges and checks system extensions. `machine_plan::extensions` makes the
//! decisions, and `upgrade::extension_boot` ties a set of extensions to a boot entry.

mod activate;
mod health;
mod merge;
mod messages;
mod records;
mod storage;
mod store;
#[cfg(test)]
mod tests;
mod transfer;
mod verify;

pub(crate) use activate::activate;
pub use health::{extension_conditions, sample_extension_health};
pub(crate) use messages::report_from_proto;
pub use messages::{build_from_proto, build_to_proto, status_to_proto};
pub use records::RebootRequest;
pub(crate) use storage::write_storage_settings;
pub use storage::{run_storage_monitor, storage_conditions};
pub use store::{ExtensionStore, Receipt, ReceiveExtensionError};
pub use transfer::{ExtensionPeer, image_chunk};
pub use verify::{TrustedKeys, VerifiedExtension};
