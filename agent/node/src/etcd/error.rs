//! The error type for requests to etcd.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use crate::error::format_error_chain;
use crate::host::journal::to_truncated_single_line;
use crate::kube::TlsConfigError;

/// Part of etcd's error when its database has reached its quota.
const ERR_NO_SPACE: &str = "database space exceeded";
const NO_SPACE_HINT: &str = "to free space in etcd's full database, run machinectl etcd defrag, then machinectl etcd alarm disarm";

/// A failed request to an etcd member or to the etcd cluster.
#[derive(Debug, thiserror::Error)]
pub enum EtcdError {
    #[error("{}", describe_client_error(.0))]
    Request(Box<etcd_client::Error>),
    #[error("{}", format_error_chain(.0))]
    Transport(tonic::transport::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Tls(#[from] TlsConfigError),
    #[error(transparent)]
    Serialize(#[from] serde_json::Error),
    #[error("{ip}: {error}")]
    Member { ip: IpAddr, error: Box<EtcdError> },
    #[error("{}", summarize(.0))]
    AllMembersFailed(Vec<EtcdError>),
    #[error("no response within {seconds} s")]
    Timeout { seconds: u64 },
    #[error("{}", to_truncated_single_line(.response, 300))]
    MetricsRefused { response: String },
    #[error("cannot read {}: {error}", .path.display())]
    ReadCredentials { path: PathBuf, error: io::Error },
    #[error("no other etcd member is known")]
    NoKnownMember,
    #[error("cannot query the etcd member's status: its address is unknown")]
    UnknownMemberAddress,
    #[error("{ip}: a different etcd member, {name}, responds at this address")]
    WrongMember { ip: IpAddr, name: String },
    #[error("another machine is changing etcd's membership")]
    MembershipChangeInProgress,
    #[error("{why}")]
    UnreadableBackupRecord { why: String },
    #[error("other machines keep changing the backup record in etcd")]
    BackupRecordContended,
    #[error("etcd compaction did not finish within {seconds} s")]
    CompactionTimeout { seconds: u64 },
    #[error("{ip}: defragmentation did not finish within {seconds} s")]
    DefragmentationTimeout { ip: IpAddr, seconds: u64 },
    #[error("unknown etcd alarm {alarm}")]
    UnknownAlarm { alarm: String },
    #[error("no etcd member responds: {why}")]
    NoMemberResponds { why: String },
    #[error("no etcd member is known to take the snapshot from")]
    NoSnapshotSource,
    #[error("no voting etcd member responds, so none can provide the snapshot")]
    NoVoterForSnapshot,
    #[error("the scan of Secrets in etcd did not finish within {seconds} s")]
    SecretScanTimeout { seconds: u64 },
}

impl EtcdError {
    /// Attributes an error to the member at `ip`, so that the message starts with its address.
    pub(super) fn at_member(ip: IpAddr, error: impl Into<Self>) -> Self {
        Self::Member {
            ip,
            error: Box::new(error.into()),
        }
    }
}

impl From<etcd_client::Error> for EtcdError {
    fn from(error: etcd_client::Error) -> Self {
        Self::Request(Box::new(error))
    }
}

/// Converts an etcd client error to a message, and adds a hint if the database is full.
fn describe_client_error(error: &etcd_client::Error) -> String {
    match error {
        etcd_client::Error::GRpcStatus(status) if status.message().contains(ERR_NO_SPACE) => {
            format!("{}: {NO_SPACE_HINT}", status.message())
        }
        etcd_client::Error::GRpcStatus(status) => status.message().to_owned(),
        etcd_client::Error::Internal(why) => why.clone(),
        other => other.to_string(),
    }
}

fn summarize(errors: &[EtcdError]) -> String {
    let messages: Vec<_> = errors.iter().map(ToString::to_string).collect();
    to_truncated_single_line(&messages.join("; "), 300)
}
