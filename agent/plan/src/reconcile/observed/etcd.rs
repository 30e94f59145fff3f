//! The observed state of etcd.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::etcd::backup::ObservedBackups;
use crate::etcd::health::ReportedEtcdMemberStatus;
use crate::etcd::maintenance_lock::ObservedLock;
use crate::etcd::membership::{EtcdMember, EtcdMembershipRecord, MemberId};
use crate::health::probe::Probe;

/// The observed state of this machine's etcd member and of the etcd cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ObservedEtcd {
    /// Whether etcd's data directory contains a member's data.
    #[serde(rename = "etcd_data")]
    pub data: Probe<()>,
    /// Present if etcd's write-ahead log has stayed empty since etcd's first start.
    #[serde(rename = "etcd_empty_log", skip_serializing_if = "Option::is_none")]
    pub empty_log: Option<EmptyEtcdLog>,
    /// The health check of this machine's etcd. `Absent` means that nothing is listening.
    #[serde(rename = "etcd_health")]
    pub health: Probe<()>,
    /// Whether any machine with the `etcd` role is listening. Probed only on a control plane that
    /// uses such machines and has not started yet.
    #[serde(rename = "etcd_listens")]
    pub listens: Probe<()>,
    /// This machine's stored etcd membership. The cluster's first member stores one as soon as it
    /// appears in the member list.
    pub membership: Probe<EtcdMembershipRecord>,
    /// etcd's member list, as reported by a voter. `Absent` means that no member is known.
    pub members: Probe<Vec<EtcdMember>>,
    /// Whether the members responded earlier in this run of the agent, and stopped responding less
    /// than a minute ago.
    #[serde(rename = "members_falter")]
    pub quorum_recently_lost: bool,
    /// The alarms of removed members. etcd keeps such alarms, and rejects writes while any is
    /// active.
    #[serde(rename = "alarms_left")]
    pub stale_alarms: Vec<(MemberId, String)>,
    /// The alarms of current members.
    pub alarms: Vec<(MemberId, String)>,
    /// The status reported by each member that responds.
    #[serde(rename = "etcd_told")]
    pub told: BTreeMap<MemberId, ReportedEtcdMemberStatus>,
    /// The members that this run of the agent defragmented recently.
    pub defragmented: BTreeSet<MemberId>,
    /// The write latency statistics of this machine's member, if its writes are too slow.
    pub slow_writes: Option<SlowWalSyncStats>,
    /// Whether it is too soon to transfer etcd leadership because of slow writes.
    pub leads_though_slow: bool,
    /// Another machine that has bootstrapped the cluster in the meantime. Checked only if this
    /// machine's own bootstrap was requested a while ago and has not started.
    pub begun_elsewhere: Option<String>,
    /// Whether this machine's member responds on loopback but not at the machine's current address.
    #[serde(rename = "etcd_astray")]
    pub member_at_old_address: bool,
    /// Whether it is too soon to transfer etcd leadership because of the virtual IP: the IP has
    /// just arrived, or leadership was transferred recently.
    pub keeps_leadership: bool,
    /// The maintenance lock, as read from the voter that reported the member list. `Absent` means
    /// that the lock is free.
    #[serde(rename = "turn")]
    pub maintenance_lock: Probe<ObservedLock>,
    /// The state of etcd backups.
    pub backups: ObservedBackups,
}

/// The state of a write-ahead log without any Raft entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EmptyEtcdLog {
    /// An etcd process has the data open, or that cannot be ruled out.
    InUse,
    /// No etcd process has the data open.
    Unused,
}

impl EmptyEtcdLog {
    /// The start of the operation ID under which such a log is set aside.
    pub const SET_ASIDE_PREFIX: &str = "empty-log-";
}

/// Statistics on slow write-ahead log syncs of an etcd member. Every etcd write waits for such a
/// sync.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SlowWalSyncStats {
    /// The number of syncs that took longer than half a second.
    pub slow: u64,
    /// The total number of syncs.
    pub all: u64,
    /// The length of the measurement period in seconds.
    pub seconds: u64,
}

impl ObservedEtcd {
    /// Finds this machine's member in `members`: by ID if a membership is stored, otherwise by peer
    /// URL.
    pub fn own_member<'a>(
        &self,
        peer_url: &str,
        members: &'a [EtcdMember],
    ) -> Option<&'a EtcdMember> {
        members.iter().find(|member| match self.membership.seen() {
            Some(joined) => member.id == joined.id,
            None => member.peer_urls.iter().any(|url| url == peer_url),
        })
    }

    /// Returns this machine's etcd member ID. The stored membership is tried first, because this
    /// pass may have no member list and a settled machine's next pass is minutes away.
    pub fn own_member_id(&self, peer_url: &str) -> Option<MemberId> {
        let stored = self.membership.seen().map(|joined| joined.id);
        stored.or_else(|| Some(self.own_member(peer_url, self.members.seen()?)?.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_id_falls_back_to_stored_membership_without_a_member_list() {
        let mut observed = ObservedEtcd {
            members: Probe::Unreadable("no answer".to_owned()),
            ..ObservedEtcd::default()
        };
        assert_eq!(observed.own_member_id("https://192.0.2.9:2380"), None);
        observed.membership = Probe::Seen(EtcdMembershipRecord::from_member_list(
            &[],
            MemberId(7),
            "cp1",
            true,
        ));
        assert_eq!(
            observed.own_member_id("https://192.0.2.9:2380"),
            Some(MemberId(7))
        );
    }
}
