//! Adapters for the control plane machine that leads a rollout: the rollout record, queries of the
//! cluster and its machines, and the cached release.

pub mod cluster;
mod kept;
pub mod record;
mod remote;
mod seal;

pub use kept::{Changing, Kept, Release};
pub use remote::Machines;

#[cfg(test)]
mod tests {
    mod real;
}
