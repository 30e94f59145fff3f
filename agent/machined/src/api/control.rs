//! The traits through which API handlers query and change the machine, other than through the
//! ledger. Each error is one line that names the operation and the object.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use machine_config::{EncryptionKeys, MachineConfig};
use machine_node::DrainPreview;
use machine_node::etcd::Snapshot;
use machine_node::etcd::backup::folder::Kept;
use machine_node::kube::tokens::{TokenError, TokenSeen};
use machine_node::ledger::Witnesses;
use machine_node::upgrade::release::{self, System};
use machine_plan::etcd_health::EtcdSeen;
use machine_plan::maintenance_lock::{MaintenanceLock, Purpose};
use machine_plan::membership::{Member, MemberId};
use machine_plan::minors::Part;
use machine_plan::recovery::Survey;
use machine_plan::reset::Storage;
use machine_plan::snapshot::Encrypted;
use machine_plan::trial::Works;
use serde_json::Value;

use super::ServiceState;

/// Lists and restarts the systemd services that the agent manages.
pub trait Units: Send + Sync {
    /// Lists the services that the agent manages. No other services can be restarted.
    fn services(&self) -> BoxFuture<'_, Result<Vec<ServiceState>, String>>;
    /// Whether systemd has a unit with this name. Also returns `true` if systemd cannot be queried.
    fn has_unit(&self, name: String) -> BoxFuture<'_, bool>;
    /// Restarts a managed service and waits for the result of the systemd job.
    fn restart(&self, service: String) -> BoxFuture<'_, Result<(), String>>;
}

/// Reboots and shuts down the machine, and runs the checks that come first.
pub trait Power: Send + Sync {
    /// Takes the maintenance lock if this machine may go down. The machine holds the lock until it
    /// is healthy again or the operation is canceled. Fails if etcd would lose quorum, giving the
    /// member counts, or if another machine holds the lock.
    fn may_go_down(&self, how: Purpose) -> BoxFuture<'_, Result<(), String>>;
    /// Returns the maintenance lock and its holder, or `None` if the lock is free.
    fn lock_holder(&self) -> BoxFuture<'_, Result<Option<MaintenanceLock>, String>>;
    /// Performs an operation's final step, the reboot or shutdown, without waiting for a reconcile
    /// pass.
    fn go_down(&self, order: String) -> BoxFuture<'_, Result<(), String>>;
    /// Cancels an operation and reverts the changes that were made for it.
    fn call_off(&self, order: String, why: String) -> BoxFuture<'_, Result<(), String>>;
    /// Describes what a drain would do to the node's pods.
    fn preview_drain(&self, max_grace: Duration) -> BoxFuture<'_, Result<DrainPreview, String>>;
    /// Returns the peers and gateways that respond right now.
    fn witnesses(&self) -> BoxFuture<'_, Witnesses>;
}

/// Queries and maintains the members of the etcd cluster.
pub trait Members: Send + Sync {
    /// Lists the etcd members, as reported by a voting member.
    fn members(&self) -> BoxFuture<'_, Result<Vec<Member>, String>>;
    /// Lists the etcd members, as reported by a voting member on another machine.
    fn members_elsewhere(&self) -> BoxFuture<'_, Result<Vec<Member>, String>>;
    /// Removes an etcd member without any safety checks.
    fn remove_member(&self, id: MemberId, name: String) -> BoxFuture<'_, Result<(), String>>;
    /// Transfers etcd leadership away from this machine's member if it is the leader. Returns the
    /// new leader's name.
    fn forfeit(&self) -> BoxFuture<'_, Result<Option<String>, String>>;
    /// Transfers etcd leadership away from the given member if it is the leader. Returns the new
    /// leader's name.
    fn replace_leader(&self, member: Member) -> BoxFuture<'_, Result<Option<String>, String>>;
    /// Returns the status that each etcd member reports. This works without a quorum.
    fn etcd(&self) -> BoxFuture<'_, Result<EtcdSeen, String>>;
    /// Disarms an etcd alarm without checking whether its cause is resolved.
    fn disarm(&self, id: MemberId, alarm: String) -> BoxFuture<'_, Result<(), String>>;
    /// Compacts etcd's history up to the current revision, and returns that revision.
    fn compact(&self) -> BoxFuture<'_, Result<i64, String>>;
    /// Defragments a member's database to release its unused space.
    fn defragment(&self, member: Member) -> BoxFuture<'_, Result<(), String>>;
}

