//! The traits through which API handlers query and change the machine, other than through the
//! ledger. Each error is one line that names the operation and the object.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use machine_config::{EncryptionKeys, MachineConfig};
use machine_node::etcd::SnapshotStream;
use machine_node::etcd::backup::folder::BackupMetadata;
use machine_node::kube::tokens::{BootstrapTokenInfo, TokenError};
use machine_node::ledger::RespondingPeers;
use machine_node::provision::reset::node::NodeSummary;
use machine_node::upgrade::release::{self, InstalledVersions};
use machine_node::{DrainPreview, NodeError};
use machine_plan::etcd::health::ObservedEtcdCluster;
use machine_plan::etcd::health::disks::DiskMeasurement;
use machine_plan::etcd::maintenance_lock::{LockPurpose, MaintenanceLock};
use machine_plan::etcd::membership::{EtcdMember, MemberId};
use machine_plan::etcd::recovery::EtcdRecoveryContext;
use machine_plan::etcd::snapshot::EncryptedValue;
use machine_plan::health::snapshot::HealthSnapshot;
use machine_plan::provision::reset::StorageInventory;
use machine_plan::render::settings_check::{CheckFindings, SettingsCheck};
use machine_plan::storage::mirror::status::MirrorStatus;
use machine_plan::upgrade::minor_versions::VersionedComponent;
use serde_json::Value;

use super::SystemdUnitState;

/// Lists and restarts the systemd services that the agent manages, and checks their settings.
pub trait SystemdServiceControl: Send + Sync {
    /// Lists the services that the agent manages. No other services can be restarted.
    fn list_services(&self) -> BoxFuture<'_, anyhow::Result<Vec<SystemdUnitState>>>;
    /// Whether systemd has a unit with this name. Also returns `true` if systemd cannot be queried.
    fn has_unit(&self, name: String) -> BoxFuture<'_, bool>;
    /// Restarts a managed service and waits for the result of the systemd job.
    fn restart_service(&self, service: String) -> BoxFuture<'_, anyhow::Result<()>>;
    /// Lets the components validate their settings. No component is started or restarted.
    fn check_settings(&self, checks: Vec<SettingsCheck>) -> BoxFuture<'_, CheckFindings>;
}

/// Reboots and shuts down the machine, and runs the checks that come first.
pub trait PowerControl: Send + Sync {
    /// Takes the maintenance lock if this machine may go down. The machine holds the lock until it
    /// is healthy again or the operation is cancelled. Fails if etcd would lose quorum, giving the
    /// member counts, or if another machine holds the lock.
    fn acquire_maintenance_lock(&self, purpose: LockPurpose) -> BoxFuture<'_, anyhow::Result<()>>;
    /// Returns the maintenance lock and its holder, or `None` if the lock is free.
    fn lock_holder(&self) -> BoxFuture<'_, anyhow::Result<Option<MaintenanceLock>>>;
    /// Performs an operation's final step, the reboot or shutdown, without waiting for a reconcile
    /// pass.
    fn power_down_now(&self, operation_id: String) -> BoxFuture<'_, anyhow::Result<()>>;
    /// Cancels an operation and reverts the changes that were made for it.
    fn cancel_operation(
        &self,
        operation_id: String,
        why: String,
    ) -> BoxFuture<'_, anyhow::Result<()>>;
    /// Describes what a drain would do to the node's pods.
    fn preview_drain(&self, max_grace: Duration) -> BoxFuture<'_, anyhow::Result<DrainPreview>>;
    /// Returns the peers and gateways that respond right now.
    fn reachable_peers(&self) -> BoxFuture<'_, RespondingPeers>;
}

