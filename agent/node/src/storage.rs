//! Disks, data volumes, swap and free space.

pub mod disk_space;
pub mod disks;
mod fsync;
pub mod host_paths;
pub mod swap;
pub mod volumes;
