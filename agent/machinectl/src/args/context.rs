//! Command-line arguments of `machinectl context`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum, ValueHint};

use super::OutputArgs;
use crate::time::parse_certificate_lifetime;

/// A client's role in the machine API, from least to most privileged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum ClientRole {
    /// Read-only access.
    Reader,
    /// Read access, plus restarting services and rebooting.
    Operator,
    /// Full access.
    #[default]
    Admin,
}

impl ClientRole {
    /// Returns the X.509 organization that grants this role, such as `machined:admin`.
    pub fn x509_organization(self) -> String {
        format!("machined:{}", self.as_str())
    }

    /// Returns the role's name, as used on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }

    /// Returns the most privileged role that a certificate's organizations grant.
    pub fn from_organizations(organizations: &[String]) -> Option<Self> {
        [Self::Admin, Self::Operator, Self::Reader]
            .into_iter()
            .find(|role| organizations.contains(&role.x509_organization()))
    }
}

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
    /// Take the secrets and the machines' addresses from this cluster file.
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