/// Queries and maintains the members of the etcd cluster.
pub trait EtcdMemberControl: Send + Sync {
    /// Lists the etcd members, as reported by a voting member.
    fn list_members(&self) -> BoxFuture<'_, anyhow::Result<Vec<EtcdMember>>>;
    /// Lists the etcd members, as reported by a voting member on another machine.
    fn list_members_via_peer(&self) -> BoxFuture<'_, anyhow::Result<Vec<EtcdMember>>>;
    /// Removes an etcd member without any safety checks.
    fn remove_member(&self, id: MemberId, name: String) -> BoxFuture<'_, anyhow::Result<()>>;
    /// Transfers etcd leadership away from this machine's member if it is the leader. Returns the
    /// new leader's name.
    fn forfeit_leadership(&self) -> BoxFuture<'_, anyhow::Result<Option<String>>>;
    /// Transfers etcd leadership away from the given member if it is the leader. Returns the new
    /// leader's name.
    fn replace_leader(&self, member: EtcdMember) -> BoxFuture<'_, anyhow::Result<Option<String>>>;
    /// Returns the status that each etcd member reports. This works without a quorum.
    fn observe_etcd(&self) -> BoxFuture<'_, anyhow::Result<ObservedEtcdCluster>>;
    /// Measures the members' fsync latency, which takes a few seconds.
    fn measure_etcd_disks(&self, members: Vec<EtcdMember>) -> BoxFuture<'_, Vec<DiskMeasurement>>;
    /// Disarms an etcd alarm without checking whether its cause is resolved.
    fn disarm_alarm(&self, id: MemberId, alarm: String) -> BoxFuture<'_, anyhow::Result<()>>;
    /// Compacts etcd's history up to the current revision, and returns that revision.
    fn compact(&self) -> BoxFuture<'_, anyhow::Result<i64>>;
    /// Defragments a member's database to release its unused space.
    fn defragment(&self, member: EtcdMember) -> BoxFuture<'_, anyhow::Result<()>>;
}

/// Access to etcd's data: snapshots, backups, recovery and the checks before a bootstrap.
pub trait EtcdDataControl: Send + Sync {
    /// Streams a snapshot of etcd as file chunks, each with the number of bytes remaining.
    fn snapshot(&self) -> BoxFuture<'_, anyhow::Result<SnapshotStream>>;
    /// Lists the verified etcd backups on this machine, newest first.
    fn list_backups(&self) -> BoxFuture<'_, anyhow::Result<Vec<BackupMetadata>>>;
    /// Streams the named backup like a snapshot. Returns `None` if there is no such backup.
    fn open_backup(&self, name: String) -> BoxFuture<'_, anyhow::Result<Option<SnapshotStream>>>;
    /// Collects the facts that determine whether etcd can be recovered on this machine.
    fn survey_for_recovery(&self) -> BoxFuture<'_, anyhow::Result<EtcdRecoveryContext>>;
    /// Lists the encrypted Secrets in the etcd data that an operation has set aside.
    fn set_aside_encrypted_secrets(
        &self,
        operation_id: String,
    ) -> BoxFuture<'_, anyhow::Result<Vec<EncryptedValue>>>;
    /// Returns the names of the Kubernetes Secrets that these keys cannot decrypt.
    fn secrets_unreadable_with(
        &self,
        keys: EncryptionKeys,
    ) -> BoxFuture<'_, anyhow::Result<Vec<String>>>;
    /// Cancels a bootstrap operation that has not made any changes yet.
    fn cancel_bootstrap(&self) -> BoxFuture<'_, anyhow::Result<()>>;
    /// Checks that a new cluster may be bootstrapped here. Fails if this machine or a reachable
    /// peer already has cluster data.
    fn check_can_bootstrap(&self) -> BoxFuture<'_, anyhow::Result<()>>;
}

/// Creates, lists and deletes Kubernetes bootstrap tokens.
pub trait BootstrapTokenControl: Send + Sync {
    /// Creates the Secret of the bootstrap token with this ID.
    fn create_token(&self, id: String, secret: Value) -> BoxFuture<'_, Result<(), TokenError>>;
    /// Lists the cluster's bootstrap tokens.
    fn list_tokens(&self) -> BoxFuture<'_, Result<Vec<BootstrapTokenInfo>, TokenError>>;
    /// Deletes the bootstrap token with this ID.
    fn delete_token(&self, id: String) -> BoxFuture<'_, Result<(), TokenError>>;
}

