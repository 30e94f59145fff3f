//! etcd members, this machine's stored membership, and the quorum checks that guard membership
//! changes.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::observed::Probe;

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
pub struct Member {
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

impl Member {
    /// Returns the member's name, or its peer URL if it has no name yet.
    pub fn shown(&self) -> &str {
        match self.peer_urls.first() {
            Some(url) if self.name.is_empty() => url,
            _ => &self.name,
        }
    }

    /// Returns the IP address in the member's peer URLs, or `None` if they use host names.
    pub fn address(&self) -> Option<IpAddr> {
        self.peer_urls.iter().find_map(|url| address_of(url))
    }

    /// Whether the member responded to the status query.
    pub const fn answers(&self) -> bool {
        matches!(self.applied, Probe::Seen(_))
    }

    /// Whether a member of another cluster responds at this member's address, as happens after a
    /// recovery on that machine.
    pub const fn is_superseded(&self) -> bool {
        matches!(self.applied, Probe::Absent)
    }
}

/// The number of Raft log entries by which a snapshot's source may lag behind the other members.
/// This is a few seconds in a busy cluster; a member that was down for longer must catch up first.
const BEHIND: u64 = 1000;

/// Chooses the responding voter to take a snapshot from. Prefers followers over the leader, then
/// the member at `own_url` unless it lags behind, then the member with the highest applied index.
pub fn to_copy<'a>(members: &'a [Member], own_url: Option<&str>) -> Option<&'a Member> {
    let may: Vec<_> = members
        .iter()
        .filter(|m| m.answers() && !m.learner)
        .collect();
    let applied = |m: &Member| m.applied.seen().copied().unwrap_or_default();
    let furthest = may.iter().map(|m| applied(m)).max()?;
    let better = |m: &&&Member| {
        let is_own = m.peer_urls.iter().any(|url| Some(url.as_str()) == own_url);
        let own = is_own && applied(m).saturating_add(BEHIND) >= furthest;
        (!m.leader, own, applied(m))
    };
    may.iter().max_by_key(better).copied()
}

/// Returns the IP address in an etcd peer URL, or `None` if the URL uses a host name.
pub fn address_of(peer_url: &str) -> Option<IpAddr> {
    let at: SocketAddr = peer_url.strip_prefix("https://")?.parse().ok()?;
    Some(at.ip())
}

/// This machine's stored record of its etcd membership. It is written durably before etcd starts,
/// because etcd's initial cluster settings must not change until its first start has succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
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

impl Membership {
    /// The format version that this agent reads and writes.
    pub const VERSION: u32 = 1;

