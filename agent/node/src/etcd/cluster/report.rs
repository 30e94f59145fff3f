//! What is heard of the cluster in one question.

use std::collections::BTreeMap;

use machine_plan::backup::RecordSeen;
use machine_plan::etcd_health::MemberStatus;
use machine_plan::maintenance_lock::LockSeen;
use machine_plan::membership::{Member, MemberId};
use machine_plan::observed::Probe;

/// What a member with a vote says.
#[derive(Debug, Clone, PartialEq)]
pub struct MembersReport {
    /// All members: `Absent` is that there is nobody to ask.
    pub members: Probe<Vec<Member>>,
    /// Whose turn it is.
    pub maintenance_lock: Probe<LockSeen>,
    /// What is known of copies of the data.
    pub backup: Probe<RecordSeen>,
    /// Whether this machine's own member says so, and answers on loopback alone.
    pub astray: bool,
    /// Alarms of who is no member any more.
    pub alarms_left: Vec<(MemberId, String)>,
    /// Those of members.
    pub alarms: Vec<(MemberId, String)>,
    /// What each member that answers says of itself.
    pub told: BTreeMap<MemberId, MemberStatus>,
}

impl MembersReport {
    /// Nobody was there to ask.
    pub const NOBODY: Self = Self {
        members: Probe::Absent,
        maintenance_lock: Probe::Absent,
        backup: Probe::Absent,
        astray: false,
        alarms_left: Vec::new(),
        alarms: Vec::new(),
        told: BTreeMap::new(),
    };

    /// Nothing was said.
    pub fn silence(why: &str) -> Self {
        Self {
            members: Probe::Unreadable(why.to_owned()),
            maintenance_lock: Probe::Unreadable(why.to_owned()),
            backup: Probe::Unreadable(why.to_owned()),
            ..Self::NOBODY
        }
    }
}
