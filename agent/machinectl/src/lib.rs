//! `machinectl`, the command-line client that manages machined nodes from a workstation.
//!
//! `main` parses the command line defined in [`args`] and calls [`run`]. Everything else is in this
//! library, so that tests can use it.
//!
//! `println!` and `eprintln!` panic on a closed pipe, so they are forbidden; use [`tell!`] and
//! [`files::print_to_stdout`].
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod architecture;
pub mod args;
mod charts;
pub mod client;
pub mod cluster_file;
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
pub mod key_redaction;
pub mod kubeconfig;
pub mod live;
pub mod name;
pub mod output;
pub mod secrets_file;
pub mod session;
mod signed_archive;
mod streams;
pub mod target;
mod time;
mod tls;
mod tls_error;
pub mod typos;
pub mod wait;
mod wrong_download;

pub use commands::run;
use machine_cluster::command;
