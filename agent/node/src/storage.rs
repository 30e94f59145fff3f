//! Disks, the layout of the system disks, encryption, data volumes, swap and free space.

pub mod disk_space;
pub mod disks;
pub mod encryption;
mod fsync;
pub(crate) mod guard;
pub mod host_paths;
pub mod layout;
pub mod mirror;
pub(crate) mod raid;
pub mod swap;
pub(crate) mod system_disks;
pub mod volumes;
