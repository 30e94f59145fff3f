//! `rollout …`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueHint};
use machine_plan::minors::Part;
use machine_plan::rollout::{Bound, Gate, Hours};

use super::Output;
use crate::time::{duration, patience};

/// What to do.
#[derive(Debug, Subcommand)]
pub enum RolloutCommand {
    /// Give a control plane the release, and have the cluster go over to it: machines of role etcd, control planes, workers.
    ///
    /// All machines are asked first what speaks against it. The first that fails stops it.
    Start(Box<StartRolloutArgs>),
    /// Show how far it is, who is next, and what holds it.
    Status {
        /// How to print.
        #[command(flatten)]
        output: Output,
        /// Whether to wait for its end.
        #[command(flatten)]
        follow: Follow,
    },
    /// Have no further machine begin. Those that have begun finish.
    Pause,
    /// Go on after a pause, or after a failure without the workers that failed.
    Resume {
        /// Try the machines that failed again.
        #[arg(long)]
        retry: bool,
        /// Whether to wait for its end.
        #[command(flatten)]
        follow: Follow,
    },
    /// End it. Machines keep the versions that they run, and those that are being drained stay up.
    Abort,
}

/// The options of commands that may wait for a rollout.
#[derive(Clone, Copy, Debug, Args)]
pub struct Follow {
    /// Show progress on standard error until it is done or needs a person. It goes on without this command.
    #[arg(long)]
    pub wait: bool,
    /// How long to wait at most.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration, requires = "wait")]
    pub timeout: Duration,
}

/// `rollout start`.
#[derive(Debug, Args)]
pub struct StartRolloutArgs {
    /// The release: a file, or its URL. Without one, machines keep their version and only minors are raised.
    #[arg(value_name = "RELEASE", value_hint = ValueHint::FilePath, required_unless_present_any = ["kubernetes", "etcd"])]
    pub release: Option<PathBuf>,
    /// Then raise Kubernetes to this minor, such as v1.37, through all in between. It does not go back.
    #[arg(long, value_name = "MINOR", value_parser = |text: &str| minor(Part::ApiServer, text))]
    pub kubernetes: Option<String>,
    /// Then raise etcd to this minor, such as 3.7, after a copy of its data. It does not go back.
    #[arg(long, value_name = "MINOR", value_parser = |text: &str| minor(Part::Etcd, text))]
    pub etcd: Option<String>,
    /// The file's SHA-256, as whoever offers the release tells it. A URL needs it.
    #[arg(long, value_name = "SHA256", requires = "release")]
    pub digest: Option<String>,
    /// Say what speaks against it, or who would go in which order, and do nothing.
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// How many workers may be away at once: a number, or a share such as 10%. Other machines go one at a time.
    #[arg(long, value_name = "N", default_value = "1")]
    pub max_unavailable: Bound,
    /// The first machine of each role goes alone, and has to be well for so long.
    #[arg(long, value_name = "DURATION", value_parser = patience)]
    pub canary: Option<Duration>,
    /// How long each machine has to be well before another takes its place.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub pause: Option<Duration>,
    /// A gate that has to be open before each machine: 'RESOURCE[/NAME] [-n NAMESPACE] [-l SELECTOR] [--where TEST] [--none] TEST'.
    /// TEST is condition=TYPE, .FIELD=VALUE, .FIELD!=VALUE, or the --for option of kubectl wait. May be repeated.
    #[arg(long, value_name = "GATE", allow_hyphen_values = true, value_parser = gate)]
    pub wait_for: Vec<Gate>,
    /// When machines may begin, such as 'Mon-Fri 22:00-06:00 +01:00'; in UTC without an offset. May be repeated.
    #[arg(long, value_name = "HOURS")]
    pub hours: Vec<Hours>,
    /// The least time that each pod gets to stop after its eviction.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = patience)]
    pub drain_timeout: Duration,
    /// How much longer a disruption budget may hold a pod; then the machine stays up, and the rollout stops.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = patience)]
    pub budget_timeout: Duration,
    /// The longest terminationGracePeriodSeconds to wait for, counted from each pod's eviction. [default: 30m]
    #[arg(long, value_name = "DURATION", value_parser = patience)]
    pub max_grace_period: Option<Duration>,
    /// How long a machine may be silent or not well after its restart; then the rollout stops.
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = patience)]
    pub machine_timeout: Duration,
    /// Workers that stay as they are, separated by commas.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub except: Vec<String>,
    /// Begin although this version has fallen back on a machine.
    #[arg(long)]
    pub retry: bool,
    /// Take machines with a later version back to this one.
    #[arg(long)]
    pub downgrade: bool,
    /// Whether to wait for its end.
    #[command(flatten)]
    pub follow: Follow,
}

fn minor(part: Part, text: &str) -> Result<String, String> {
    part.minor(text).map(|minor| part.version(minor))
}

fn gate(text: &str) -> Result<Gate, String> {
    let gate: Gate = text.parse()?;
    gate.mistake().map_or(Ok(gate), Err)
}
