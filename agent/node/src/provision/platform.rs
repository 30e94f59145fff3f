//! Reads the metadata of a cloud platform: the enrolment bundle in the user data, and the instance's
//! provider ID, hostname, zone and network.
//!
//! [`PlatformService`] is the entry point. Each platform's module has two functions, `read_instance`
//! and `read_user_data`, which `source` dispatches to.
//!
//! This module contains no vendor address. The daemon's `main` passes the addresses in a
//! [`PlatformEnvironment`], so that a test cannot reach a real metadata service.

mod aws;
mod azure;
mod conditions;
mod config_drive;
mod detect;
mod error;
mod gcp;
mod hetzner;
mod http_client;
mod instance;
mod network;
mod openstack;
mod record;
mod service;
mod source;
mod user_data;

pub use conditions::platform_conditions;
pub use detect::{PlatformEnvironment, VendorAddresses};
pub use record::{PlatformStorage, published_facts};
pub use service::PlatformService;
pub use source::Platform;

#[cfg(test)]
mod tests;
