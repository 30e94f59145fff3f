//! Local clusters of containers or QEMU virtual machines, for experiments, learning and tests.
//!
//! All of a cluster's state is in one directory. It is written before any machine starts, so that
//! `destroy` can clean up after an interrupted `create`.

pub(crate) mod add;
mod backend;
mod choose_backend;
mod cluster_file;
mod container;
pub(crate) mod create;
mod emulator;
mod forwarded;
mod image;
mod machine_files;
pub(crate) mod manage;
pub(crate) mod options;
mod plan;
mod probe;
mod process;
mod setup;
pub(crate) mod start;
mod state;
mod tpm;
mod vm;

pub(crate) use forwarded::port_forwarded_kube_api_url;
