//! Command-line arguments of `machinectl support`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};

use crate::time::parse_timeout;

/// Arguments of `machinectl support`, which creates a support bundle.
#[derive(Debug, Args)]
pub struct SupportBundleArgs {
    /// Output file. Defaults to machined-support-CONTEXT-TIME.tar.gz. An existing file is never overwritten.
    #[arg(short, long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub file: Option<PathBuf>,
    /// Include logs newer than a duration such as 24h, or an RFC 3339 time. Each log is limited to its last 5000 lines and 2 MiB.
    #[arg(long, value_name = "WHEN", default_value = "24h")]
    pub since: String,
    /// Total time limit for each machine. --request-timeout limits each request.
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = parse_timeout)]
    pub timeout: Duration,
}
