//! The options for retiring an old machine.

use std::time::Duration;

use clap::Args;

use crate::cluster_file::source::ClusterFileArgs;
use crate::time::parse_timeout;

/// The arguments of `machinectl takeover retire`.
#[derive(Debug, Args)]
pub struct RetireArgs {
    /// The old machine's name in cluster.takeover.machines.
    #[arg(value_name = "NAME")]
    pub name: String,
    /// The cluster file and its secrets.
    #[command(flatten)]
    pub source: ClusterFileArgs,
    /// The facts that only the operator can confirm.
    #[command(flatten)]
    pub confirmed: RetireConfirmations,
    /// Accept that this workload has no ready replacement pod, or this DaemonSet no ready pod on a new machine. A namespace stands for all its workloads.
    #[arg(long, value_name = "NAMESPACE[/NAME]", value_delimiter = ',')]
    pub allow_unavailable: Vec<String>,
    /// Run the checks, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Exit with code 4 instead of waiting for the API server to stop or the machine to power off.
    #[arg(long)]
    pub no_wait: bool,
    /// Maximum time to wait at each step. The drain uses the timeouts of the cluster file's rollout section.
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = parse_timeout)]
    pub timeout: Duration,
}

/// The facts about an old machine that only the operator can confirm.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct RetireConfirmations {
    /// Confirm that no load balancer or DNS record sends API requests to this control plane.
    #[arg(long)]
    pub removed_from_load_balancer: bool,
    /// Retire the machine although it has the only copy of PersistentVolumes.
    #[arg(long)]
    pub abandon_local_volumes: bool,
    /// Confirm that the old OS no longer runs, if the machine died before its drain or its address still responds.
    #[arg(long)]
    pub powered_off: bool,
}
