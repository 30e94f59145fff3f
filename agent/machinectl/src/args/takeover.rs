//! Command-line arguments of `machinectl takeover`.

use clap::Subcommand;

use crate::cluster_file::source::ClusterFileArgs;
use crate::output::OutputArgs;
use crate::takeover::retire::options::RetireArgs;

/// The subcommands of `machinectl takeover`.
#[derive(Debug, Subcommand)]
pub enum TakeoverCommand {
    /// Show which old machines are still in the cluster, and the next step.
    Status {
        /// The cluster file and its secrets.
        #[command(flatten)]
        source: ClusterFileArgs,
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Drain an old machine, remove its etcd member, and delete its Node.
    ///
    /// The drain starts only if the new machines are healthy and the evicted pods fit on other Nodes.
    /// When their replacements are ready, the command prints when to stop the machine's API server and when to power the machine off, and waits until you have done so.
    /// You can interrupt it and run it again at any point.
    Retire(RetireArgs),
}
