//! Command-line arguments of `machinectl rollout`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};
use machine_plan::upgrade::minor_versions::{ParseMinorVersionError, VersionedComponent};

use crate::options::rollout::{RolloutOptionArgs, RolloutWaitArgs};
use crate::output::OutputArgs;

/// Subcommands of `machinectl rollout`.
#[derive(Debug, Subcommand)]
pub enum RolloutCommand {
    /// Start a rollout: dedicated etcd machines first, then control planes, then workers.
    ///
    /// The release is uploaded to a control plane, and preflight checks run on all machines. The rollout stops at the first failure.
    Start(Box<StartRolloutArgs>),
    /// Show the rollout's progress, the next machine, and what the rollout is waiting for.
    Status {
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
        /// Whether to wait for the rollout to finish.
        #[command(flatten)]
        follow: RolloutWaitArgs,
    },
    /// Pause the rollout. Machines that are already upgrading finish.
    Pause,
    /// Resume a paused or stopped rollout. Workers that failed are skipped.
    Resume {
        /// Retry the machines that failed.
        #[arg(long)]
        retry: bool,
        /// Whether to wait for the rollout to finish.
        #[command(flatten)]
        follow: RolloutWaitArgs,
    },
    /// Abort the rollout. Machines keep their current versions, and drains in progress are cancelled.
    Abort,
}

/// Arguments of `machinectl rollout start`.
#[derive(Debug, Args)]
pub struct StartRolloutArgs {
    /// Release file or URL, one for each CPU architecture in the cluster. Extension files in the same directory are sent to the machines
    /// that need them. Omit the release to keep the OS version and upgrade only Kubernetes, etcd or extensions.
    #[arg(value_name = "RELEASE", value_hint = ValueHint::FilePath, required_unless_present_any = ["kubernetes", "etcd", "extension"])]
    pub release: Vec<PathBuf>,
    /// Then upgrade Kubernetes to this minor version, such as v1.37, one minor version at a time. This cannot be undone.
    #[arg(long, value_name = "MINOR", value_parser = |text: &str| parse_minor_version(VersionedComponent::ApiServer, text))]
    pub kubernetes: Option<String>,
    /// Then back up etcd and upgrade it to this minor version, such as 3.7. This cannot be undone.
    #[arg(long, value_name = "MINOR", value_parser = |text: &str| parse_minor_version(VersionedComponent::Etcd, text))]
    pub etcd: Option<String>,
    /// Expected SHA-256 of the release file. Required with a URL. With several releases, repeat it for each, in the same order.
    #[arg(long, value_name = "SHA256", requires = "release")]
    pub digest: Vec<String>,
    /// The extension files.
    #[command(flatten)]
    pub extensions: super::ExtensionFileArgs,
    /// Run the preflight checks and show the order of the machines, without starting the rollout.
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// The options that a cluster file can also set.
    #[command(flatten)]
    pub options: RolloutOptionArgs,
    /// Start even if a machine has rolled back from this version before.
    #[arg(long)]
    pub retry: bool,
    /// Downgrade machines that run a later version.
    #[arg(long)]
    pub downgrade: bool,
    /// Whether to wait for the rollout to finish.
    #[command(flatten)]
    pub follow: RolloutWaitArgs,
}

fn parse_minor_version(
    component: VersionedComponent,
    text: &str,
) -> Result<String, ParseMinorVersionError> {
    component
        .parse_minor(text)
        .map(|minor| component.format_version(minor))
}
