//! `reset`.

use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::time::duration;

/// What a reset wipes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Wiped {
    /// Configs, keys, logs, containers and local backups.
    State,
    /// etcd's data, on whichever disk. The machine leaves etcd before, and its node is deleted.
    Etcd,
    /// Both, and all other local disks except USB disks and pods' CSI volumes.
    Everything,
}

/// `reset`.
#[derive(Debug, Clone, Args)]
pub struct ResetArgs {
    /// What is wiped. The system itself stays on its disk.
    #[arg(
        long,
        value_name = "WHAT",
        value_delimiter = ',',
        default_value = "state,etcd"
    )]
    pub wipe: Vec<Wiped>,
    /// A further disk to wipe whole, by its serial number or WWN. May be repeated.
    #[arg(long = "disk", value_name = "SERIAL", value_delimiter = ',')]
    pub disks: Vec<String>,
    /// Remove signatures and partitions only, and overwrite nothing else: keys and data can be recovered from the disks.
    #[arg(long)]
    pub quick: bool,
    /// List what would be lost and what speaks against it, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
    /// How long the drain waits.
    #[command(flatten)]
    pub drain: super::DrainArgs,
    /// Neither drain nor leave etcd: for a cluster that is gone, and for its last member.
    #[arg(long)]
    pub force: bool,
    /// How long to wait for each machine to go down. [default: the longest possible drain plus 20m]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub timeout: Option<Duration>,
    /// How to print.
    #[command(flatten)]
    pub output: super::Output,
}
