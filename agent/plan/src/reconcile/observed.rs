//! The observed state: everything that one reconcile pass reads from the machine and its cluster.

mod etcd;
mod host;
mod kube;
mod operations;
mod records;

use serde::Serialize;

use crate::etcd::membership::{EtcdMember, MemberId};
use crate::health::probe::Probe;
pub use etcd::{EmptyEtcdLog, ObservedEtcd, SlowWalSyncStats};
pub use host::{ObservedFile, ObservedHost, ObservedLeafCertificate, ObservedUnit, PodRoute};
pub use kube::{
    EndpointOutage, KubeProxyRemnants, KubeletServingCsr, NodeAddresses, ObservedKubernetes,
    ObservedNode, ObservedPeerNode, OutdatedKubeletCertificates, PendingStaticPod,
};
pub use operations::{
    EtcdRestoreProgress, ObservedOperations, PendingOperation, StoppedControlPlanePods,
};
pub use records::{
    ComponentCrashLoop, ComponentUptime, ExtraSettingsTrialProgress, ObservedExtraSettings,
    ObservedVersionPins,
};

/// The state of the machine and its cluster, as observed in one reconcile pass. It serializes to
/// one flat JSON object, whose keys other programs depend on.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ObservedState {
    /// The state of the host, including its addresses, files and units.
    #[serde(flatten)]
    pub host: ObservedHost,
    /// The state of this machine's etcd member and of the etcd cluster.
    #[serde(flatten)]
    pub etcd: ObservedEtcd,
    /// The state of the Kubernetes components on this machine, and the objects read from the API
    /// server.
    #[serde(flatten)]
    pub kube: ObservedKubernetes,
    /// The operations that operators have requested, and their progress.
    #[serde(flatten)]
    pub orders: ObservedOperations,
    /// The stored minor versions, or `None` if they changed after the desired state was rendered.
    #[serde(skip)]
    pub version_pins: Option<ObservedVersionPins>,
    /// The reconciler adds this field, because detecting a crash loop takes several observations.
    #[serde(skip)]
    pub extra_settings: Option<ObservedExtraSettings>,
}

impl ObservedState {
    /// Whether this machine holds the virtual IP in a cluster of three or more etcd members. If so,
    /// another member should be the etcd leader.
    pub fn should_avoid_etcd_leadership(&self) -> bool {
        // A smaller cluster does not survive the loss of a member, so it does not matter which
        // member leads.
        let enough = |members: &Vec<EtcdMember>| members.len() >= 3;
        self.host.holds_virtual_ip && self.etcd.members.seen().is_some_and(enough)
    }

    /// Whether member `own` responded in this pass as a voter in a cluster with other members, or
    /// the members stopped responding less than a minute ago. A learner does not count, because it
    /// serves no clients and the quorum does not need it.
    pub fn was_voter_recently_active(&self, own: MemberId) -> bool {
        let is_active_voter = |m: &EtcdMember| m.id == own && !m.learner && m.is_responding();
        let listed = |all: &Vec<EtcdMember>| all.len() > 1 && all.iter().any(is_active_voter);
        self.etcd.quorum_recently_lost || self.etcd.members.seen().is_some_and(listed)
    }

    /// Whether the file at `path` was observed with this digest and mode.
    pub fn has_file_with_digest_and_mode(&self, path: &str, digest: &str, mode: u32) -> bool {
        let seen = self.host.files.get(path).and_then(Probe::seen);
        seen.is_some_and(|f| f.digest == digest && f.mode == mode)
    }
}
