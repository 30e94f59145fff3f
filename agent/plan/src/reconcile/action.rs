//! Defines every action that a plan can contain. Actions are idempotent: an action whose result
//! already holds succeeds.

mod display;

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::Serialize;
use serde_json::Value;

use crate::etcd::maintenance_lock::{MaintenanceLock, ObservedLock};
use crate::etcd::membership::{EtcdMembershipRecord, MemberId};
use crate::etcd::operation::RecoverySource;
use crate::network::tunnel::{TunnelDevice, TunnelPeer, TunnelPublicKey};
use crate::reconcile::extra_settings::ExtraSettingsHistory;
use crate::reconcile::observed::{PodRoute, StoppedControlPlanePods};
use crate::render::files::RenderedFile;
use crate::render::format_kind_and_name;
use crate::render::{LeafSpec, NodePatch, ObjectRemovedFromConfig, UserEditableObject};
use crate::upgrade::minor_versions::PinnedVersions;

/// A single change to the machine or its cluster.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum Action {
    /// Replaces a file atomically and durably.
    WriteFile {
        /// The file's path, mode and content. Secret content is redacted when displayed.
        file: RenderedFile,
    },
    /// Removes a file that must not exist, at least for now.
    RemoveFile {
        /// The absolute path of the file.
        path: String,
    },
    /// Sets the kernel's hostname.
    SetHostname { name: String },
    /// Deletes a network interface that the agent created, and that is no longer configured or must
    /// be recreated.
    RemoveLink {
        /// The kernel's name for the interface.
        name: String,
    },
    /// Generates a private key and obtains a signed leaf certificate for it.
    IssueLeaf {
        /// The certificate to issue, and the paths to write it to.
        leaf: Box<LeafSpec>,
        /// The reason why a new certificate is needed.
        why: String,
    },
    /// Makes systemd reload its unit files.
    ReloadManager,
    /// Starts a unit, or restarts it with new inputs, and waits for the systemd job.
    RestartUnit {
        /// The full unit name, such as "kubelet.service".
        unit: String,
        /// The digest of the unit's inputs, recorded once the systemd job is done.
        inputs: String,
    },
    /// Makes a running unit reload its configuration.
    ReloadUnit {
        /// The full unit name, including the suffix.
        unit: String,
        /// The digest of the inputs that the unit reads.
        inputs: String,
    },
    /// Clears a unit's failed state and starts the unit.
    StartUnit {
        /// The full unit name, including the suffix.
        unit: String,
        /// The digest of the inputs that the unit reads.
        inputs: String,
    },
    /// Stops the pods of a component's earlier manifests through containerd, with a grace period.
    StopOutdatedPod {
        /// The component's name, such as "kube-apiserver".
        name: String,
        /// The IDs of the pod sandboxes to stop.
        sandboxes: Vec<String>,
    },
    /// Stops a unit that only an earlier config required.
    StopUnit {
        /// The full unit name, including the suffix.
        unit: String,
    },
    /// Stores the control plane addresses, for use in a later boot when no control plane is
    /// reachable.
    KeepControlPlanes {
        /// The node IPs of the control planes, sorted.
        addresses: Vec<IpAddr>,
    },
    /// Stores the addresses of the other Nodes, from which the next pass renders the firewall rules.
    StorePeerAddresses {
        /// The node IPs, sorted.
        addresses: Vec<IpAddr>,
    },
    /// Applies Kubernetes objects in order with server-side apply, then deletes unwanted objects
    /// that the agent still owns.
    ApplyObjects {
        /// The complete objects to apply.
        #[serde(serialize_with = "serialize_names_only")]
        objects: Vec<Value>,
        /// The objects that belong to the cluster after their first apply, by name.
        #[serde(skip)]
        kept: BTreeMap<String, UserEditableObject>,
        /// The objects to delete, identified by kind and name.
        #[serde(serialize_with = "serialize_names_only")]
        unwanted: Vec<Value>,
        /// The objects that only an earlier config of this machine contained.
        #[serde(skip)]
        left_out: Vec<ObjectRemovedFromConfig>,
        /// Whether to create only the missing objects, and to change and delete none, as in a takeover.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        create_only: bool,
        /// The digest to record once all objects are applied.
        digest: String,
    },
    /// Sets a node's labels, annotations and taints, and removes any that only an earlier config
    /// set.
    MarkNode {
        /// The name of the Kubernetes node.
        name: String,
        /// The labels, annotations and taints to change.
        #[serde(flatten)]
        change: NodePatch,
    },
    /// Removes a taint from this machine's node, regardless of the taint's effect.
    UntaintNode {
        /// The name of the Kubernetes node.
        name: String,
        /// The key of the taint to remove.
        key: String,
    },
    /// Assigns pod CIDRs to a node while the cluster has no controller manager to do so.
    AssignPodCidrs {
        /// The name of the Kubernetes node.
        name: String,
        /// The lowest unassigned subnet of each IP family, as the controller manager would choose.
        cidrs: Vec<IpNet>,
    },
    /// Updates the kernel's routes to the pods of other nodes.
    SetRoutes {
        /// The routes to create or replace.
        add: Vec<PodRoute>,
        /// The routes to delete.
        remove: Vec<PodRoute>,
    },
    /// Creates or updates the pod network's WireGuard device, and generates the node's key if there
    /// is none. Existing peers and their sessions are kept.
    SetTunnel {
        /// The device's MTU, addresses and routes. Other addresses and routes are removed.
        device: TunnelDevice,
    },
    /// Updates the peers of the WireGuard device. Peers in neither list are not changed.
    SetTunnelPeers {
        /// The peers to create or update.
        set: Vec<TunnelPeer>,
        /// The peers to delete.
        remove: Vec<TunnelPublicKey>,
    },
    /// Deletes the node's WireGuard key and device.
    RemoveTunnel,
    /// Cordons this machine's node and evicts as many pods as possible within one minute.
    DrainNode {
        /// The name of the Kubernetes node.
        name: String,
    },
    /// Makes this machine's node schedulable again.
    UncordonNode {
        /// The name of the Kubernetes node.
        name: String,
    },
    /// Approves the certificate signing request (CSR) for a kubelet's serving certificate.
    ApproveServing {
        /// The name of the CSR.
        name: String,
        /// The UID of the CSR, so that a later CSR with the same name is never approved by mistake.
        uid: String,
        /// The node whose kubelet made the request.
        node: String,
    },
    /// Reports once why kubelet serving CSRs are not being approved.
    TellServing {
        /// The name of one of the affected CSRs.
        name: String,
        /// The requester, formatted for display.
        whom: String,
        /// The reason why the CSRs are not approved.
        why: String,
    },
    /// Adds this machine to the etcd cluster as a learner, and stores the membership.
    JoinEtcd {
        /// The name of the new etcd member.
        name: String,
        /// The URL at which other etcd members will reach this member.
        peer_url: String,
    },
    /// Stores this machine's etcd membership in the ledger.
    KeepMembership {
        /// The membership record to store.
        membership: EtcdMembershipRecord,
    },
    /// Promotes an etcd learner that has caught up to a voting member.
    PromoteMember {
        id: MemberId,
        /// The name of the etcd member.
        name: String,
    },
    /// Updates the peer URL of a voting etcd member.
    UpdateMember {
        id: MemberId,
        /// The name of the etcd member.
        name: String,
        /// The new URL at which other etcd members will reach this member.
        peer_url: String,
    },
    /// Removes a member from the etcd cluster.
    RemoveMember {
        id: MemberId,
        /// The name of the etcd member, or its expected address if it has no name.
        name: String,
        /// The reason for the removal.
        why: String,
    },
    /// Acquires the maintenance lock, or renews it if this machine already holds it.
    #[serde(rename = "take-turn")]
    AcquireLock {
        /// The lock record to write, with the holder and the purpose.
        #[serde(rename = "turn")]
        maintenance_lock: MaintenanceLock,
        /// The existing lock to replace: either this machine's own, or a lock whose holder is no
        /// longer an etcd member.
        over: Option<ObservedLock>,
    },
    /// Releases the maintenance lock that this machine holds.
    #[serde(rename = "give-turn")]
    ReleaseLock {
        /// The lock as observed. Its revision ensures that a later lock is never released by
        /// mistake.
        seen: ObservedLock,
    },
    /// Disarms an etcd alarm whose cause or member no longer exists.
    DisarmAlarm {
        /// The etcd member that raised the alarm.
        id: MemberId,
        /// The alarm type, such as "NOSPACE".
        alarm: String,
        /// The reason why the alarm can be disarmed.
        why: &'static str,
    },
    /// Defragments an etcd member's database. The member serves no requests meanwhile, so if it is
    /// this machine's member and the leader, it transfers leadership first.
    DefragmentEtcd {
        id: MemberId,
        /// The name of the etcd member.
        name: String,
        /// The address of the machine that runs the etcd member.
        ip: IpAddr,
        /// Whether etcd rejects writes because it is out of space. If so, its history is compacted
        /// first.
        full: bool,
    },
    /// Starts a helper that takes and verifies an etcd backup, or a helper that uploads existing
    /// backups. The action does not wait for the helper.
    BackUpEtcd {
        /// The ID of this machine's etcd member.
        id: MemberId,
        /// `true` to take a backup, `false` to upload existing backups.
        take: bool,
        /// The observed etcd revision of the shared backup record: 0 if the record does not exist,
        /// `None` if it is unreadable.
        over: Option<i64>,
    },
    /// Transfers etcd leadership from this machine's member to another voting member.
    ForfeitLeadership {
        id: MemberId,
        /// The name of the etcd member.
        name: String,
        /// The reason for the leadership transfer.
        why: &'static str,
    },
    /// Removes this machine's member from the etcd cluster, after transferring leadership if
    /// necessary.
    LeaveEtcd {
        id: MemberId,
        /// The name of the etcd member.
        name: String,
    },
    /// Restores etcd data into a separate directory, as a new cluster whose only member is this
    /// machine.
    RestoreEtcd {
        /// The ID of the recovery operation. It is also used as the new cluster's token.
        order: String,
        /// The data to restore from.
        from: RecoverySource,
        /// The name of the restored etcd member.
        name: String,
        /// The URL at which other etcd members will reach this member.
        peer_url: String,
    },
    /// Replaces etcd's data with the restored data, and deletes the stored membership. The old data
    /// is kept under another name.
    PlaceEtcd {
        /// The ID of the operation that this action is part of.
        order: String,
    },
    /// Deletes the stored membership and moves etcd's data aside.
    SetEtcdAside {
        /// The ID of the operation that this action is part of.
        order: String,
    },
    /// Marks an etcd operation as completed in the ledger.
    FinishEtcdOrder {
        /// The ID of the completed operation.
        order: String,
    },
    /// Marks the bootstrap operation as completed in the ledger, because the cluster now exists.
    FinishBootstrap,
    /// Releases the virtual IP so that another control plane can take it over.
    ReleaseVirtualIp {
        /// The ID of the operation that this action is part of.
        order: String,
    },
    /// Cordons this machine's node and makes one eviction attempt for each pod on it.
    EvictPods {
        /// The ID of the operation that this action is part of.
        order: String,
        /// The number of pods that remained in the previous eviction pass.
        left: Option<usize>,
        /// The reasons why evictions were refused in the previous pass.
        held: Vec<String>,
        /// The volumes that were still attached in the previous pass.
        volumes: Vec<String>,
    },
    /// Removes static pod manifests and waits for the pods to stop.
    StopPods {
        /// The ID of the operation that this action is part of.
        order: String,
        /// The group of static pods to stop.
        pods: StoppedControlPlanePods,
        /// The paths of the static pod manifests to remove.
        manifests: Vec<String>,
    },
    /// Transfers etcd leadership, prepares the next boot, and asks systemd to reboot or power off
    /// the machine.
    GoDown {
        /// The ID of the operation that this action is part of.
        order: String,
    },
    /// Cancels an operation and reverts the changes that were made for it.
    CallOff {
        /// The ID of the operation to cancel.
        order: String,
        /// The reason for the cancellation.
        why: String,
    },
    /// Stores which extra settings each component has run with, and which made it crash.
    RecordSettings {
        /// Plans omit the history, because it quotes the components' logs.
        #[serde(skip)]
        history: ExtraSettingsHistory,
    },
    /// Stores the machine's Kubernetes and etcd minor versions.
    PinVersions {
        /// The observed versions. If an upgrade request has replaced them since, nothing is stored.
        expected: Box<PinnedVersions>,
        updated: Box<PinnedVersions>,
        /// Set if the update rolls the API server back to its previous minor version.
        rollback_reason: Option<String>,
    },
}

impl Action {
    /// Whether the action is repeated in every reconcile pass while the stage waits. Such an action
    /// is not reported as an event and does not trigger an immediate further pass.
    pub const fn repeats_every_pass(&self) -> bool {
        matches!(self, Self::EvictPods { .. })
    }
}

// Objects may contain a token, so only their names are serialized. The names are enough to
// understand a plan.
fn serialize_names_only<S: serde::Serializer>(
    objects: &[Value],
    out: S,
) -> Result<S::Ok, S::Error> {
    out.collect_seq(objects.iter().map(format_kind_and_name))
}
