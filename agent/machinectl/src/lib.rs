//! The command line for a workstation. `main` calls [`run`]; everything else is
//! here so that tests reach it.
//!
//! `println!` and its like end the program where nobody reads; see [`tell!`] and [`files::print`].
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod args;
pub mod client;
pub mod cluster;
mod commands;
pub mod context;
mod dashboard;
pub mod documents;
mod encrypted;
pub mod enrol;
mod explain;
pub mod foreign_commands;

pub mod failure;
mod fetch;
pub mod files;
pub mod fleet;
pub mod identity;
pub mod kubeconfig;
pub mod name;
pub mod output;
pub mod session;
pub mod slips;
mod streams;
pub mod target;
mod time;
mod tls;
mod tls_error;
pub mod wait;

pub use commands::run;
