//! Command-line arguments of `machinectl rollout`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueHint};
use machine_plan::rollout::{
    MaintenanceWindow, MaxUnavailable, ParseGateError, RolloutGate, RolloutSettings,
};
use machine_plan::upgrade::minor_versions::{ParseMinorVersionError, VersionedComponent};

use super::OutputArgs;
use crate::time::{parse_duration, parse_timeout};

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

/// The `--wait` and `--timeout` options of commands that can wait for a rollout.
#[derive(Clone, Copy, Debug, Args)]
pub struct RolloutWaitArgs {
    /// Print progress to stderr until the rollout finishes or needs your attention. The rollout continues if you disconnect.
    #[arg(long)]
    pub wait: bool,
    /// Maximum time to wait.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration, requires = "wait")]
    pub timeout: Duration,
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

/// The options that `machinectl rollout start` shares with the cluster file's `rollout` section.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct RolloutOptionArgs {
    /// Maximum number of unavailable workers, as a number or a percentage such as 10%. Other machines are upgraded one at a time.
    #[arg(long, value_name = "N", default_value = "1")]
    pub max_unavailable: MaxUnavailable,
    /// Upgrade the first machine of each role alone, and require it to stay healthy for this long.
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    pub canary: Option<Duration>,
    /// Time that each machine must stay healthy before the next machine starts.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub pause: Option<Duration>,
    /// Wait for this gate before each machine: 'RESOURCE[/NAME] [-n NAMESPACE] [-l SELECTOR] [--where TEST] [--none] TEST'. TEST is
    /// condition=TYPE, .FIELD=VALUE, .FIELD!=VALUE, or the --for option of kubectl wait. May be repeated.
    #[arg(long, value_name = "GATE", allow_hyphen_values = true, value_parser = parse_gate)]
    pub wait_for: Vec<RolloutGate>,
    /// Maintenance window in which a machine's upgrade may start, such as 'Mon-Fri 22:00-06:00 +01:00'. Times without an offset are UTC.
    /// May be repeated.
    #[arg(long = "maintenance-window", alias = "hours", value_name = "WINDOW")]
    pub hours: Vec<MaintenanceWindow>,
    /// Minimum time that each pod gets to stop after its eviction.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_timeout)]
    pub drain_timeout: Duration,
    /// How much longer than --drain-timeout a PodDisruptionBudget may block an eviction. After that the machine stays up, and the rollout
    /// stops. Each accepted eviction restarts this time.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_timeout)]
    pub budget_timeout: Duration,
    /// The longest terminationGracePeriodSeconds to wait for, counted from each pod's eviction. [default: 30m]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    pub max_grace_period: Option<Duration>,
    /// Stop the rollout if a machine is unreachable or unhealthy for this long after its reboot.
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse_timeout)]
    pub machine_timeout: Duration,
    /// Comma-separated workers to leave out.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub except: Vec<String>,
}

impl Default for RolloutOptionArgs {
    fn default() -> Self {
        let defaults = RolloutSettings::default();
        Self {
            max_unavailable: defaults.max_unavailable,
            canary: None,
            pause: None,
            wait_for: defaults.gates,
            hours: defaults.hours,
            drain_timeout: Duration::from_secs(defaults.drain_seconds.into()),
            budget_timeout: Duration::from_secs(defaults.budget_seconds.into()),
            max_grace_period: None,
            machine_timeout: Duration::from_secs(defaults.timeout_seconds.into()),
            except: Vec::new(),
        }
    }
}

/// The value of `--wait-for` is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GateArgumentError {
    #[error(transparent)]
    Syntax(#[from] ParseGateError),
    #[error("{hint}")]
    LikelyMistake { hint: String },
}

fn parse_minor_version(
    component: VersionedComponent,
    text: &str,
) -> Result<String, ParseMinorVersionError> {
    component
        .parse_minor(text)
        .map(|minor| component.format_version(minor))
}

pub(crate) fn parse_gate(text: &str) -> Result<RolloutGate, GateArgumentError> {
    let gate: RolloutGate = text.parse()?;
    gate.describe_always_open_mistake()
        .map_or(Ok(gate), |hint| {
            Err(GateArgumentError::LikelyMistake { hint })
        })
}
