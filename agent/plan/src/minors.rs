//! Which minors of Kubernetes and etcd a machine runs. An image may have several; a machine that has been in a cluster keeps those that it
//! ran, whatever image and config say later, until a rollout raises them one part after the other (docs/decisions/0025).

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
