//! Provisions and deprovisions a machine: finds its first config, installs it to disk, and resets
//! it.

pub mod install;
pub mod reset;
pub mod sources;
