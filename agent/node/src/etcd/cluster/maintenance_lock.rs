//! The maintenance lock, which allows one machine at a time to be down. It is one etcd key that is
//! changed only by compare-and-swap on its revision.

use std::collections::BTreeSet;
use std::net::IpAddr;

use etcd_client::{Compare, CompareOp, KeyValue, Txn, TxnOp, TxnOpResponse};
use machine_plan::maintenance_lock::{LockSeen, MaintenanceLock, renews};
use machine_plan::observed::Probe;

use super::link::{limited, said};
use super::{EtcdClient, failed};
use crate::NodeError;

/// The lock's etcd key, outside the API server's prefix. It has no lease, because a rebooting
/// machine must hold the lock until it is healthy again.
pub(super) const TURN: &str = "/machined/v1/turn";

impl EtcdClient {
    /// Tries to replace the observed lock, `expected`, with `maintenance_lock`. Losing to another
    /// machine is not an error: the next reconcile pass sees the new holder. Failing to renew this
    /// machine's own lock is an error.
    pub async fn acquire_lock(
        &self,
        at: &BTreeSet<IpAddr>,
        maintenance_lock: &MaintenanceLock,
        over: Option<&LockSeen>,
    ) -> Result<(), NodeError> {
        match self.try_lock(at, maintenance_lock, over).await {
            Ok(false) if renews(maintenance_lock, over) => {
                Err(not_taken("this machine no longer holds the lock".to_owned()))
            }
            tried => tried.map(drop),
        }
    }

    /// Writes the lock if it is unchanged since `expected` was observed. Returns whether this
    /// machine now holds it.
    pub async fn try_lock(
        &self,
        at: &BTreeSet<IpAddr>,
        maintenance_lock: &MaintenanceLock,
        over: Option<&LockSeen>,
    ) -> Result<bool, NodeError> {
        let value = maintenance_lock.written().map_err(not_taken)?;
        let mut client = self.voter(at).await.map_err(not_taken)?.client;
        // A missing key has revision 0.
        let known = over.map_or(0, |seen| seen.revision);
        let taking = Txn::new()
            .when([Compare::mod_revision(TURN, CompareOp::Equal, known)])
            .and_then([TxnOp::put(TURN, value, None)])
            .or_else([TxnOp::get(TURN, None)]);
        let answer = limited(client.txn(taking)).await;
        let answer = answer.map_err(|e| not_taken(said(e)))?;
        if answer.succeeded() {
            return Ok(true);
        }
        // An earlier attempt may have succeeded without the agent receiving the response.
        Ok(answer.op_responses().iter().any(|op| match op {
            TxnOpResponse::Get(there) => match held(there.kvs()) {
                Probe::Seen(seen) => seen.maintenance_lock == *maintenance_lock,
                _ => false,
            },
            _ => false,
        }))
    }

    /// Releases the lock, unless it has changed since it was observed.
    pub async fn release_lock(
        &self,
        at: &BTreeSet<IpAddr>,
        seen: &LockSeen,
    ) -> Result<(), NodeError> {
        let fail = |why| failed("release", "the maintenance lock".to_owned(), why);
        let mut client = self.voter(at).await.map_err(fail)?.client;
        let giving = Txn::new()
            .when([Compare::mod_revision(TURN, CompareOp::Equal, seen.revision)])
            .and_then([TxnOp::delete(TURN, None)]);
        let given = limited(client.txn(giving)).await;
        given.map(drop).map_err(|e| fail(said(e)))
    }
}

/// Finds and parses the maintenance lock among the given etcd keys.
pub(super) fn held(kept: &[KeyValue]) -> Probe<LockSeen> {
    let Some(kept) = kept.iter().find(|kept| kept.key() == TURN.as_bytes()) else {
        return Probe::Absent;
    };
    match MaintenanceLock::read(kept.value()) {
        Ok(maintenance_lock) => Probe::Seen(LockSeen {
            maintenance_lock,
            revision: kept.mod_revision(),
        }),
        Err(why) => Probe::Unreadable(format!("cannot parse etcd key {TURN}: {why}")),
    }
}

fn not_taken(why: String) -> NodeError {
    failed("take", "the maintenance lock".to_owned(), why)
}
