//! Command-line arguments of `machinectl rotate` and `machinectl recovery-key`.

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
    /// Replace the recovery keys of all machines with encrypted disks.
    ///
    /// The command changes the directory's secrets and configs, and keeps the previous secrets as secrets.yaml.oldN. Each machine replaces
    /// its key when you apply its config.
    RecoveryKey {
        /// Directory with the cluster's secrets.yaml and machine configs.
        #[arg(value_name = "DIR", default_value = ".", value_hint = ValueHint::DirPath)]
        folder: PathBuf,
    },
}

/// Arguments of `machinectl recovery-key`.
#[derive(Debug, Args)]
pub struct RecoveryKeyArgs {
    /// The machine's hostname, as its console shows it.
    #[arg(value_name = "HOSTNAME")]
    pub hostname: String,
    /// Cluster secrets file. Use `-` for stdin.
    #[arg(long, value_name = "FILE", default_value = "secrets.yaml", value_hint = ValueHint::FilePath)]
    pub secrets: PathBuf,
    /// Print the key as the diskRecoveryKey field of the machine's ClusterSecrets.
    #[arg(long)]
    pub yaml: bool,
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
