//! Command-line arguments of `machinectl host`.

use clap::{Args, Subcommand};

use crate::output::OutputFormat;

/// Arguments of `machinectl host`.
#[derive(Debug, Args)]
pub struct HostArgs {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: HostCommand,
    /// Output format.
    #[arg(
        short = 'o',
        long = "output",
        global = true,
        value_name = "FORMAT",
        default_value = "table"
    )]
    pub format: OutputFormat,
}

/// The subcommands of `machinectl host`.
#[derive(Debug, Subcommand)]
pub enum HostCommand {
    /// Test the links, gateways, ports, DNS and time servers, mirrors, control planes and path MTU.
    ///
    /// The command exits with 1 if a check fails. Requires the operator role.
    Check,
    /// Show links, addresses, error counters, offloads, routes, DNS servers, listening ports and WireGuard peers.
    Network {
        /// Also show the links and routes of single pods, and every offload.
        #[arg(short, long)]
        all: bool,
    },
    /// Show disks with their health and write latency, and file systems with their free space.
    Disks,
    /// Show what uses the disk space, by category and pod. Requires the operator role.
    Usage,
    /// List processes with their unit or pod, CPU and memory.
    Processes {
        /// Also show idle kernel threads.
        #[arg(short, long)]
        all: bool,
    },
    /// List containers with their state and exit code.
    Containers,
    /// List container images, or remove an unused image.
    Images {
        /// Lists the images if omitted.
        #[command(subcommand)]
        command: Option<HostImagesCommand>,
    },
    /// List the entries of a directory that are on the allow list. Requires the admin role.
    Ls {
        /// Absolute path on the machine.
        #[arg(value_name = "PATH", default_value = "/")]
        path: String,
    },
    /// Print a file that is on the allow list, up to 1 MiB. Requires the admin role.
    Read {
        /// Absolute path on the machine.
        #[arg(value_name = "PATH")]
        path: String,
    },
}

/// The subcommands of `machinectl host images`.
#[derive(Debug, Subcommand)]
pub enum HostImagesCommand {
    /// Remove an image that no container uses, with all its tags. Requires the admin role.
    #[command(alias = "rm")]
    Remove {
        /// The image's name with its tag, or at least 12 digits of its ID.
        #[arg(value_name = "IMAGE")]
        image: String,
    },
}
