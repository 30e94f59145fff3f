//! The maintenance lock, which allows one machine at a time to be down. It is one etcd key that is
//! changed only by compare-and-swap on its revision.

use std::collections::BTreeSet;
use std::net::IpAddr;

use etcd_client::{Compare, CompareOp, KeyValue, Txn, TxnOp, TxnOpResponse};
use machine_plan::etcd::maintenance_lock::{MaintenanceLock, ObservedLock, is_lock_renewal};
use machine_plan::health::probe::Probe;

use super::connection::with_timeout;
use super::{EtcdClient, etcd_error};
use crate::NodeError;
use crate::etcd::EtcdError;

/// The lock's etcd key, outside the API server's prefix. It has no lease, because a rebooting
/// machine must hold the lock until it is healthy again.
pub(super) const LOCK_KEY: &str = "/machined/v1/turn";

impl EtcdClient {
    /// Tries to replace the observed lock, `expected`, with `maintenance_lock`. Losing to another
    /// machine is not an error: the next reconcile pass sees the new holder. Failing to renew this
    /// machine's own lock is an error.
    pub async fn try_acquire_or_renew_lock(
        &self,
        addresses: &BTreeSet<IpAddr>,
        maintenance_lock: &MaintenanceLock,
        expected: Option<&ObservedLock>,
    ) -> Result<(), NodeError> {
        match self
            .compare_and_swap_lock(addresses, maintenance_lock, expected)
            .await
        {
            Ok(false) if is_lock_renewal(maintenance_lock, expected) => Err(acquire_error(
                "this machine no longer holds the lock, so it cannot renew it",
            )),
            tried => tried.map(drop),
        }
    }

    /// Writes the lock if it is unchanged since `expected` was observed. Returns whether this
    /// machine now holds it.
    pub async fn compare_and_swap_lock(
        &self,
        addresses: &BTreeSet<IpAddr>,
        maintenance_lock: &MaintenanceLock,
        expected: Option<&ObservedLock>,
    ) -> Result<bool, NodeError> {
        let value = maintenance_lock.to_bytes().map_err(acquire_error)?;
        let mut client = self
            .connect_to_voter(addresses)
            .await
            .map_err(acquire_error)?
            .client;
        // A missing key has revision 0.
        let revision = expected.map_or(0, |observed| observed.revision);
        let txn = Txn::new()
            .when([Compare::mod_revision(LOCK_KEY, CompareOp::Equal, revision)])
            .and_then([TxnOp::put(LOCK_KEY, value, None)])
            .or_else([TxnOp::get(LOCK_KEY, None)]);
        let response = with_timeout(client.txn(txn)).await;
        let response = response.map_err(|e| acquire_error(EtcdError::from(e)))?;
        if response.succeeded() {
            return Ok(true);
        }
        // An earlier attempt may have succeeded without the agent receiving the response.
        Ok(response.op_responses().iter().any(|op| match op {
            TxnOpResponse::Get(existing) => match parse_lock(existing.kvs()) {
                Probe::Seen(observed) => observed.maintenance_lock == *maintenance_lock,
                _ => false,
            },
            _ => false,
        }))
    }

    /// Releases the lock, unless it has changed since it was observed.
    pub async fn release_lock(
        &self,
        addresses: &BTreeSet<IpAddr>,
        observed: &ObservedLock,
    ) -> Result<(), NodeError> {
        let fail = |why| etcd_error("release", "the maintenance lock".to_owned(), why);
        let mut client = self
            .connect_to_voter(addresses)
            .await
            .map_err(|e| fail(e.to_string()))?
            .client;
        let txn = Txn::new()
            .when([Compare::mod_revision(
                LOCK_KEY,
                CompareOp::Equal,
                observed.revision,
            )])
            .and_then([TxnOp::delete(LOCK_KEY, None)]);
        let result = with_timeout(client.txn(txn)).await;
        result
            .map(drop)
            .map_err(|e| fail(EtcdError::from(e).to_string()))
    }
}

/// Finds and parses the maintenance lock among the given etcd keys.
pub(super) fn parse_lock(stored: &[KeyValue]) -> Probe<ObservedLock> {
    let Some(stored) = stored
        .iter()
        .find(|stored| stored.key() == LOCK_KEY.as_bytes())
    else {
        return Probe::Absent;
    };
    match MaintenanceLock::from_bytes(stored.value()) {
        Ok(maintenance_lock) => Probe::Seen(ObservedLock {
            maintenance_lock,
            revision: stored.mod_revision(),
        }),
        Err(why) => Probe::Unreadable(format!(
            "cannot parse the maintenance lock in etcd key {LOCK_KEY}: {why}"
        )),
    }
}

fn acquire_error(why: impl ToString) -> NodeError {
    etcd_error(
        "acquire",
        "the maintenance lock".to_owned(),
        why.to_string(),
    )
}
