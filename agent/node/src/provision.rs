//! The start and the end of a machine's life: its first config, the install and the reset.

pub mod install;
pub mod reset;
pub mod sources;
