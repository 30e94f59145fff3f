//! The machine's interfaces and routes, and checks of its connectivity.

pub mod ethernet;
pub mod interfaces;
pub(crate) mod links;
pub(crate) mod proxy;
pub mod reachability;
pub mod routes;
pub mod seed;
pub(crate) mod stable_address;
pub(crate) mod tunnel;
