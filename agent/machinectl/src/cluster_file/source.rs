//! The options that name a cluster file and its secrets.

use std::path::PathBuf;

use clap::{Args, ValueHint};

use crate::cluster_file::ClusterFile;
use crate::failure::Failure;
use crate::secrets_file::SecretsKeyArgs;

/// The cluster file that a command reads, and the source of its secrets.
#[derive(Debug, Args)]
pub struct ClusterFileArgs {
    /// Cluster file. Use `-` for stdin.
    #[arg(short, long, value_name = "FILE", default_value = ClusterFileArgs::DEFAULT_FILE, value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
    /// Directory against which the cluster file's relative paths are resolved. Defaults to the file's own directory.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub base_dir: Option<PathBuf>,
    /// Cluster secrets file, instead of the one that the cluster file names. Use `-` for stdin.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub secrets: Option<PathBuf>,
    /// File with the age private key that decrypts the secrets. Defaults to $MACHINECTL_IDENTITY, or else $SOPS_AGE_KEY_FILE.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub identity: Option<PathBuf>,
}

impl ClusterFileArgs {
    /// The cluster file that is read without `-f`.
    pub const DEFAULT_FILE: &str = "cluster.yaml";

    /// Reads and validates the cluster file with its secrets.
    pub fn read(&self) -> Result<ClusterFile, Failure> {
        let (base_dir, secrets) = (self.base_dir.as_deref(), self.secrets.as_deref());
        ClusterFile::read_with_base_dir(&self.file, base_dir, secrets, &self.keys())
    }

    /// Returns the keys that decrypt the secrets and the included files.
    pub fn keys(&self) -> SecretsKeyArgs {
        SecretsKeyArgs {
            identity: self.identity.clone(),
            ..SecretsKeyArgs::default()
        }
    }
}
