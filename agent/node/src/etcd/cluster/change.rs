//! A short-lived lock that serializes etcd membership changes. If two members are added or promoted
//! at the same moment, etcd silently drops one request, and its caller waits until it times out.

use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, PutOptions, Txn, TxnOp};
use tokio::time::Instant;

use super::connection::with_timeout;
use crate::etcd::EtcdError;

/// The lock's etcd key. Its value is the peer URL or the ID of the member that is being changed.
const CHANGE_LOCK_KEY: &str = "/machined/v1/change";

/// The lock's lease time. It is longer than the wait for the lock plus a change, and it frees the
/// lock if the holder dies.
const LEASE_SECONDS: i64 = 15;

/// How long to wait for another machine to release the lock.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
const CHANGE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The membership change lock, as held by this machine. It contains the lease ID, or `None` if etcd
/// refused the lock.
pub(super) struct MemberChangeLock(Option<i64>);

impl MemberChangeLock {
    /// Waits for the lock and takes it. If etcd rejects the write, as it does while it is full or
    /// corrupt, the caller continues without the lock, because a membership change may be needed to
    /// repair the cluster.
    pub(super) async fn acquire(client: &mut Client, subject: &str) -> Result<Self, EtcdError> {
        let Ok(lease) = with_timeout(client.lease_grant(LEASE_SECONDS, None)).await else {
            return Ok(Self(None));
        };
        let change = Self(Some(lease.id()));
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        loop {
            let options = PutOptions::new().with_lease(lease.id());
            let txn = Txn::new()
                // A missing key has revision 0.
                .when([Compare::mod_revision(CHANGE_LOCK_KEY, CompareOp::Equal, 0)])
                .and_then([TxnOp::put(CHANGE_LOCK_KEY, subject, Some(options))]);
            match with_timeout(client.txn(txn)).await {
                Ok(taken) if taken.succeeded() => return Ok(change),
                Ok(_) if Instant::now() < deadline => {
                    tokio::time::sleep(CHANGE_RETRY_INTERVAL).await
                }
                Ok(_) => {
                    change.release(client).await;
                    return Err(EtcdError::MembershipChangeInProgress);
                }
                Err(_) => {
                    change.release(client).await;
                    return Ok(Self(None));
                }
            }
        }
    }

    /// Releases the lock. If that fails, the lease expires instead.
    pub(super) async fn release(self, client: &mut Client) {
        if let Some(lease) = self.0 {
            let _ = with_timeout(client.lease_revoke(lease)).await;
        }
    }
}