/// Access to etcd's data: snapshots, backups, recovery and the checks before a bootstrap.
pub trait EtcdData: Send + Sync {
    /// Streams a snapshot of etcd as file chunks, each with the number of bytes remaining.
    fn snapshot(&self) -> BoxFuture<'_, Result<Snapshot, String>>;
    /// Lists the verified etcd backups on this machine, newest first.
    fn backups(&self) -> BoxFuture<'_, Result<Vec<Kept>, String>>;
    /// Streams the named backup like a snapshot. Returns `None` if there is no such backup.
    fn backup(&self, name: String) -> BoxFuture<'_, Result<Option<Snapshot>, String>>;
    /// Collects the facts that determine whether etcd can be recovered on this machine.
    fn survey(&self) -> BoxFuture<'_, Result<Survey, String>>;
    /// Lists the encrypted Secrets in the etcd data that an operation has set aside.
    fn encrypted_aside(&self, order: String) -> BoxFuture<'_, Result<Vec<Encrypted>, String>>;
    /// Returns the names of the Kubernetes Secrets that these keys cannot decrypt.
    fn secrets_unread_by(&self, keys: EncryptionKeys)
    -> BoxFuture<'_, Result<Vec<String>, String>>;
    /// Cancels a bootstrap operation that has not made any changes yet.
    fn call_off_bootstrap(&self) -> BoxFuture<'_, Result<(), String>>;
    /// Checks that a new cluster may be bootstrapped here. Fails if this machine or a reachable
    /// peer already has cluster data.
    fn may_bootstrap(&self) -> BoxFuture<'_, Result<(), String>>;
}

/// Creates, lists and deletes Kubernetes bootstrap tokens.
pub trait Tokens: Send + Sync {
    /// Creates the Secret of the bootstrap token with this ID.
    fn create_token(&self, id: String, secret: Value) -> BoxFuture<'_, Result<(), TokenError>>;
    /// Lists the cluster's bootstrap tokens.
    fn tokens(&self) -> BoxFuture<'_, Result<Vec<TokenSeen>, TokenError>>;
    /// Deletes the bootstrap token with this ID.
    fn delete_token(&self, id: String) -> BoxFuture<'_, Result<(), TokenError>>;
}

/// Reports the installed OS versions and stages new releases.
pub trait Versions: Send + Sync {
    /// Returns the OS versions on this machine and the state of its upgrades.
    fn system(&self) -> System;
    /// Records which health checks pass now. A new version must pass the same checks.
    fn works(&self) -> BoxFuture<'_, Works>;
    /// Returns the problems that the version in the inactive slot finds in this machine's config.
    fn config_problems_of_inactive_version(&self) -> BoxFuture<'_, Result<Vec<String>, String>>;
    /// Writes the received release to the inactive slot, and streams the progress until it is done.
    fn write_release(&self) -> BoxStream<'static, Result<release::Progress, String>>;
}

/// The queries that precede a minor version upgrade of Kubernetes or etcd.
pub trait Raises: Send + Sync {
    /// Returns the minor version that a component on this machine reports, or `None` if it does not
    /// respond.
    fn answers(&self, part: Part) -> BoxFuture<'_, Option<u16>>;
    /// Returns the minor version of the API server at the cluster endpoint.
    fn cluster_minor(&self) -> BoxFuture<'_, Option<u16>>;
    /// Returns the preflight failures that prevent upgrading the API servers from minor version
    /// `from` to `to`.
    fn objections(&self, from: u16, to: u16) -> BoxFuture<'_, Result<Vec<String>, String>>;
    /// Whether this machine has a recent etcd backup; starts one if not. The inner error means that
    /// the backup failed, and the outer error that the caller should retry later.
    fn has_fresh_copy(&self) -> BoxFuture<'_, Result<Result<bool, String>, String>>;
}

/// The queries and cluster changes that a reset needs besides its stored operation.
pub trait Resets: Send + Sync {
    /// Returns the disk information needed to plan a reset.
    fn storage(&self, config: MachineConfig) -> BoxFuture<'_, Storage>;
    /// Deletes the Node of another machine, if the given reset operation has marked it.
    fn delete_node(&self, name: String, order: String) -> BoxFuture<'_, Result<(), String>>;
}

/// Combines all the traits through which API handlers control the machine.
pub trait NodeControl:
    Units + Power + Members + EtcdData + Tokens + Versions + Raises + Resets
{
}

impl<T: Units + Power + Members + EtcdData + Tokens + Versions + Raises + Resets> NodeControl
    for T
{
}
