//! The result of one query for the state of the etcd cluster.

use std::collections::BTreeMap;

use machine_plan::etcd::backup::ObservedBackupRecord;
use machine_plan::etcd::health::ReportedEtcdMemberStatus;
use machine_plan::etcd::maintenance_lock::ObservedLock;
use machine_plan::etcd::membership::{EtcdMember, MemberId};
use machine_plan::health::probe::Probe;

/// The state of the etcd cluster, as reported by a voting member.
#[derive(Debug, Clone, PartialEq)]
pub struct MembersReport {
    /// All members of the cluster. `Absent` means that there was no member to query.
    pub members: Probe<Vec<EtcdMember>>,
    /// The maintenance lock, if any machine holds it.
    pub maintenance_lock: Probe<ObservedLock>,
    /// The backup record that all machines share.
    pub backup: Probe<ObservedBackupRecord>,
    /// Whether this report came from the local member and that member responds only on loopback.
    pub loopback_only: bool,
    /// The alarms of members that have been removed from the cluster.
    pub stale_alarms: Vec<(MemberId, String)>,
    /// The alarms of current members.
    pub alarms: Vec<(MemberId, String)>,
    /// The status of each member that responded.
    pub statuses: BTreeMap<MemberId, ReportedEtcdMemberStatus>,
}

impl MembersReport {
    /// The report when there is no member to query.
    pub const EMPTY: Self = Self {
        members: Probe::Absent,
        maintenance_lock: Probe::Absent,
        backup: Probe::Absent,
        loopback_only: false,
        stale_alarms: Vec::new(),
        alarms: Vec::new(),
        statuses: BTreeMap::new(),
    };

    /// Returns the report for a query that no voter answered.
    pub fn unreachable(why: &str) -> Self {
        Self {
            members: Probe::Unreadable(why.to_owned()),
            maintenance_lock: Probe::Unreadable(why.to_owned()),
            backup: Probe::Unreadable(why.to_owned()),
            ..Self::EMPTY
        }
    }
}
