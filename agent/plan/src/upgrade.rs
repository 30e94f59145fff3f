//! Decisions about one machine's upgrade: releases, boot entries, the trial boot and minor versions.

pub mod boot_entries;
pub mod kernel_image;
pub mod minor_versions;
pub mod mirrored_boot_entries;
pub mod release;
pub mod trial;
