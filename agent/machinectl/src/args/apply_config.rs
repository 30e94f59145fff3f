//! Command-line arguments of `machinectl apply-config`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum, ValueHint};

use crate::output::OutputArgs;
use crate::time::parse_duration;

/// When a config takes effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ApplyModeArg {
    /// Apply the config immediately.
    #[default]
    Auto,
    /// Apply the config at the next boot.
    Staged,
    /// Apply the config immediately, and revert it unless `machinectl confirm` follows in time.
    Try,
}

/// Arguments of `machinectl apply-config`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// Machine config file. May be repeated: each config is sent to the machine with that hostname.
    #[arg(short, long = "file", required = true, value_name = "FILE", num_args = 1.., value_hint = ValueHint::FilePath)]
    pub files: Vec<PathBuf>,
    /// Cluster secrets file, if the machine config does not include the secrets.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub secrets: Option<PathBuf>,
    /// The extension files.
    #[command(flatten)]
    pub extensions: super::ExtensionFileArgs,
    /// When the config takes effect.
    #[arg(long, value_name = "MODE", default_value = "auto")]
    pub mode: ApplyModeArg,
    /// With --mode try, the time until the config is reverted (default 5m). With --wait, the maximum time to wait (default 15m).
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
    /// Validate the config and show the changes, without applying them.
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Fail unless this is the machine's latest config generation.
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with = "code")]
    pub expected_generation: u64,
    /// Enrolment code from the console of an unconfigured machine. Use `-` to be prompted, which keeps the code out of your shell history.
    #[arg(long, value_name = "CODE")]
    pub code: Option<String>,
    /// Allow the config to change the machine's hostname.
    #[arg(long)]
    pub rename: bool,
    /// Allow the config to add or delete a Helm chart, or to overwrite a released chart.
    #[arg(long)]
    pub allow_chart_changes: bool,
    /// Wait until the config has taken effect, and print progress to stderr. Machines are updated one at a time, in the order given, and
    /// the command stops at the first timeout.
    #[arg(long)]
    pub wait: bool,
    /// With --wait, update all machines in parallel, even if that restarts components. Use this only for new machines without workloads.
    #[arg(long, requires = "wait")]
    pub at_once: bool,
    /// Output format.
    #[command(flatten)]
    pub output: OutputArgs,
}
