//! Local clusters of containers or QEMU virtual machines, for experiments, learning and tests.
//!
//! All of a cluster's state is in one directory. It is written before any machine starts, so that
//! `destroy` can clean up after an interrupted `create`.

mod add;
mod backend;
mod choose_backend;
mod cluster_file;
mod container;
mod create;
mod emulator;
mod forwarded;
mod image;
mod machine_files;
mod manage;
mod plan;
mod probe;
mod process;
mod setup;
mod start;
mod state;
mod tpm;
mod vm;

pub(crate) use forwarded::port_forwarded_kube_api_url;

use crate::args::{GlobalArgs, LocalClusterCommand};
use crate::failure::Failure;

/// Runs a `machinectl cluster` subcommand.
pub async fn run(global_args: &GlobalArgs, command: LocalClusterCommand) -> Result<(), Failure> {
    match command {
        LocalClusterCommand::Create(args) => create::create_or_resume(global_args, &args).await,
        LocalClusterCommand::Add(args) => add::run(&args).await,
        LocalClusterCommand::Stop { name, machine } => {
            manage::power_off_machines(&name, machine.as_deref()).await
        }
        LocalClusterCommand::Start(args) => start::run(global_args, &args).await,
        LocalClusterCommand::List { output } => manage::print_local_cluster_machines(output),
        LocalClusterCommand::Destroy { name } => manage::destroy_local_cluster(&name).await,
    }
}
