//! The whole vocabulary of effects. Executing one that is already so succeeds.

mod words;

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::Serialize;
use serde_json::Value;

use crate::files::RenderedFile;
use crate::maintenance_lock::{LockSeen, MaintenanceLock};
use crate::membership::{MemberId, Membership};
use crate::observed::{Retire, Route};
use crate::order::RecoverySource;
use crate::render::{Kept, Leaf, LeftOut, NodeChange};

/// One effect on the machine or its cluster.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum Action {
    /// Replace a file as a whole, durably.
    WriteFile {
        /// Path, mode and content; secret content is redacted when shown.
        file: RenderedFile,
    },
    /// Remove a file that is not wanted, or not now.
    RemoveFile {
        /// Absolute path.
        path: String,
    },
    /// Set the kernel's hostname.
    SetHostname {
        /// The name.
        name: String,
    },
    /// Take away an interface that the machine made, and that is to be no more, or another.
    RemoveLink {
        /// The kernel's name of it.
        name: String,
    },
    /// Make a key and have its certificate signed.
    IssueLeaf {
        /// What and where to.
        leaf: Box<Leaf>,
        /// Why a new one is needed.
        why: String,
    },
    /// Have systemd read its unit files again.
    ReloadManager,
    /// Start a unit, or restart it with new inputs, and follow the job.
    RestartUnit {
        /// Full name, such as "kubelet.service".
        unit: String,
        /// Digest of what the unit reads; noted once the job is done.
        inputs: String,
    },
    /// Have a running unit read its configuration again.
    ReloadUnit {
        /// Full name.
        unit: String,
        /// Digest of what the unit reads.
        inputs: String,
    },
    /// Clear a unit's failed state and start it.
    StartUnit {
        /// Full name.
        unit: String,
        /// Digest of what the unit reads.
        inputs: String,
    },
    /// Stop a unit that an earlier document wanted.
    StopUnit {
        /// Full name.
        unit: String,
    },
    /// Keep where control planes are, for a boot in which none can be asked.
    KeepControlPlanes {
        /// Their nodes' own addresses, sorted.
        addresses: Vec<IpAddr>,
    },
    /// Server-side apply, in order; then what is not wanted goes, where it is still ours.
    ApplyObjects {
        /// Whole objects.
        #[serde(serialize_with = "names_only")]
        objects: Vec<Value>,
        /// Which of them are the cluster's own once they were applied.
        #[serde(skip)]
        kept: BTreeMap<String, Kept>,
        /// By kind and name.
        #[serde(serialize_with = "names_only")]
        unwanted: Vec<Value>,
        /// What an earlier config of this machine brought.
        #[serde(skip)]
        left_out: Vec<LeftOut>,
        /// Noted once all are applied.
        digest: String,
    },
    /// Set labels, annotations and taints of a node, and take away those of an earlier config.
    MarkNode {
        /// The node's name.
        name: String,
        /// What is to be another.
        #[serde(flatten)]
        change: NodeChange,
    },
    /// Take a taint off this machine's node, whatever its effect.
    UntaintNode {
        /// The node's name.
        name: String,
        /// The taint's.
        key: String,
    },
    /// Give a node its pod subnets before the cluster has a controller manager that does.
    AssignPodCidrs {
        /// The node's name.
        name: String,
        /// One per family; the lowest that nobody has, as the controller manager would choose.
        cidrs: Vec<IpNet>,
    },
    /// Change the kernel's routes to other nodes' pods.
    SetRoutes {
        /// To make, or to point elsewhere.
        add: Vec<Route>,
        /// To take away.
        remove: Vec<Route>,
    },
    /// Have pods leave this machine's node, as far as they can within a minute, and no new ones come.
    DrainNode {
        /// The node's name.
        name: String,
    },
    /// Let pods be scheduled to this machine's node again.
    UncordonNode {
        /// The node's name.
        name: String,
    },
    /// Approve a kubelet's request for the certificate that it serves with.
    ApproveServing {
        /// The request's name.
        name: String,
        /// Which of that name: never a later one.
        uid: String,
        /// Whose it is.
        node: String,
    },
    /// Say once why such requests are left alone.
    TellServing {
        /// The name of one of them.
        name: String,
        /// Who made it, as it is shown.
        whom: String,
        /// Why.
        why: String,
    },
    /// Have this machine added to etcd's cluster as a learner, and keep the membership.
    JoinEtcd {
        /// The member's name.
        name: String,
        /// Where its peers will reach it.
        peer_url: String,
    },
    /// Keep what is known of this machine's membership.
    KeepMembership {
        /// The record.
        membership: Membership,
    },
    /// Give a learner that has caught up its vote.
    PromoteMember {
        /// Which.
        id: MemberId,
        /// Its name.
        name: String,
    },
    /// Tell etcd's cluster where a member with a vote is reached from now on.
    UpdateMember {
        /// Which.
        id: MemberId,
        /// Its name.
        name: String,
        /// Where its peers will reach it.
        peer_url: String,
    },
    /// Take a member out of etcd's cluster.
    RemoveMember {
        /// Which.
        id: MemberId,
        /// Its name, or where it was expected.
        name: String,
        /// Why.
        why: String,
    },
    /// Take the turn to be away, or make it last from now on.
    #[serde(rename = "take-turn")]
    AcquireLock {
        /// Whose, and for what.
        #[serde(rename = "turn")]
        maintenance_lock: MaintenanceLock,
        /// What was seen in its place: this machine's own, or one of who is no member any more.
        over: Option<LockSeen>,
    },
    /// Give this machine's turn back.
    #[serde(rename = "give-turn")]
    ReleaseLock {
        /// As it was seen: never a later one.
        seen: LockSeen,
    },
    /// Take back an alarm whose cause is gone, or its member.
    DisarmAlarm {
        /// Whose it was.
        id: MemberId,
        /// Its kind, such as "NOSPACE".
        alarm: String,
        /// Why it may.
        why: &'static str,
    },
    /// Have a member give back what its database does not use: it serves nothing meanwhile. One that is this
    /// machine's and leads hands over before.
    DefragmentEtcd {
        /// Which.
        id: MemberId,
        /// Its name.
        name: String,
        /// Its machine's address.
        ip: IpAddr,
        /// Whether etcd takes no writes for want of room: then it forgets its history first.
        full: bool,
    },
    /// Have a program take a copy of etcd's data and prove it, or another send those that there are. Nobody waits for them.
    BackUpEtcd {
        /// Which member is this machine's.
        id: MemberId,
        /// Whether one is taken, and not sent.
        take: bool,
        /// The revision of what all machines know of copies, as it was seen: 0 where there is nothing, none where it is
        /// not understood.
        over: Option<i64>,
    },
    /// Have this machine's member, which leads, hand over to another with a vote.
    ForfeitLeadership {
        /// Which.
        id: MemberId,
        /// Its name.
        name: String,
        /// Why.
        why: &'static str,
    },
    /// Have this machine's member hand over and leave its cluster.
    LeaveEtcd {
        /// Which.
        id: MemberId,
        /// Its name.
        name: String,
    },
    /// Make data of a new cluster, with this machine as its only member, beside what is there.
    RestoreEtcd {
        /// By which order; the new cluster's token.
        order: String,
        /// Of what.
        from: RecoverySource,
        /// The member's name.
        name: String,
        /// Where its peers will reach it.
        peer_url: String,
    },
    /// Put what was made in the place of etcd's data, which is kept aside, and forget the membership.
    PlaceEtcd {
        /// By which order.
        order: String,
    },
    /// Forget the membership and keep etcd's data aside.
    SetEtcdAside {
        /// By which order.
        order: String,
    },
    /// Note in the ledger that an order about etcd was carried out.
    FinishEtcdOrder {
        /// Which.
        order: String,
    },
    /// Note in the ledger that the ordered cluster exists.
    FinishBootstrap,
    /// Let another control plane take the virtual IP.
    ReleaseVirtualIp {
        /// By which order.
        order: String,
    },
    /// Cordon this machine's node, and ask each pod on it once to leave.
    EvictPods {
        /// By which order.
        order: String,
        /// How many the last pass has found.
        left: Option<usize>,
        /// The refusals in that pass.
        held: Vec<String>,
        /// The volumes that were still attached.
        volumes: Vec<String>,
    },
    /// Take static pods away and wait for their end.
    StopPods {
        /// By which order.
        order: String,
        /// Which.
        pods: Retire,
        /// Their manifests' paths.
        manifests: Vec<String>,
    },
    /// Hand etcd's leadership over, prepare the next start, and have systemd stop the machine.
    GoDown {
        /// By which order.
        order: String,
    },
    /// Forget an order, and take back what was done for it.
    CallOff {
        /// Which.
        order: String,
        /// Why.
        why: String,
    },
}

impl Action {
    /// Whether it is done at every look while something is waited for: neither news, nor a reason to look again at once.
    pub const fn repeats(&self) -> bool {
        matches!(self, Self::EvictPods { .. })
    }
}

/// "Kind namespace/name" of an object.
pub fn object_name(object: &Value) -> String {
    let text = |pointer| {
        object
            .pointer(pointer)
            .and_then(Value::as_str)
            .unwrap_or("")
    };
    match text("/metadata/namespace") {
        "" => format!("{} {}", text("/kind"), text("/metadata/name")),
        namespace => format!("{} {namespace}/{}", text("/kind"), text("/metadata/name")),
    }
}

// Objects may hold a token: their names are enough to read a plan.
fn names_only<S: serde::Serializer>(objects: &[Value], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(objects.iter().map(object_name))
}
