//! What a control plane needs to lead a rollout: its record in the cluster, the cluster's machines and objects, and the release.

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
