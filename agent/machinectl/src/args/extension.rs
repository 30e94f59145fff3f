//! Command-line arguments of `machinectl extension`, and the `--extension` option of other commands.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};

use crate::output::OutputArgs;

/// Subcommands of `machinectl extension`.
#[derive(Debug, Subcommand)]
pub enum ExtensionCommand {
    /// Show the extensions that each machine runs, stores or lacks.
    List {
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Send extension files to machines. A machine uses them from its next `machinectl reboot` on.
    ///
    /// Without -n, an extension goes to every machine whose config lists that extension, and to all control planes. New machines download their extensions from a control plane.
    Push {
        /// Extension file, or a directory with such files.
        #[arg(value_name = "FILE", required = true, value_hint = ValueHint::AnyPath)]
        files: Vec<PathBuf>,
    },
}

/// The `--extension` option.
#[derive(Debug, Clone, Default, Args)]
pub struct ExtensionFileArgs {
    /// Extension file, or a directory with such files. Each machine gets the extensions that its config names. May be repeated.
    #[arg(id = "extension", long = "extension", value_name = "FILE", value_hint = ValueHint::AnyPath)]
    pub paths: Vec<PathBuf>,
}
