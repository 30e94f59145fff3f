//! The implementation for Linux hosts.

mod boot_files;
mod boot_loader;
mod cgroups;
mod console;
mod disk;
mod forward;
mod helper;
mod init;
mod launcher;
mod mount_service;
mod network;
mod programs;
mod requirements;
mod sys;
mod volume;

use std::process::ExitCode;

pub use launcher::{clean_up_machine, start_machine};
pub use network::start_network;
pub use requirements::missing_requirements;

/// Runs the helper process that the arguments after [`crate::HELPER_ARGUMENT`] name. The process
/// must have a single thread.
pub fn run_helper(arguments: &[String]) -> ExitCode {
    let result = match arguments.first().map(String::as_str) {
        Some(launcher::ROLE) => launcher::run().map(|()| ExitCode::SUCCESS),
        Some(network::ROLE) => network::run().map(|()| ExitCode::SUCCESS),
        Some(launcher::START_ROLE) => {
            launcher::start_from_stdin(&arguments[1..]).map(|()| ExitCode::SUCCESS)
        }
        Some(init::ROLE) => init::run(&arguments[1..]),
        _ => Err(anyhow::anyhow!("unknown helper process {arguments:?}")),
    };
    result.unwrap_or_else(|error| {
        helper::log(format_args!("{error:#}"));
        helper::report_to_caller(&format!("{error:#}"));
        ExitCode::FAILURE
    })
}
