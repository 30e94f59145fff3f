//! `events` and `logs`.

use clap::Args;

use super::Output;

/// `events`.
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Stay and show what comes.
    #[arg(short, long)]
    pub follow: bool,
    /// Start at this event's number; without it at the oldest that is kept.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub from: u64,
    /// Only this kind: config, stage, action, order, condition, audit, hardware, install or upgrade.
    #[arg(long, value_name = "KIND")]
    pub kind: Option<String>,
    /// How to print; json prints one object a line.
    #[command(flatten)]
    pub output: Output,
}

/// `logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// The unit, such as kubelet; without it everything.
    #[arg(value_name = "UNIT", default_value = "")]
    pub unit: String,
    /// Stay and show what comes.
    #[arg(short, long)]
    pub follow: bool,
    /// Only lines since then: 10m, or an RFC 3339 time.
    #[arg(long, value_name = "WHEN")]
    pub since: Option<String>,
    /// Only the newest lines.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub tail: u32,
    /// The boot: 0 is this one, -1 the one before.
    #[arg(short, long, value_name = "N", default_value_t = 0, allow_negative_numbers = true,
        value_parser = clap::value_parser!(i32).range(..=0))]
    pub boot: i32,
    /// Leave secrets in, which machines take out otherwise: for the role admin.
    #[arg(long)]
    pub raw: bool,
}