/// Reports the installed OS versions and stages new releases.
pub trait OsUpgradeControl: Send + Sync {
    /// Returns the OS versions on this machine and the state of its upgrades.
    fn installed_versions(&self) -> InstalledVersions;
    /// Records which health checks pass now. A new version must pass the same checks.
    fn health_snapshot(&self) -> BoxFuture<'_, HealthSnapshot>;
    /// Returns the problems that the version in the inactive slot finds in this machine's config.
    fn config_problems_of_inactive_version(&self) -> BoxFuture<'_, anyhow::Result<Vec<String>>>;
    /// Writes the received release to the inactive slot, and streams the progress until it is done.
    fn write_release(&self) -> BoxStream<'static, anyhow::Result<release::StagingProgress>>;
}

/// The queries that precede a minor version upgrade of Kubernetes or etcd.
pub trait MinorUpgradePreflight: Send + Sync {
    /// Returns the minor version that a component on this machine reports, or `None` if it does not
    /// respond.
    fn running_minor(&self, part: VersionedComponent) -> BoxFuture<'_, Option<u16>>;
    /// Returns the minor version of the API server at the cluster endpoint.
    fn cluster_minor(&self) -> BoxFuture<'_, Option<u16>>;
    /// Returns the preflight failures that prevent upgrading the API servers from minor version
    /// `from` to `to`.
    fn minor_upgrade_blockers(
        &self,
        from: u16,
        to: u16,
    ) -> BoxFuture<'_, anyhow::Result<Vec<String>>>;
    /// Whether this machine has a recent etcd backup; starts one if not. The inner error means that
    /// the backup failed, and the outer error that the caller should retry later.
    fn ensure_fresh_backup(&self) -> BoxFuture<'_, anyhow::Result<Result<bool, NodeError>>>;
}

/// The queries and cluster changes that a reset needs besides its stored operation.
pub trait ResetControl: Send + Sync {
    /// Returns the disk information needed to plan a reset.
    fn storage(&self, config: MachineConfig) -> BoxFuture<'_, StorageInventory>;
    /// Deletes the Node of another machine, if the given reset operation has marked it.
    fn delete_node(&self, name: String, operation_id: String) -> BoxFuture<'_, anyhow::Result<()>>;
    /// Deletes the Node of a machine that no longer exists. A Ready Node is never deleted.
    fn delete_node_if_not_ready(&self, name: String) -> BoxFuture<'_, anyhow::Result<()>>;
    /// Lists the cluster's Nodes.
    fn list_nodes(&self) -> BoxFuture<'_, anyhow::Result<Vec<NodeSummary>>>;
}

/// Reports the state of the system disks, and repairs their mirror.
pub trait SystemDiskControl: Send + Sync {
    /// Describes a key of an encrypted volume that failed its last test.
    fn disk_key_failure(&self) -> Option<String>;
    /// Asks the config's Tang servers, and describes the failure if none responds.
    fn tang_outage(&self) -> BoxFuture<'_, Option<String>>;
    /// Returns the mirror's state, or `None` if the machine has a single system disk.
    fn mirror_status(&self) -> Option<MirrorStatus>;
    /// Requests a rebuild onto the disk with this serial number or WWN, without waiting for it.
    fn request_disk_replacement(&self, serial_or_wwn: &str) -> Result<(), NodeError>;
    /// Requests a scrub of the mirror, without waiting for it.
    fn request_scrub(&self) -> Result<(), NodeError>;
}

/// Reports whether the machine's components have picked up rotated keys.
pub trait KeyRotationControl: Send + Sync {
    /// Describes the first component that does not run with the current Kubernetes and etcd keys.
    fn component_with_outdated_keys(&self) -> BoxFuture<'_, Option<String>>;
}

/// Combines all the traits through which API handlers control the machine.
pub trait NodeControl:
    SystemdServiceControl
    + PowerControl
    + EtcdMemberControl
    + EtcdDataControl
    + BootstrapTokenControl
    + OsUpgradeControl
    + MinorUpgradePreflight
    + KeyRotationControl
    + ResetControl
    + SystemDiskControl
{
}

impl<
    T: SystemdServiceControl
        + PowerControl
        + EtcdMemberControl
        + EtcdDataControl
        + BootstrapTokenControl
        + OsUpgradeControl
        + MinorUpgradePreflight
        + KeyRotationControl
        + ResetControl
        + SystemDiskControl,
> NodeControl for T
{
}
