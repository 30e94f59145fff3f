//! Command-line arguments of `machinectl rotate`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};

/// Subcommands of `machinectl rotate`.
#[derive(Debug, Subcommand)]
pub enum RotateCommand {
    /// Rotate the key that encrypts Kubernetes Secrets in etcd.
    ///
    /// The rotation has three steps. Each run makes the next step in the directory's secrets and configs, and prints what to do before the
    /// following run.
    EncryptionKey(RotateEncryptionKeyArgs),
}

/// Arguments of `machinectl rotate encryption-key`.
#[derive(Debug, Args)]
pub struct RotateEncryptionKeyArgs {
    /// Directory with the cluster's secrets.yaml and machine configs.
    #[arg(value_name = "DIR", default_value = ".", value_hint = ValueHint::DirPath)]
    pub folder: PathBuf,
    /// Confirm that all Secrets have been rewritten, so that the last step may remove the old key.
    #[arg(long)]
    pub rewritten: bool,
    /// Undo the last step, for example if machines refuse it because they missed the step before.
    #[arg(long, conflicts_with = "rewritten")]
    pub back: bool,
    /// Let the control planes also decrypt with a retired key, to read a restored snapshot. FILE is the secrets.yaml.oldN that the
    /// rotation left. The rotation's last step removes that key again.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, conflicts_with_all = ["rewritten", "back"])]
    pub read_with: Option<PathBuf>,
}
