//! Decisions about disks: selection, the partition layout, the RAID1 mirror and encryption.

pub mod container;
pub mod disk_health;
pub mod disk_space;
pub mod disks;
pub mod encryption;
pub mod layout;
pub mod mirror;
