//! Command-line arguments of `machinectl context`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueHint};

use crate::client::identity::ClientRole;
use crate::output::OutputArgs;
use crate::time::parse_certificate_lifetime;

/// Subcommands of `machinectl context`.
#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// List contexts.
    List {
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Switch the current context.
    Use {
        /// Context name.
        name: String,
    },
    /// Show a context, without its private key.
    Show {
        /// Context name. Defaults to the current context.
        name: Option<String>,
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Add a context, from certificate files or from the cluster's secrets.
    ///
    /// Give the context's nodes with -n NAME=HOST.
    Add(AddContextArgs),
    /// Remove a context.
    #[command(aliases = ["delete", "rm"])]
    Remove {
        /// Context name.
        name: String,
    },
}

/// Arguments of `machinectl context add`.
#[derive(Debug, Args)]
pub struct AddContextArgs {
    /// Context name.
    pub name: String,
    /// Certificate of the machine API's CA.
    #[arg(long, value_name = "FILE", requires_all = ["certificate", "key"], value_hint = ValueHint::FilePath)]
    pub ca: Option<PathBuf>,
    /// The client certificate.
    #[arg(long, value_name = "FILE", requires = "ca", value_hint = ValueHint::FilePath)]
    pub certificate: Option<PathBuf>,
    /// Private key of the client certificate.
    #[arg(long, value_name = "FILE", requires = "ca", value_hint = ValueHint::FilePath)]
    pub key: Option<PathBuf>,
    /// Issue a new client certificate from this cluster secrets file.
    #[arg(long, value_name = "FILE", conflicts_with = "ca", value_hint = ValueHint::FilePath)]
    pub secrets: Option<PathBuf>,
    /// Take the secrets and the machines' addresses from this cluster file. Without -n, later commands read the machines from the file again.
    #[arg(short, long, value_name = "FILE", conflicts_with = "ca", value_hint = ValueHint::FilePath)]
    pub file: Option<PathBuf>,
    /// With --secrets, the client's role.
    #[arg(long, value_name = "ROLE", default_value = "admin")]
    pub role: ClientRole,
    /// With --secrets, the user name that appears in the audit log.
    #[arg(long, value_name = "NAME", env = "USER", default_value = "admin")]
    pub user: String,
    /// With --secrets, the validity of the certificate.
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = parse_certificate_lifetime)]
    pub lifetime: Duration,
    /// Overwrite another cluster's context that has the same name.
    #[arg(long)]
    pub force: bool,
    /// Do not switch the current context.
    #[arg(long)]
    pub keep_current: bool,
}
