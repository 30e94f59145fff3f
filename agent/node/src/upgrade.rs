//! A/B upgrades: staging a release, boot entries, the trial boot, and the requests that a rollout makes.

pub mod boot_loader;
pub mod extension_boot;
pub mod kernel_arguments;
pub mod release;
pub mod rollout;
pub mod trial;
