//! etcd members, this machine's stored membership, and the quorum checks that guard membership
//! changes.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::health::probe::Probe;

/// An etcd member ID, formatted in hexadecimal as etcd's tools do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl FromStr for MemberId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

impl Serialize for MemberId {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for MemberId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

/// An entry of etcd's member list, with the result of querying that member.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct EtcdMember {
    /// The member ID, which the cluster assigns and never reuses.
    pub id: MemberId,
    /// The member's name. It is empty until the member has started for the first time.
    pub name: String,
    /// The URLs at which other members reach this member.
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner, which replicates data but does not vote.
    pub learner: bool,
    /// Whether the member is the leader, as reported by itself or by another member.
    pub leader: bool,
    /// The applied Raft index that the member reports. `Absent` means that a different member
    /// responds at its address.
    pub applied: Probe<u64>,
}

impl EtcdMember {
    /// Returns the member's name, or its peer URL if it has no name yet.
    pub fn display_name(&self) -> &str {
        match self.peer_urls.first() {
            Some(url) if self.name.is_empty() => url,
            _ => &self.name,
        }
    }

    /// Returns the IP address in the member's peer URLs, or `None` if they use host names.
    pub fn address(&self) -> Option<IpAddr> {
        self.peer_urls.iter().find_map(|url| peer_url_ip(url))
    }

    /// Whether the member responded to the status query.
    pub const fn is_responding(&self) -> bool {
        matches!(self.applied, Probe::Seen(_))
    }

    /// Whether a member of another cluster responds at this member's address, as happens after a
    /// recovery on that machine.
    pub const fn is_replaced_by_other_cluster(&self) -> bool {
        matches!(self.applied, Probe::Absent)
    }
}

/// The number of Raft log entries by which a snapshot's source may lag behind the other members.
/// This is a few seconds in a busy cluster; a member that was down for longer must catch up first.
const MAX_SNAPSHOT_LAG: u64 = 1000;

/// Chooses the responding voter to take a snapshot from. Prefers followers over the leader, then
/// the member at `own_url` unless it lags behind, then the member with the highest applied index.
pub fn choose_snapshot_source<'a>(
    members: &'a [EtcdMember],
    own_url: Option<&str>,
) -> Option<&'a EtcdMember> {
    let candidates: Vec<_> = members
        .iter()
        .filter(|m| m.is_responding() && !m.learner)
        .collect();
    let applied = |m: &EtcdMember| m.applied.seen().copied().unwrap_or_default();
    let furthest = candidates.iter().map(|m| applied(m)).max()?;
    let preference = |m: &&&EtcdMember| {
        let is_own = m.peer_urls.iter().any(|url| Some(url.as_str()) == own_url);
        let own = is_own && applied(m).saturating_add(MAX_SNAPSHOT_LAG) >= furthest;
        (!m.leader, own, applied(m))
    };
    candidates.iter().max_by_key(preference).copied()
}

/// Returns the IP address in an etcd peer URL, or `None` if the URL uses a host name.
pub fn peer_url_ip(peer_url: &str) -> Option<IpAddr> {
    let address: SocketAddr = peer_url.strip_prefix("https://")?.parse().ok()?;
    Some(address.ip())
}

/// This machine's stored record of its etcd membership. It is written durably before etcd starts,
/// because etcd's initial cluster settings must not change until its first start has succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdMembershipRecord {
    /// The format version of this record, currently 1.
    pub version: u32,
    /// This machine's etcd member ID.
    pub id: MemberId,
    /// The name and peer URL of every member, including this one, at the time when this member was
    /// added.
    pub initial_cluster: Vec<(String, String)>,
    /// Whether the member has been observed as a voter.
    pub voter: bool,
    /// The ID of the boot in which the member was added, kept until it becomes a voter. Only during
    /// that boot is it certain that etcd starts for the first time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<String>,
}

impl EtcdMembershipRecord {
    /// The format version that this agent reads and writes.
    pub const VERSION: u32 = 1;

    /// Builds the record of member `id` from the member list. The member is either newly added or
    /// the cluster's first member.
    pub fn from_member_list(members: &[EtcdMember], id: MemberId, name: &str, voter: bool) -> Self {
        let named = members.iter().flat_map(|member| {
            let name = match member.name.as_str() {
                _ if member.id == id => name.to_owned(),
                // etcd matches the initial members by peer URL, but still requires a name for each.
                "" => member.id.to_string(),
                known => known.to_owned(),
            };
            let urls = member.peer_urls.iter();
            urls.map(move |url| (name.clone(), url.clone()))
        });
        Self {
            version: Self::VERSION,
            id,
            initial_cluster: named.collect(),
            voter,
            boot: None,
        }
    }

    /// Returns the record with `boot` stored as the boot in which the member was added.
    #[must_use]
    pub fn with_boot_id_when_added(self, boot: &str) -> Self {
        Self {
            boot: Some(boot.to_owned()),
            ..self
        }
    }

