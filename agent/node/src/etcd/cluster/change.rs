//! A short-lived lock that serializes etcd membership changes. If two members are added or promoted
//! at the same moment, etcd silently drops one request, and its caller waits until it times out.

use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, PutOptions, Txn, TxnOp};
use tokio::time::Instant;

use super::link::{Failed, limited};

/// The lock's etcd key. Its value is the peer URL or the ID of the member that is being changed.
const CHANGE: &str = "/machined/v1/change";

/// The lock's lease time. It is longer than the wait for the lock plus a change, and it frees the
/// lock if the holder dies.
const LEASE_SECONDS: i64 = 15;

/// How long to wait for another machine to release the lock.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
const CHANGE_RETRY: Duration = Duration::from_millis(50);

/// The membership change lock, as held by this machine. It contains the lease ID, or `None` if etcd
/// refused the lock.
pub(super) struct MemberChange(Option<i64>);

impl MemberChange {
    /// Waits for the lock and takes it. If etcd rejects the write, as it does while it is full or
    /// corrupt, the caller continues without the lock, because a membership change may be needed to
    /// repair the cluster.
    pub(super) async fn begin(client: &mut Client, what: &str) -> Result<Self, Failed> {
        let Ok(lease) = limited(client.lease_grant(LEASE_SECONDS, None)).await else {
            return Ok(Self(None));
        };
        let change = Self(Some(lease.id()));
        let until = Instant::now() + CHANGE_TIMEOUT;
        loop {
            let with = PutOptions::new().with_lease(lease.id());
            let taking = Txn::new()
                // A missing key has revision 0.
                .when([Compare::mod_revision(CHANGE, CompareOp::Equal, 0)])
                .and_then([TxnOp::put(CHANGE, what, Some(with))]);
            match limited(client.txn(taking)).await {
                Ok(taken) if taken.succeeded() => return Ok(change),
                Ok(_) if Instant::now() < until => tokio::time::sleep(CHANGE_RETRY).await,
                Ok(_) => {
                    change.end(client).await;
                    return Err("another machine is changing etcd's membership".to_owned());
                }
                Err(_) => {
                    change.end(client).await;
                    return Ok(Self(None));
                }
            }
        }
    }

    /// Releases the lock. If that fails, the lease expires instead.
    pub(super) async fn end(self, client: &mut Client) {
        if let Some(lease) = self.0 {
            let _ = limited(client.lease_revoke(lease)).await;
        }
    }
}
