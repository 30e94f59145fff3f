//! What the API has done to the machine, other than through the ledger. Errors are one line that names operation and object.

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

/// The services that this agent looks after.
pub trait Units: Send + Sync {
    /// The services that this agent looks after; no others can be restarted.
    fn services(&self) -> BoxFuture<'_, Result<Vec<ServiceState>, String>>;
    /// Whether systemd knows a unit of this name, or cannot say.
    fn has_unit(&self, name: String) -> BoxFuture<'_, bool>;
    /// Restarts one of them and waits for the job's result.
    fn restart(&self, service: String) -> BoxFuture<'_, Result<(), String>>;
}

/// How the machine goes down, and what has to agree.
pub trait Power: Send + Sync {
    /// Whether this machine may go down for a while: then it has its turn, until it is well again or
    /// stays. The error says why not: etcd's quorum would not survive it, with the numbers, or another
    /// machine has its turn.
    fn may_go_down(&self, how: Purpose) -> BoxFuture<'_, Result<(), String>>;
    /// Whose turn it is to be away, if it is anybody's.
    fn lock_holder(&self) -> BoxFuture<'_, Result<Option<MaintenanceLock>, String>>;
    /// Takes an order's last step without waiting for a look.
    fn go_down(&self, order: String) -> BoxFuture<'_, Result<(), String>>;
    /// Forgets an order, and takes back what was done for it.
    fn call_off(&self, order: String, why: String) -> BoxFuture<'_, Result<(), String>>;
    /// Describes what a drain would do to the node's pods.
    fn preview_drain(&self, max_grace: Duration) -> BoxFuture<'_, Result<DrainPreview, String>>;
    /// Which neighbours answer now.
    fn witnesses(&self) -> BoxFuture<'_, Witnesses>;
}

/// etcd's members.
pub trait Members: Send + Sync {
    /// etcd's members, as one with a vote lists them.
    fn members(&self) -> BoxFuture<'_, Result<Vec<Member>, String>>;
    /// etcd's members, as one with a vote lists them that is not this machine's.
    fn members_elsewhere(&self) -> BoxFuture<'_, Result<Vec<Member>, String>>;
    /// Takes one out, whatever that costs.
    fn remove_member(&self, id: MemberId, name: String) -> BoxFuture<'_, Result<(), String>>;
    /// Has this machine's member hand over if it leads; the new leader's name.
    fn forfeit(&self) -> BoxFuture<'_, Result<Option<String>, String>>;
    /// Has any member hand over if it leads; the new leader's name.
    fn replace_leader(&self, member: Member) -> BoxFuture<'_, Result<Option<String>, String>>;
    /// What every member says of itself, with or without a quorum.
    fn etcd(&self) -> BoxFuture<'_, Result<EtcdSeen, String>>;
    /// Takes an alarm back, whatever that hides.
    fn disarm(&self, id: MemberId, alarm: String) -> BoxFuture<'_, Result<(), String>>;
    /// Has etcd forget what was before now; the revision.
    fn compact(&self) -> BoxFuture<'_, Result<i64, String>>;
    /// Has a member give back what its database does not use.
    fn defragment(&self, member: Member) -> BoxFuture<'_, Result<(), String>>;
}

/// What etcd holds: copies of it, recovery, and whether a new cluster may begin.
pub trait EtcdData: Send + Sync {
    /// All of etcd's data: parts of a file, and how much is still to come.
    fn snapshot(&self) -> BoxFuture<'_, Result<Snapshot, String>>;
    /// Proven copies of it that are kept here, the newest first.
    fn backups(&self) -> BoxFuture<'_, Result<Vec<Kept>, String>>;
    /// One of them, as a snapshot is given; none where there is none of that name.
    fn backup(&self, name: String) -> BoxFuture<'_, Result<Option<Snapshot>, String>>;
    /// All that decides about a recovery here.
    fn survey(&self) -> BoxFuture<'_, Result<Survey, String>>;
    /// Secrets that are encrypted in the data that an order has set aside.
    fn encrypted_aside(&self, order: String) -> BoxFuture<'_, Result<Vec<Encrypted>, String>>;
    /// The names of Kubernetes Secrets that could not be read any more with these keys.
    fn secrets_unread_by(&self, keys: EncryptionKeys)
    -> BoxFuture<'_, Result<Vec<String>, String>>;
    /// Calls an order to bootstrap off that has begun nothing yet.
    fn call_off_bootstrap(&self) -> BoxFuture<'_, Result<(), String>>;
    /// Whether a new cluster may begin here. The error says why not: this machine or a peer that
    /// answers has a cluster's data.
    fn may_bootstrap(&self) -> BoxFuture<'_, Result<(), String>>;
}

/// The cluster's bootstrap tokens.
pub trait Tokens: Send + Sync {
    /// Has the cluster keep the Secret of a bootstrap token with this id.
    fn create_token(&self, id: String, secret: Value) -> BoxFuture<'_, Result<(), TokenError>>;
    /// The cluster's bootstrap tokens.
    fn tokens(&self) -> BoxFuture<'_, Result<Vec<TokenSeen>, TokenError>>;
    /// Has the cluster forget one.
    fn delete_token(&self, id: String) -> BoxFuture<'_, Result<(), TokenError>>;
}

/// Versions of this system.
pub trait Versions: Send + Sync {
    /// What there is of this system here.
    fn system(&self) -> System;
    /// What this machine does now that another version has to do as well.
    fn works(&self) -> BoxFuture<'_, Works>;
    /// Returns what the version in the inactive slot refuses in this machine's config.
    fn config_problems_of_inactive_version(&self) -> BoxFuture<'_, Result<Vec<String>, String>>;
    /// Has the release that was received written beside the system that runs, and tells how far that is until it is done.
    fn write_release(&self) -> BoxStream<'static, Result<release::Progress, String>>;
}

/// What raising a minor needs.
pub trait Raises: Send + Sync {
    /// The minor that a part of this machine runs with, where it answers.
    fn answers(&self, part: Part) -> BoxFuture<'_, Option<u16>>;
    /// That of the API server at the cluster's endpoint.
    fn cluster_minor(&self) -> BoxFuture<'_, Option<u16>>;
    /// What the cluster has against its API servers going from one minor to another.
    fn objections(&self, from: u16, to: u16) -> BoxFuture<'_, Result<Vec<String>, String>>;
    /// Whether a copy of etcd's data was just taken here, or why that has failed; without one it is begun. The outer error: not now.
    fn has_fresh_copy(&self) -> BoxFuture<'_, Result<Result<bool, String>, String>>;
}

/// What a reset needs beyond its order.
pub trait Resets: Send + Sync {
    /// This machine's disks.
    fn storage(&self, config: MachineConfig) -> BoxFuture<'_, Storage>;
    /// Deletes the node of another machine, which has given it up by this order.
    fn delete_node(&self, name: String, order: String) -> BoxFuture<'_, Result<(), String>>;
}

/// All of it.
pub trait NodeControl:
    Units + Power + Members + EtcdData + Tokens + Versions + Raises + Resets
{
}

impl<T: Units + Power + Members + EtcdData + Tokens + Versions + Raises + Resets> NodeControl
    for T
{
}
