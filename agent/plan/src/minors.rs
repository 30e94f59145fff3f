//! Determines which minor versions of Kubernetes and etcd a machine runs.
//!
//! An image may bundle several minor versions. Once a machine has been in a cluster, it keeps the
//! minor versions that it ran, regardless of later images and configs, until a rollout upgrades
//! them one component at a time (docs/decisions/0025).

mod copy;
mod image;
mod pins;
mod raise;
pub mod skew;
#[cfg(test)]
mod tests;
mod trial;

pub use copy::{FreshCopy, fresh_copy};
pub use image::{Has, Image, minor_of};
pub use pins::{Misfit, Pins};
pub use raise::{Minors, Part, Raise, Runs};
pub use trial::api_server_evidence;
