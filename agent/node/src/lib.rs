//! Reads and changes the machine on which the agent runs. The decisions are made in `machine-plan`.
//!
//! The reconciler uses [`Node`]. The helper commands of `machined` call the `run` functions in [`storage`], [`upgrade`] and [`provision`].
//!
//! Modules depend on each other in one direction only, which `.ci/rooms` checks. [`node`] is at the top, and no subsystem imports it.
//! At the bottom, [`durable`] writes files so that they survive a power cut, and [`paths`] lists all stored state.

pub mod boot;
pub mod conditions;
#[cfg(test)]
mod crash_matrix;
pub mod diagnostics;
pub mod durable;
pub mod error;
pub mod etcd;
pub mod extensions;
pub mod facts;
pub mod files;
pub mod host;
pub mod kube;
pub mod ledger;
pub mod network;
pub mod node;
pub mod paths;
pub mod pki;
mod probe;
pub mod provision;
pub mod retirement;
pub mod settings_check;
pub mod storage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod time;
pub mod upgrade;

pub use error::NodeError;
pub use kube::drain::DrainPreview;
pub use node::Node;

/// A callback that records an event. Its arguments are the object that the event is about and the
/// message.
pub type EventSink = std::sync::Arc<dyn Fn(&str, String) + Send + Sync>;

#[cfg(test)]
mod tests {
    mod firewall;
    mod stored;
}