    /// Builds the record of member `id` from the member list. The member is either newly added or
    /// the cluster's first member.
    pub fn of(members: &[Member], id: MemberId, name: &str, voter: bool) -> Self {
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
    pub fn added_in(self, boot: &str) -> Self {
        Self {
            boot: Some(boot.to_owned()),
            ..self
        }
    }

    /// Whether the stored initial cluster still matches the member list. etcd refuses to start for
    /// the first time if they differ.
    pub fn fits(&self, members: &[Member]) -> bool {
        let told: BTreeSet<&String> = self.initial_cluster.iter().map(|(_, url)| url).collect();
        let are: BTreeSet<&String> = members.iter().flat_map(|m| &m.peer_urls).collect();
        told == are
    }
}

/// Returns the number of voters that form a quorum.
pub const fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the total number of voters and the number of voters that respond.
pub fn voters(members: &[Member]) -> (usize, usize) {
    let voters = || members.iter().filter(|member| !member.learner);
    (voters().count(), voters().filter(|m| m.answers()).count())
}

/// Returns why the cluster would not survive removing this member, or `None` if the removal is
/// safe. This applies the rule of etcd's strict reconfiguration check and of Cluster API's control
/// plane before etcd receives the request.
pub fn removal_refused(members: &[Member], id: MemberId) -> Option<String> {
    let gone = members.iter().find(|member| member.id == id)?;
    let (now, answering) = voters(members);
    if answering < quorum(now) {
        return Some(format!(
            "only {answering} of {now} etcd voters respond, and a membership change needs a quorum of {}",
            quorum(now)
        ));
    }
    if gone.learner {
        return None;
    }
    let rest: Vec<Member> = members.iter().filter(|m| m.id != id).cloned().collect();
    let (count, answer) = voters(&rest);
    if count == 0 {
        return Some(format!("{} is the only etcd voter", gone.shown()));
    }
    let need = quorum(count);
    (answer < need).then(|| {
        format!(
            "without {}, only {answer} of the remaining {count} etcd voters respond, and a quorum needs {need}",
            gone.shown()
        )
    })
}

/// Returns why etcd would lose its quorum while this member is down, or `None` if it would not.
/// Also returns `None` for a learner or a sole voter, because no other member depends on them.
pub fn absence_refused(members: &[Member], id: MemberId) -> Option<String> {
    let away = members.iter().find(|member| member.id == id)?;
    let (count, answer) = voters(members);
    if away.learner || count == 1 {
        return None;
    }
    let left = answer - usize::from(away.answers());
    let need = quorum(count);
    (left < need).then(|| {
        format!(
            "without {}, only {left} of {count} etcd voters would respond, and a quorum needs {need}",
            away.shown()
        )
    })
}

/// Returns why this member's data must not be discarded, or `None` if it is safe. Until the machine
/// rejoins, the member counts as a voter that is down. A responding learner counts as a voter,
/// because it may be promoted at any moment.
pub fn discard_refused(members: &[Member], id: MemberId) -> Option<String> {
    let promoted = |member: &Member| Member {
        learner: member.learner && !(member.id == id && member.answers()),
        ..member.clone()
    };
    let members: Vec<_> = members.iter().map(promoted).collect();
    removal_refused(&members, id).or_else(|| absence_refused(&members, id))
}

/// Returns why this member must not be restarted with new arguments, or `None` if it is safe.
///
/// The rule is that of [`downtime_refusal`], except with two responding voters. There, the quorum
/// always needs both, so waiting would never end. The restart is allowed, and the cluster is
/// unavailable meanwhile, like a single-member cluster.
pub fn restart_refused(members: &[Member], id: MemberId) -> Option<String> {
    match voters(members) {
        (2, 2) => None,
        _ => absence_refused(members, id),
    }
}

/// Returns why no voter should be added now, or `None` if it is safe. The new member counts as down
/// until it starts, so the responding voters must form a quorum of the enlarged cluster. A healthy
/// single-member cluster is exempt.
pub fn addition_refused(members: &[Member]) -> Option<String> {
    let (count, answer) = voters(members);
    let need = quorum(count + 1);
    (answer < need && (count, answer) != (1, 1)).then(|| {
        format!("only {answer} of {count} etcd voters respond, and with one more voter a quorum needs {need}")
    })
}

/// Whether a learner has reached 90% of the voters' highest applied index, which etcd requires for
/// promotion.
pub fn in_sync(members: &[Member], id: MemberId) -> bool {
    let applied = |m: &Member| m.applied.seen().copied();
    let own = members.iter().find(|m| m.id == id).and_then(applied);
    // Compare with voters only. Otherwise, if no voter responds, the learner would be compared with
    // itself.
    let voters = members.iter().filter(|m| !m.learner);
    let most = voters.filter_map(applied).max();
    matches!((own, most), (Some(own), Some(most))
        if u128::from(own) * 10 >= u128::from(most) * 9)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(all: &[(u64, bool, bool)]) -> Vec<Member> {
        let member = |(id, learner, answers): &(u64, bool, bool)| Member {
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
    fn who_is_asked_is_copied_unless_it_leads_or_is_behind() {
        let copied = |applied: [u64; 3], leads: usize, own: Option<&str>| {
            let mut all = members(&[(1, false, true), (2, false, true), (3, false, true)]);
            for (member, applied) in all.iter_mut().zip(applied) {
                member.peer_urls = vec![format!("https://{}", member.name)];
                member.applied = Probe::Seen(applied);
            }
            all[leads].leader = true;
            to_copy(&all, own).map(|m| m.id.0)
        };
        assert_eq!(copied([9, 8, 7], 0, None), Some(2));
        assert_eq!(copied([9, 8, 7], 0, Some("https://cp3")), Some(3));
        assert_eq!(copied([9, 8, 7], 0, Some("https://cp1")), Some(2));
        assert_eq!(copied([5000, 5000, 7], 0, Some("https://cp3")), Some(2));
        let alone = members(&[(1, false, true), (2, true, true), (3, false, false)]);
        assert_eq!(to_copy(&alone, None).map(|m| m.id.0), Some(1));
        assert_eq!(to_copy(&members(&[(1, false, false)]), None), None);
    }

    #[test]
    fn data_is_discarded_only_where_the_others_are_a_quorum_of_all() {
        let voters = |answer: &[bool]| {
            let each = (1..).zip(answer).map(|(id, answers)| (id, false, *answers));
            members(&each.collect::<Vec<_>>())
        };
        let refused = |members: &[Member], id| discard_refused(members, MemberId(id));
        // One of two voters may be removed from the cluster, but must not just stop responding.
        assert_eq!(removal_refused(&voters(&[true, true]), MemberId(1)), None);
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
    fn who_is_needed_for_the_quorum_may_not_go_away() {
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
            let refused = absence_refused(&members(all), MemberId(1));
            let as_expected = match (&refused, expected) {
                (Some(why), Some(words)) => why.contains(words),
                (None, None) => true,
                _ => false,
            };
            assert!(as_expected, "{all:?}: {refused:?}");
        }
    }
}
