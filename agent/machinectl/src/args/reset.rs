//! Command-line arguments of `machinectl reset`.

use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::time::parse_duration;

/// The data that a reset wipes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum WipeTarget {
    /// Configs, keys, logs, containers and local backups.
    State,
    /// etcd's data, on any disk. The machine first leaves etcd, and its Node object is deleted.
    Etcd,
    /// The state and etcd's data, and all other local disks except USB disks and pods' CSI volumes.
    Everything,
}

/// Arguments of `machinectl reset`.
#[derive(Debug, Clone, Args)]
pub struct ResetArgs {
    /// Data to wipe. The OS stays installed.
    #[arg(
        long,
        value_name = "SCOPE",
        value_delimiter = ',',
        default_value = "state,etcd"
    )]
    pub wipe: Vec<WipeTarget>,
    /// Also wipe this whole disk, given by serial number or WWN. May be repeated.
    #[arg(long = "disk", value_name = "SERIAL", value_delimiter = ',')]
    pub disks: Vec<String>,
    /// Remove signatures and partitions only, and overwrite nothing else: keys and data can be recovered from the disks.
    #[arg(long)]
    pub quick: bool,
    /// List the data that would be lost and run the preflight checks, without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub yes: bool,
    /// The timeouts for draining the node.
    #[command(flatten)]
    pub drain: crate::options::drain::DrainArgs,
    /// Skip the drain, and do not leave etcd. Use this if the cluster is gone, or for its last etcd member.
    #[arg(long)]
    pub force: bool,
    /// How long to wait for each machine to go down. [default: the longest possible drain plus 20m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
    /// Output format.
    #[command(flatten)]
    pub output: crate::output::OutputArgs,
}
