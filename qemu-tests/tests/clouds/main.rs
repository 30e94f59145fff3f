//! Tests cloud metadata against mocks. Needs root.
//!
//! Every test has its own network namespace without a route out, and every client is given the
//! mock's example address. No test may send a packet to a vendor's real address, even in a namespace.

mod booted;
mod cloud_init;
mod daemon;
mod mock;
mod network;
mod platform;
mod process;
