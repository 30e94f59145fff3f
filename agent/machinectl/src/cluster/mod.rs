//! Local clusters of QEMU virtual machines, for experiments and learning.
//!
//! All of a cluster's state is in one directory. It is written before any machine starts, so that
//! `destroy` can clean up after an interrupted `create`.

pub mod args;
mod create;
mod forwarded;
mod image;
mod manage;
mod plan;
mod probe;
mod process;
mod setup;
mod start;
mod state;
mod tpm;
mod vm;

use args::ClusterCommand;
pub(crate) use forwarded::forwarded_api_url;

use crate::args::GlobalArgs;
use crate::failure::Failure;

/// Runs a `machinectl cluster` subcommand.
pub async fn run(global_args: &GlobalArgs, command: ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Create(args) => create::run(global_args, &args).await,
        ClusterCommand::Stop { name, machine } => manage::stop(&name, machine.as_deref()).await,
        ClusterCommand::Start(args) => start::run(global_args, &args).await,
        ClusterCommand::List { output } => manage::list(output),
        ClusterCommand::Destroy { name } => manage::destroy(&name).await,
    }
}
