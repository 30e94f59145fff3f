//! Decides which data a reinstall keeps and which data a reset erases.

pub mod reinstall;
pub mod reset;
