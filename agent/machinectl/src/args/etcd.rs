//! Command-line arguments of `machinectl etcd`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum, ValueHint};

use crate::output::OutputArgs;

/// Subcommands of `machinectl etcd`.
#[derive(Debug, Subcommand)]
pub enum EtcdCommand {
    /// List the etcd members, as a voting member reports them.
    Members {
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show each member's version, database size and Raft index. Works without quorum.
    Status {
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Check etcd's health, and suggest a safe next step for each problem. Exits with 0 if etcd is healthy.
    Health {
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// List or disarm etcd alarms.
    #[command(name = "alarm", alias = "alarms")]
    Alarms(AlarmsArgs),
    /// Defragment the members one at a time, the leader last.
    Defrag {
        /// Defragment even if it frees little space, the cluster has only one member, or a member is unhealthy.
        #[arg(long)]
        force: bool,
    },
    /// Remove a member whose machine is gone. Fails if the remaining members would lose quorum.
    #[command(name = "remove-member", alias = "remove")]
    Remove {
        /// Member name or ID.
        #[arg(value_name = "MEMBER")]
        member: String,
        /// Remove the member even if it still responds.
        #[arg(long)]
        force: bool,
    },
    /// Transfer etcd leadership away from a machine. A reboot does this automatically.
    ForfeitLeadership,
    /// Save an etcd snapshot to a file, and verify it. The snapshot contains all Secrets.
    Snapshot(SnapshotArgs),
    /// List or download the automatic etcd backups.
    Backups(BackupsArgs),
    /// Remove a machine from the etcd cluster. It stays out until you run `etcd join`.
    Leave {
        /// Instead of leaving, move the member's data aside and rejoin with an empty database.
        #[arg(long)]
        discard: bool,
        /// Discard the data even if no other copy is known.
        #[arg(long, requires = "discard")]
        force: bool,
    },
    /// Rejoin etcd after `etcd leave`. Also cancels a pending etcd operation.
    Join,
    /// Recover from a lost quorum: restore etcd on one machine, as a single-member cluster.
    Recover(RecoverArgs),
}

/// The action that `machinectl etcd alarm` performs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum AlarmsAction {
    /// List the alarms.
    #[default]
    List,
    /// Disarm the alarms. Fails while the cause of an alarm remains.
    Disarm,
}

/// Arguments of `machinectl etcd alarm`.
#[derive(Debug, Args)]
pub struct AlarmsArgs {
    /// Whether to list or disarm the alarms.
    #[arg(value_name = "VERB", default_value = "list")]
    pub verb: AlarmsAction,
    /// Disarm the alarms even if their cause remains.
    #[arg(long)]
    pub force: bool,
    /// Output format.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Arguments of `machinectl etcd snapshot`.
#[derive(Debug, Args)]
pub struct SnapshotArgs {
    /// Output file.
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
    /// Overwrite an existing file.
    #[arg(long)]
    pub force: bool,
}

/// Arguments of `machinectl etcd backups`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BackupsArgs {
    /// The subcommand to run. Without one, the backups are listed.
    #[command(subcommand)]
    pub command: Option<BackupsCommand>,
    /// Output format.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Subcommands of `machinectl etcd backups`.
#[derive(Debug, Subcommand)]
pub enum BackupsCommand {
    /// Download a backup to a file, and verify it. The backup contains all Secrets.
    Get {
        /// Backup name, as `etcd backups` lists it.
        #[arg(value_name = "NAME")]
        name: String,
        /// Output file.
        #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
        file: PathBuf,
        /// Overwrite an existing file.
        #[arg(long)]
        force: bool,
    },
}

/// Arguments of `machinectl etcd recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Restore this snapshot file, or the backup with this name in `etcd backups`.
    #[arg(long, value_name = "FILE|NAME", value_hint = ValueHint::FilePath,
        required_unless_present_any = ["from_data", "from_backup", "dry_run"],
        conflicts_with_all = ["from_data", "from_backup"])]
    pub from: Option<PathBuf>,
    /// Private key file that decrypts an encrypted backup.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, requires = "from")]
    pub identity: Option<PathBuf>,
    /// Restore from the machine's own etcd data instead of a snapshot.
    #[arg(long)]
    pub from_data: bool,
    /// Restore the data that an earlier operation moved aside on the machine. Give that operation's ID, which --dry-run lists.
    #[arg(
        long = "from-backup",
        visible_alias = "from-aside",
        value_name = "OPERATION",
        conflicts_with = "from_data"
    )]
    pub from_backup: Option<String>,
    /// Show the recovery steps and run the preflight checks, without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Recover even if other members respond, or the snapshot is from another cluster. Stop all other members first, or you will have two
    /// clusters.
    #[arg(long)]
    pub force: bool,
    /// Recover even if the machine's config lacks the key that encrypts the snapshot's Secrets. The API server is not ready until the
    /// config has that key.
    #[arg(long)]
    pub without_key: bool,
}