    /// Whether the stored initial cluster still matches the member list. etcd refuses to start for
    /// the first time if they differ.
    pub fn matches_member_list(&self, members: &[EtcdMember]) -> bool {
        let initial_urls: BTreeSet<&String> =
            self.initial_cluster.iter().map(|(_, url)| url).collect();
        let current_urls: BTreeSet<&String> = members.iter().flat_map(|m| &m.peer_urls).collect();
        initial_urls == current_urls
    }
}

/// Returns the number of voters that form a quorum.
pub const fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the total number of voters and the number of voters that respond.
pub fn count_total_and_responding_voters(members: &[EtcdMember]) -> (usize, usize) {
    let voters = || members.iter().filter(|member| !member.learner);
    (
        voters().count(),
        voters().filter(|m| m.is_responding()).count(),
    )
}

/// Returns why the cluster would not survive removing this member, or `None` if the removal is
/// safe. This applies the rule of etcd's strict reconfiguration check and of Cluster API's control
/// plane before etcd receives the request.
pub fn reason_not_to_remove_member(members: &[EtcdMember], id: MemberId) -> Option<String> {
    let removed = members.iter().find(|member| member.id == id)?;
    let (voter_count, responding) = count_total_and_responding_voters(members);
    if responding < quorum(voter_count) {
        return Some(format!(
            "only {responding} of {voter_count} etcd voters respond, and a membership change needs a quorum of {}",
            quorum(voter_count)
        ));
    }
    if removed.learner {
        return None;
    }
    let rest: Vec<EtcdMember> = members.iter().filter(|m| m.id != id).cloned().collect();
    let (count, responding_count) = count_total_and_responding_voters(&rest);
    if count == 0 {
        return Some(format!("{} is the only etcd voter", removed.display_name()));
    }
    let needed = quorum(count);
    (responding_count < needed).then(|| {
        format!(
            "without {}, only {responding_count} of the remaining {count} etcd voters respond, \
             and a quorum needs {needed}",
            removed.display_name()
        )
    })
}

/// Returns why etcd would lose its quorum while this member is down, or `None` if it would not.
/// Also returns `None` for a learner or a sole voter, because no other member depends on them.
pub fn reason_not_to_stop_member(members: &[EtcdMember], id: MemberId) -> Option<String> {
    let member_down = members.iter().find(|member| member.id == id)?;
    let (count, responding_count) = count_total_and_responding_voters(members);
    if member_down.learner || count == 1 {
        return None;
    }
    let left = responding_count - usize::from(member_down.is_responding());
    let needed = quorum(count);
    (left < needed).then(|| {
        format!(
            "without {}, only {left} of {count} etcd voters would respond, and a quorum needs \
             {needed}",
            member_down.display_name()
        )
    })
}

/// Returns why this member's data must not be discarded, or `None` if it is safe. Until the machine
/// rejoins, the member counts as a voter that is down. A responding learner counts as a voter,
/// because it may be promoted at any moment.
pub fn reason_not_to_discard_member_data(members: &[EtcdMember], id: MemberId) -> Option<String> {
    let promoted = |member: &EtcdMember| EtcdMember {
        learner: member.learner && !(member.id == id && member.is_responding()),
        ..member.clone()
    };
    let members: Vec<_> = members.iter().map(promoted).collect();
    reason_not_to_remove_member(&members, id).or_else(|| reason_not_to_stop_member(&members, id))
}

/// Returns why this member must not be restarted with new arguments, or `None` if it is safe.
///
/// The rule is that of [`reason_not_to_stop_member`], except with two responding voters. There, the quorum
/// always needs both, so waiting would never end. The restart is allowed, and the cluster is
/// unavailable meanwhile, like a single-member cluster.
pub fn reason_not_to_restart_member(members: &[EtcdMember], id: MemberId) -> Option<String> {
    match count_total_and_responding_voters(members) {
        (2, 2) => None,
        _ => reason_not_to_stop_member(members, id),
    }
}

/// Returns why no voter should be added now, or `None` if it is safe. The new member counts as down
/// until it starts, so the responding voters must form a quorum of the enlarged cluster. A healthy
/// single-member cluster is exempt.
pub fn reason_not_to_add_voter(members: &[EtcdMember]) -> Option<String> {
    let (count, responding_count) = count_total_and_responding_voters(members);
    let needed = quorum(count + 1);
    (responding_count < needed && (count, responding_count) != (1, 1)).then(|| {
        format!(
            "only {responding_count} of {count} etcd voters respond, and with one more voter a \
             quorum needs {needed}"
        )
    })
}

