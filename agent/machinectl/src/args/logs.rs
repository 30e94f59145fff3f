//! Command-line arguments of `machinectl events` and `machinectl logs`.

use clap::Args;

use crate::output::OutputArgs;

/// Arguments of `machinectl events`.
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Keep streaming new entries.
    #[arg(short, long)]
    pub follow: bool,
    /// Start at this event number. Defaults to the oldest stored event.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub from: u64,
    /// Show only this kind of event: config, stage, action, order, condition, audit, hardware, install or upgrade.
    #[arg(long, value_name = "KIND")]
    pub kind: Option<String>,
    /// Output format. `json` prints one object per line.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Arguments of `machinectl logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// systemd unit or control plane component, such as kubelet, etcd or kube-apiserver. Defaults to all units.
    #[arg(value_name = "UNIT", default_value = "")]
    pub unit: String,
    /// Show the log of this pod. Requires the admin role, except for the control plane's static pods.
    #[arg(long, value_name = "NAMESPACE/NAME", conflicts_with_all = ["unit", "boot"], value_parser = parse_pod)]
    pub pod: Option<String>,
    /// The container to show, if the pod has several.
    #[arg(long, value_name = "NAME", requires = "pod", conflicts_with = "unit")]
    pub container: Option<String>,
    /// Show the log of the container's start before the latest one.
    #[arg(short, long, conflicts_with_all = ["follow", "boot"])]
    pub previous: bool,
    /// Keep streaming new entries.
    #[arg(short, long)]
    pub follow: bool,
    /// Show only lines newer than a duration such as 10m, or an RFC 3339 time.
    #[arg(long, value_name = "WHEN")]
    pub since: Option<String>,
    /// Show only the last N lines.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub tail: u32,
    /// Boot to show: 0 is the current boot, and -1 the previous boot.
    #[arg(short, long, value_name = "N", default_value_t = 0, allow_negative_numbers = true,
        value_parser = clap::value_parser!(i32).range(..=0))]
    pub boot: i32,
    /// Do not redact secrets. Requires the admin role.
    #[arg(long)]
    pub raw: bool,
}

fn parse_pod(text: &str) -> Result<String, &'static str> {
    match text.split_once('/') {
        Some((namespace, name))
            if !namespace.is_empty() && !name.is_empty() && !name.contains(['/', ':']) =>
        {
            Ok(text.to_owned())
        }
        _ => Err(
            "write the pod as NAMESPACE/NAME, such as kube-system/etcd-cp1, and select a container with --container",
        ),
    }
}
