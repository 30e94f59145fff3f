//! Command-line arguments of `machinectl upgrade` and `machinectl rollback`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};

use crate::options::drain::DrainAndForceArgs;
use crate::time::parse_duration;

/// Arguments of `machinectl upgrade`.
#[derive(Debug, Clone, Args)]
pub struct UpgradeArgs {
    /// Release file or URL. Extension files in the same directory are sent to the machines that need them.
    #[arg(value_name = "RELEASE", value_hint = ValueHint::FilePath)]
    pub release: PathBuf,
    /// Expected SHA-256 of the release file. Required with a URL.
    #[arg(long, value_name = "SHA256")]
    pub digest: Option<String>,
    /// The extension files.
    #[command(flatten)]
    pub extensions: super::ExtensionFileArgs,
    /// Confirm that the release may be older than the running version. Without this, a downgrade prints a warning.
    #[arg(long)]
    pub downgrade: bool,
    /// Run the preflight checks on each machine, without upgrading.
    #[arg(long)]
    pub dry_run: bool,
    /// The drain timeouts and `--force`.
    #[command(flatten)]
    pub power: DrainAndForceArgs,
    /// How long each machine may take to drain, reboot and pass its health checks. [default: the longest possible drain plus 30m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

/// Arguments of `machinectl rollback`.
#[derive(Debug, Clone, Copy, Args)]
pub struct RollbackArgs {
    /// Show which version each machine would boot, run the preflight checks, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// The drain timeouts and `--force`.
    #[command(flatten)]
    pub power: DrainAndForceArgs,
    /// How long each machine may take to drain, reboot and pass its health checks. [default: the longest possible drain plus 30m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}
