//! Command-line arguments of `machinectl reboot` and `machinectl shutdown`.

use std::time::Duration;

use clap::Args;

use crate::options::drain::DrainAndForceArgs;
use crate::time::parse_duration;

/// Arguments of `machinectl shutdown`.
#[derive(Debug, Clone, Copy, Args)]
pub struct ShutdownArgs {
    /// The drain timeouts and `--force`.
    #[command(flatten)]
    pub power: DrainAndForceArgs,
    /// List the pods that would be evicted, and change nothing.
    #[arg(long, conflicts_with = "force")]
    pub dry_run: bool,
}

/// Arguments of `machinectl reboot`.
#[derive(Debug, Clone, Copy, Args)]
pub struct RebootArgs {
    /// The drain timeouts and `--force`.
    #[command(flatten)]
    pub power: DrainAndForceArgs,
    /// List the pods that would be evicted, and change nothing.
    #[arg(long, conflicts_with = "force")]
    pub dry_run: bool,
    /// Wait until the machine has booted and is healthy, and print progress to stderr. With several machines, the command always waits.
    #[arg(long, conflicts_with = "force")]
    pub wait: bool,
    /// How long to wait for each machine. [default: the longest possible drain plus 15m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}
