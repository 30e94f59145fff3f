//! Dispatches the `cluster` subcommands, which manage local clusters.

use crate::args::LocalClusterCommand;
use crate::client::session::GlobalArgs;
use crate::failure::Failure;
use crate::local_cluster::{add, create, manage, start};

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
