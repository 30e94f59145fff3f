//! Provisions and deprovisions a machine: finds its first config, installs it to disk, sets up and
//! starts its mirror, and resets it.

pub mod install;
pub mod mirror_boot;
pub mod mirror_setup;
pub mod reset;
pub mod sources;
