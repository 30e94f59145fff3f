//! Command-line arguments of `machinectl raid`.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::output::OutputArgs;
use crate::time::parse_duration;

/// Subcommands of `machinectl raid`.
#[derive(Debug, Subcommand)]
pub enum RaidCommand {
    /// Show the state of each array and disk, the progress of a rebuild, and the last scrub.
    Status(RaidStatusArgs),
    /// Erase a disk and rebuild a degraded mirror onto it.
    ///
    /// An empty disk that matches machine.install.mirror is rebuilt automatically, without this command. Another machine's system
    /// disk, and a disk that is in use, are never erased.
    Replace(ReplaceRaidDiskArgs),
    /// Start a scrub, which reads both disks and repairs damaged data from the other disk.
    ///
    /// The scrub continues in the background; `raid status` shows its progress. Every mirror is also scrubbed automatically once a month.
    Scrub(RaidScrubArgs),
}

/// Arguments of `machinectl raid status`.
#[derive(Debug, Args)]
pub struct RaidStatusArgs {
    /// Wait until both disks of every mirror are in sync.
    #[arg(long)]
    pub wait: bool,
    /// Maximum time to wait.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration, requires = "wait")]
    pub timeout: Duration,
    /// Output format.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Arguments of `machinectl raid scrub`.
#[derive(Debug, Args)]
pub struct RaidScrubArgs {
    /// Output format.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Arguments of `machinectl raid replace`.
#[derive(Debug, Args)]
pub struct ReplaceRaidDiskArgs {
    /// Serial number or WWN of the disk to erase, as `raid status` shows it.
    #[arg(value_name = "SERIAL")]
    pub disk: String,
    /// Check the disk and show its contents, without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
}
