//! Command-line arguments of `machinectl token`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use crate::output::OutputArgs;
use crate::time::parse_duration;

/// Subcommands of `machinectl token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a bootstrap token, and print the token or a `kubeadm join` command.
    Create(CreateTokenArgs),
    /// List the bootstrap tokens, without their secrets.
    List {
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Delete bootstrap tokens. Nodes that have already joined are not affected.
    Delete {
        /// Token IDs. An ID is the first six characters of a token.
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
}

/// A purpose for which a bootstrap token may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BootstrapTokenUsage {
    /// Lets a joining node verify the cluster.
    Signing,
    /// Lets a joining node request its certificate.
    Authentication,
}

impl BootstrapTokenUsage {
    /// Returns the name that Kubernetes uses for this token usage.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Signing => "signing",
            Self::Authentication => "authentication",
        }
    }
}

/// Arguments of `machinectl token create`.
#[derive(Debug, Args)]
pub struct CreateTokenArgs {
    /// Token to create, such as abcdef.0123456789abcdef. Use `-` to be prompted, which keeps the token out of your shell history. Defaults
    /// to a random token.
    #[arg(value_name = "TOKEN")]
    pub token: Option<String>,
    /// Time until the token expires. With 0 it never expires, and anyone who finds it can join nodes indefinitely.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    pub ttl: Duration,
    /// Description of the token's purpose.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub description: String,
    /// Allowed usages. Defaults to both.
    #[arg(long, value_name = "USAGES", value_delimiter = ',')]
    pub usages: Vec<BootstrapTokenUsage>,
    /// Groups that the token authenticates as, each system:bootstrappers:NAME. Defaults to the group that may join nodes.
    #[arg(long, value_name = "GROUPS", value_delimiter = ',')]
    pub groups: Vec<String>,
    /// Print a complete `kubeadm join` command instead of only the token.
    #[arg(long)]
    pub print_join_command: bool,
    /// Output format. `table` prints only the token or the command.
    #[command(flatten)]
    pub output: OutputArgs,
}
