//! What a look sees of etcd.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::Probe;
use crate::backup::BackupsSeen;
use crate::etcd_health::MemberStatus;
use crate::maintenance_lock::LockSeen;
use crate::membership::{Member, MemberId, Membership};

/// This machine's member of etcd, and what its cluster says.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct EtcdSeen {
    /// Whether etcd's data directory holds a member.
    #[serde(rename = "etcd_data")]
    pub data: Probe<()>,
    /// This machine's etcd: `Absent` is nobody listens.
    #[serde(rename = "etcd_health")]
    pub health: Probe<()>,
    /// On a control plane that has not begun and whose etcd is on the cluster's machines of role `etcd`:
    /// whether one of them listens.
    #[serde(rename = "etcd_listens")]
    pub listens: Probe<()>,
    /// What this machine remembers of having joined etcd's cluster: its first member does once it is listed.
    pub membership: Probe<Membership>,
    /// etcd's members, as one with a vote lists them: `Absent` is that none is known.
    pub members: Probe<Vec<Member>>,
    /// Whether they answered in this run of the agent, and have not for less than a minute.
    #[serde(rename = "members_falter")]
    pub quorum_recently_lost: bool,
    /// Alarms of who is no member any more: etcd keeps them, and takes no writes as long as there is one.
    pub alarms_left: Vec<(MemberId, String)>,
    /// Alarms of members.
    pub alarms: Vec<(MemberId, String)>,
    /// What each member that answers says of itself.
    #[serde(rename = "etcd_told")]
    pub told: BTreeMap<MemberId, MemberStatus>,
    /// Whose databases were defragmented by this run of the agent lately.
    pub defragmented: BTreeSet<MemberId>,
    /// How this machine's member writes, where that is too slow.
    pub slow_writes: Option<SlowWrites>,
    /// Whether it is too soon to hand etcd's leadership over because of that.
    pub leads_though_slow: bool,
    /// On a machine that was told to bootstrap a while ago and has not begun: who has meanwhile.
    pub begun_elsewhere: Option<String>,
    /// Whether this machine's member answers on loopback, and not at the machine's address.
    #[serde(rename = "etcd_astray")]
    pub member_at_old_address: bool,
    /// Whether it is too soon to hand etcd's leadership over because of the virtual IP: that has just come, or
    /// it was done lately.
    pub keeps_leadership: bool,
    /// Whose turn it is to be away, by the word of that member: `Absent` is nobody's.
    #[serde(rename = "turn")]
    pub maintenance_lock: Probe<LockSeen>,
    /// Copies of etcd's data.
    pub backups: BackupsSeen,
}

/// What a member of etcd needed to have its log on the disk, which each write waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SlowWrites {
    /// How often it took longer than half a second.
    pub slow: u64,
    /// Of how many times.
    pub all: u64,
    /// Within so many seconds.
    pub seconds: u64,
}

impl EtcdSeen {
    /// This machine's member in a list: by its number where the machine remembers one, else by its peer URL.
    pub fn own<'a>(&self, peer_url: &str, members: &'a [Member]) -> Option<&'a Member> {
        members.iter().find(|member| match self.membership.seen() {
            Some(joined) => member.id == joined.id,
            None => member.peer_urls.iter().any(|url| url == peer_url),
        })
    }

    /// The number of that member, also where this look got no list: a settled machine's next look is minutes away.
    pub fn own_id(&self, peer_url: &str) -> Option<MemberId> {
        let remembered = self.membership.seen().map(|joined| joined.id);
        remembered.or_else(|| Some(self.own(peer_url, self.members.seen()?)?.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_knows_its_member_without_a_list() {
        let mut seen = EtcdSeen {
            members: Probe::Unreadable("no answer".to_owned()),
            ..EtcdSeen::default()
        };
        assert_eq!(seen.own_id("https://192.0.2.9:2380"), None);
        seen.membership = Probe::Seen(Membership::of(&[], MemberId(7), "cp1", true));
        assert_eq!(seen.own_id("https://192.0.2.9:2380"), Some(MemberId(7)));
    }
}
