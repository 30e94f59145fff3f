//! All that one look can see.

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
    /// It is there, and this is it.
    Seen(T),
    /// It is certainly not there.
    #[default]
    Absent,
    /// Nothing is known, for this reason.
    Unreadable(String),
}

impl<T> Probe<T> {
    /// The value, if seen.
    pub const fn seen(&self) -> Option<&T> {
        match self {
            Self::Seen(value) => Some(value),
            _ => None,
        }
    }
}

/// One look at the machine. As JSON it is one flat object, whose keys other programs read.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Observed {
    /// The machine itself: its addresses, files and units.
    #[serde(flatten)]
    pub host: HostSeen,
    /// This machine's member of etcd, and what its cluster says.
    #[serde(flatten)]
    pub etcd: EtcdSeen,
    /// Kubernetes: its programs on this machine, and what its API says.
    #[serde(flatten)]
    pub kube: KubeSeen,
    /// What people have ordered, and how far it is.
    #[serde(flatten)]
    pub orders: OrdersSeen,
}

impl Observed {
    /// Whether etcd's leader, who could be this machine's member at any time, should be another's.
    pub fn may_lead_where_the_virtual_ip_is(&self) -> bool {
        // Fewer do not outlive a loss: then it does not matter who led.
        let enough = |members: &Vec<Member>| members.len() >= 3;
        self.host.holds_virtual_ip && self.etcd.members.seen().is_some_and(enough)
    }

    /// Whether etcd's member with this id answered this look with a vote, among others, or the last ones that
    /// did were heard less than a minute before. A learner answers nobody, and nobody misses it.
    pub fn heard_lately(&self, own: MemberId) -> bool {
        let votes = |m: &Member| m.id == own && !m.learner && m.answers();
        let listed = |all: &Vec<Member>| all.len() > 1 && all.iter().any(votes);
        self.etcd.quorum_recently_lost || self.etcd.members.seen().is_some_and(listed)
    }

    /// Whether a file has this content and mode.
    pub fn has_file(&self, path: &str, digest: &str, mode: u32) -> bool {
        let seen = self.host.files.get(path).and_then(Probe::seen);
        seen.is_some_and(|f| f.digest == digest && f.mode == mode)
    }
}