/// Whether a learner has reached 90% of the voters' highest applied index, which etcd requires for
/// promotion.
pub fn is_learner_caught_up(members: &[EtcdMember], id: MemberId) -> bool {
    let applied = |m: &EtcdMember| m.applied.seen().copied();
    let own = members.iter().find(|m| m.id == id).and_then(applied);
    // Compare with voters only. Otherwise, if no voter responds, the learner would be compared with
    // itself.
    let voters = members.iter().filter(|m| !m.learner);
    let highest = voters.filter_map(applied).max();
    matches!((own, highest), (Some(own), Some(highest))
        if u128::from(own) * 10 >= u128::from(highest) * 9)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(all: &[(u64, bool, bool)]) -> Vec<EtcdMember> {
        let member = |(id, learner, answers): &(u64, bool, bool)| EtcdMember {
            id: MemberId(*id),
            name: format!("cp{id}"),
            peer_urls: Vec::new(),
            learner: *learner,
            leader: false,
            applied: if *answers {
                Probe::Seen(9)
            } else {
                Probe::Absent
            },
        };
        all.iter().map(member).collect()
    }

    #[test]
    fn snapshot_uses_the_local_etcd_member_unless_it_is_leader_or_lagging() {
        let snapshot_source = |applied: [u64; 3], leader_index: usize, own: Option<&str>| {
            let mut all = members(&[(1, false, true), (2, false, true), (3, false, true)]);
            for (member, applied) in all.iter_mut().zip(applied) {
                member.peer_urls = vec![format!("https://{}", member.name)];
                member.applied = Probe::Seen(applied);
            }
            all[leader_index].leader = true;
            choose_snapshot_source(&all, own).map(|m| m.id.0)
        };
        assert_eq!(snapshot_source([9, 8, 7], 0, None), Some(2));
        assert_eq!(snapshot_source([9, 8, 7], 0, Some("https://cp3")), Some(3));
        assert_eq!(snapshot_source([9, 8, 7], 0, Some("https://cp1")), Some(2));
        assert_eq!(
            snapshot_source([5000, 5000, 7], 0, Some("https://cp3")),
            Some(2)
        );
        let alone = members(&[(1, false, true), (2, true, true), (3, false, false)]);
        assert_eq!(
            choose_snapshot_source(&alone, None).map(|m| m.id.0),
            Some(1)
        );
        assert_eq!(
            choose_snapshot_source(&members(&[(1, false, false)]), None),
            None
        );
    }

    #[test]
    fn etcd_data_is_discarded_only_if_the_other_members_keep_a_quorum() {
        let voters = |answer: &[bool]| {
            let each = (1..).zip(answer).map(|(id, answers)| (id, false, *answers));
            members(&each.collect::<Vec<_>>())
        };
        let refused =
            |members: &[EtcdMember], id| reason_not_to_discard_member_data(members, MemberId(id));
        // One of two voters may be removed from the cluster, but must not just stop responding.
        assert_eq!(
            reason_not_to_remove_member(&voters(&[true, true]), MemberId(1)),
            None
        );
        let why = refused(&voters(&[true, true]), 1).unwrap();
        assert!(
            why.contains("only 1 of 2 etcd voters would respond"),
            "{why}"
        );
        assert!(refused(&voters(&[true]), 1).is_some());
        assert_eq!(refused(&voters(&[true, true, true]), 1), None);
        // Discarding is allowed if this member is the unreachable one, but not if another member
        // is.
        assert_eq!(refused(&voters(&[false, true, true]), 1), None);
        assert!(refused(&voters(&[true, false, true]), 1).is_some());
        // A responding learner is about to be promoted, so it counts as a voter. An unreachable
        // learner does not.
        assert!(refused(&members(&[(1, true, true), (2, false, true)]), 1).is_some());
        assert_eq!(
            refused(&members(&[(1, true, false), (2, false, true)]), 1),
            None
        );
        assert_eq!(refused(&members(&[(2, false, true)]), 1), None);
    }

    #[test]
    fn downtime_is_refused_if_etcd_would_lose_its_quorum() {
        for (all, expected) in [
            (&[(1, false, true)][..], None),
            (
                &[(1, false, true), (2, false, true)],
                Some("only 1 of 2 etcd voters"),
            ),
            (
                &[(1, false, true), (2, false, true), (3, false, true)],
                None,
            ),
            (
                &[(1, false, true), (2, false, true), (3, false, false)],
                Some("only 1 of 3 etcd voters"),
            ),
            (
                &[(1, true, true), (2, false, true), (3, false, false)],
                None,
            ),
            // The member is already unreachable, so the quorum does not depend on it.
            (
                &[(1, false, false), (2, false, true), (3, false, true)],
                None,
            ),
            (&[(2, false, true), (3, false, true)], None),
        ] {
            let refused = reason_not_to_stop_member(&members(all), MemberId(1));
            let as_expected = match (&refused, expected) {
                (Some(why), Some(words)) => why.contains(words),
                (None, None) => true,
                _ => false,
            };
            assert!(as_expected, "{all:?}: {refused:?}");
        }
    }
}
