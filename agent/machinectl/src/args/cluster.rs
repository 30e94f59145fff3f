//! Command-line arguments of `machinectl cluster`.

use clap::Subcommand;

use crate::local_cluster::options::{AddMachineArgs, CreateClusterArgs, StartClusterArgs};
use crate::output::OutputArgs;

/// Subcommands of `machinectl cluster`.
#[derive(Debug, Subcommand)]
pub enum LocalClusterCommand {
    /// Create a local cluster, and wait until all nodes are Ready and DNS works.
    Create(CreateClusterArgs),
    /// Power on a new machine in a cluster of containers, and add the machine to the cluster file. `machinectl apply` then joins it.
    Add(AddMachineArgs),
    /// Power off one or all machines of a local cluster, without a clean shutdown.
    Stop {
        /// Cluster name.
        #[arg(value_name = "NAME")]
        name: String,
        /// Machine name. Defaults to all machines.
        #[arg(value_name = "MACHINE")]
        machine: Option<String>,
    },
    /// Power on the machines of a local cluster.
    Start(StartClusterArgs),
    /// List local clusters.
    List {
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Delete a local cluster, with its machines, disks, secrets and context.
    #[command(aliases = ["delete", "remove", "rm"])]
    Destroy {
        /// Cluster name.
        #[arg(value_name = "NAME", default_value = "local")]
        name: String,
    },
}
