//! The observed state: everything that one reconcile pass reads from the machine and its cluster.

mod etcd;
mod host;
mod kube;
mod orders;

use serde::Serialize;

use crate::membership::{Member, MemberId};
pub use etcd::{EtcdSeen, SlowWrites};
pub use host::{FileSeen, HostSeen, LeafSeen, Room, Route, UnitSeen};
pub use kube::{EndpointSilence, KnownBy, KubeSeen, NodeSeen, PeerSeen, ProxyLeft};
pub use orders::{Drain, OpenOrder, OrdersSeen, Restored, Retire};

/// The result of one probe. An unreachable peer is a value, not an error.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(tag = "probe", content = "value", rename_all = "kebab-case")]
pub enum Probe<T> {
    /// The probe found this value.
    Seen(T),
    /// The probed object is known not to exist.
    #[default]
    Absent,
    /// The probe failed for this reason, so the state is unknown.
    Unreadable(String),
}

impl<T> Probe<T> {
    /// Returns the value if the probe found one.
    pub const fn seen(&self) -> Option<&T> {
        match self {
            Self::Seen(value) => Some(value),
            _ => None,
        }
    }
}

/// The state of the machine and its cluster, as observed in one reconcile pass. It serializes to
/// one flat JSON object, whose keys other programs depend on.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Observed {
    /// The state of the host, including its addresses, files and units.
    #[serde(flatten)]
    pub host: HostSeen,
    /// The state of this machine's etcd member and of the etcd cluster.
    #[serde(flatten)]
    pub etcd: EtcdSeen,
    /// The state of the Kubernetes components on this machine, and the objects read from the API
    /// server.
    #[serde(flatten)]
    pub kube: KubeSeen,
    /// The operations that operators have requested, and their progress.
    #[serde(flatten)]
    pub orders: OrdersSeen,
}

impl Observed {
    /// Whether this machine holds the virtual IP in a cluster of three or more etcd members. If so,
    /// another member should be the etcd leader.
    pub fn may_lead_where_the_virtual_ip_is(&self) -> bool {
        // A smaller cluster does not survive the loss of a member, so it does not matter which
        // member leads.
        let enough = |members: &Vec<Member>| members.len() >= 3;
        self.host.holds_virtual_ip && self.etcd.members.seen().is_some_and(enough)
    }

    /// Whether member `own` responded in this pass as a voter in a cluster with other members, or
    /// the members stopped responding less than a minute ago. A learner does not count, because it
    /// serves no clients and the quorum does not need it.
    pub fn heard_lately(&self, own: MemberId) -> bool {
        let votes = |m: &Member| m.id == own && !m.learner && m.answers();
        let listed = |all: &Vec<Member>| all.len() > 1 && all.iter().any(votes);
        self.etcd.quorum_recently_lost || self.etcd.members.seen().is_some_and(listed)
    }

    /// Whether the file at `path` was observed with this digest and mode.
    pub fn has_file(&self, path: &str, digest: &str, mode: u32) -> bool {
        let seen = self.host.files.get(path).and_then(Probe::seen);
        seen.is_some_and(|f| f.digest == digest && f.mode == mode)
    }
}
