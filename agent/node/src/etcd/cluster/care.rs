//! Reads the status of etcd members, with or without quorum, and runs maintenance: compaction,
//! defragmentation and clearing alarms.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use etcd_client::{AlarmAction, AlarmType, Client, CompactionOptions, StatusResponse};
use futures_util::future::join_all;
use machine_plan::etcd_health::{EtcdSeen, MemberSeen, MemberStatus, NOBODY, NOSPACE};
use machine_plan::membership::{Member, MemberId};
use machine_plan::observed::Probe;

use super::link::{Failed, at_member, limited, said};
use super::maintenance_lock::TURN;
use super::{EtcdClient, Voter, address};

/// The timeout for compaction and defragmentation. Defragmentation takes a few seconds per
/// gigabyte, during which the member serves no requests.
const DEFRAGMENTATION: Duration = Duration::from_secs(300);

/// Part of etcd's error for a revision that is already compacted.
const COMPACTED: &str = "has been compacted";

const ALARMS: [(AlarmType, &str); 2] = [
    (AlarmType::Nospace, NOSPACE),
    (AlarmType::Corrupt, "CORRUPT"),
];

impl EtcdClient {
    /// Collects the members, their status, the alarms and the maintenance lock. Without quorum, it
    /// still returns the members and their status.
    pub async fn look(&self, at: &BTreeSet<IpAddr>) -> EtcdSeen {
        let why = match self.voter(at).await {
            Ok(voter) => {
                let mut alarms = raised(&mut voter.client.clone()).await;
                let maintenance_lock = voter.maintenance_lock.clone();
                let mut members = self.seen(voter).await;
                for seen in &mut members {
                    let own = alarms.extract_if(.., |(of, _)| *of == seen.member.id);
                    seen.alarms = own.map(|(_, alarm)| alarm).collect();
                }
                let read = Probe::Seen(());
                return EtcdSeen {
                    members,
                    alarms_left: alarms,
                    read,
                    maintenance_lock,
                };
            }
            Err(why) => why,
        };
        // Without quorum, ask each member for its local member list and use the longest.
        let lists = join_all(at.iter().map(|ip| self.remembers(*ip))).await;
        let voter = lists.into_iter().flatten().max_by_key(|v| v.members.len());
        let members = match voter {
            Some(voter) => self.seen(voter).await,
            None => Vec::new(),
        };
        EtcdSeen {
            members,
            maintenance_lock: Probe::Unreadable(why.clone()),
            alarms_left: Vec::new(),
            read: Probe::Unreadable(why),
        }
    }

    async fn remembers(&self, ip: IpAddr) -> Option<Voter> {
        let mut client = self.connect(ip).await.ok()?;
        let list = limited(client.member_list()).await.ok()?;
        let why = "etcd has no quorum";
        let (lock, backup) = (
            Probe::Unreadable(why.to_owned()),
            Probe::Unreadable(why.to_owned()),
        );
        Some(Voter::of(ip, &list, lock, backup, client))
    }

    /// Queries the status of every member in the voter's member list.
    pub(super) async fn seen(&self, voter: Voter) -> Vec<MemberSeen> {
        let asked = voter.members.iter().map(|m| self.status(m, &voter));
        let answers = join_all(asked).await;
        let leaders: BTreeSet<_> = answers
            .iter()
            .filter_map(Probe::seen)
            .map(|status| MemberId(status.leader()))
            .collect();
        let one = |(member, answer): (&Member, Probe<StatusResponse>)| MemberSeen {
            member: Member {
                leader: leaders.contains(&member.id),
                applied: mapped(&answer, |status| status.raft_applied_index()),
                ..member.clone()
            },
            told: mapped(&answer, told),
            alarms: Vec::new(),
        };
        voter.members.iter().zip(answers).map(one).collect()
    }

    // Queries one member's status. The voter that provided the list is queried over the existing
    // connection, whatever address it is listed under.
    async fn status(&self, member: &Member, voter: &Voter) -> Probe<StatusResponse> {
        let asked = async {
            let listed = address(member).ok_or("the member's address is unknown");
            let (ip, mut client) = if member.id == voter.id {
                (voter.ip, voter.client.clone())
            } else {
                (listed?, self.connect(listed?).await?)
            };
            let status = limited(client.status()).await;
            let status = status.map_err(|e| at_member(ip, e))?;
            // Detect an address that now belongs to a different member of the cluster.
            let who = answers(&status);
            match voter
                .members
                .iter()
                .find(|m| m.id.0 == who && m.id != member.id)
            {
                Some(other) => Err(format!("{ip}: a different etcd member, {}, responds at this address", other.shown())),
                None => Ok(status),
            }
        };
        let status: Result<StatusResponse, Failed> = asked.await;
        match status {
            Ok(status) if answers(&status) == member.id.0 => Probe::Seen(status),
            Ok(_) => Probe::Absent,
            Err(why) => Probe::Unreadable(why),
        }
    }

    /// Whether the member at `ip` has a leader and reports an alarm. Such a member serves requests
    /// but fails its health check.
    pub async fn is_alarmed(&self, ip: IpAddr) -> bool {
        let Ok(mut client) = self.connect(ip).await else {
            return false;
        };
        let status = limited(client.status()).await;
        status.is_ok_and(|status| status.leader() != 0 && tells(status.errors()))
    }

    /// Compacts etcd's history up to the current revision and returns that revision, so that
    /// defragmentation can free the space. The API server compacts every five minutes, but cannot
    /// while etcd rejects writes.
    pub async fn compact(&self, at: &BTreeSet<IpAddr>) -> Result<i64, String> {
        let mut client = self.voter(at).await?.client;
        let now = limited(client.get(TURN, None)).await.map_err(said)?;
        let now = now.header().map_or(0, |header| header.revision());
        let options = CompactionOptions::new().with_physical();
        // Use the long timeout, because each member has to scan its whole database.
        let done = tokio::time::timeout(DEFRAGMENTATION, client.compact(now, Some(options))).await;
        match done {
            Ok(Err(e)) if !e.to_string().contains(COMPACTED) => Err(said(e)),
            Ok(_) => Ok(now),
            Err(_) => Err(format!("compaction did not finish within {} s", DEFRAGMENTATION.as_secs())),
        }
    }

    /// Defragments the member at `ip`, which returns its database's unused space to the file
    /// system.
    pub async fn defragment(&self, ip: IpAddr) -> Result<(), String> {
        let mut client = self.connect(ip).await?;
        let done = tokio::time::timeout(DEFRAGMENTATION, client.defragment()).await;
        match done {
            Ok(done) => done.map(drop).map_err(|e| at_member(ip, e)),
            Err(_) => Err(format!(
                "{ip}: defragmentation did not finish within {} s",
                DEFRAGMENTATION.as_secs()
            )),
        }
    }

    /// Defragments the member at `ip` as automatic maintenance does. Compacts first if etcd is
    /// `full`, and transfers leadership first if the member is this machine's (`own`).
    pub async fn give_back(
        &self,
        own: (IpAddr, &str),
        ip: IpAddr,
        full: bool,
    ) -> Result<(), String> {
        if full {
            self.compact(&[own.0].into()).await?;
        }
        if ip == own.0 {
            // A full etcd rejects writes, so the transfer cannot depend on the membership change
            // lock.
            self.forfeit(own.0, own.1, full).await?;
        }
        self.defragment(ip).await
    }

    /// Clears the named alarm of one member.
    pub async fn disarm(
        &self,
        at: &BTreeSet<IpAddr>,
        id: MemberId,
        alarm: &str,
    ) -> Result<(), String> {
        let mut client = self.voter(at).await?.client;
        let kind = ALARMS.iter().find(|(_, word)| *word == alarm);
        let (kind, _) = kind.ok_or_else(|| format!("unknown etcd alarm {alarm}"))?;
        let mut options = etcd_client::AlarmOptions::new();
        options.with_member(id.0);
        let done = limited(client.alarm(AlarmAction::Deactivate, *kind, Some(options))).await;
        done.map(drop).map_err(said)
    }
}

/// Returns the ID of the member that sent the response.
fn answers(status: &StatusResponse) -> u64 {
    status.header().map_or(0, |header| header.member_id())
}

/// Whether the member's status mentions an alarm of any member.
pub(super) fn tells_of_alarms(seen: &MemberSeen) -> bool {
    let told = seen.told.seen();
    told.is_some_and(|told| tells(&told.errors))
}

// etcd reports alarms among the status errors as "memberID:123 alarm:NOSPACE".
fn tells(errors: &[String]) -> bool {
    errors.iter().any(|error| error.contains("alarm:"))
}

type Alarms = Vec<(MemberId, String)>;

/// Splits alarms into those of current members and those of removed members.
pub(super) fn sorted(members: &[MemberSeen], alarms: Alarms) -> (Alarms, Alarms) {
    let listed = |(id, _): &(MemberId, String)| members.iter().any(|seen| seen.member.id == *id);
    let alarms = alarms.into_iter().filter(|(id, _)| *id != NOBODY);
    alarms.partition(listed)
}

pub(super) async fn raised(client: &mut Client) -> Vec<(MemberId, String)> {
    let asked = client.alarm(AlarmAction::Get, AlarmType::None, None);
    let Ok(answer) = limited(asked).await else {
        return Vec::new();
    };
    let word = |of: AlarmType| ALARMS.iter().find(|(kind, _)| *kind == of);
    answer
        .alarms()
        .iter()
        .filter_map(|alarm| {
            let kind = word(alarm.alarm())?.1.to_owned();
            Some((MemberId(alarm.member_id()), kind))
        })
        .collect()
}

fn mapped<T>(answer: &Probe<StatusResponse>, part: impl Fn(&StatusResponse) -> T) -> Probe<T> {
    match answer {
        Probe::Seen(status) => Probe::Seen(part(status)),
        Probe::Absent => Probe::Absent,
        Probe::Unreadable(why) => Probe::Unreadable(why.clone()),
    }
}

fn told(status: &StatusResponse) -> MemberStatus {
    let size = |bytes: i64| u64::try_from(bytes).unwrap_or(0);
    MemberStatus {
        version: status.version().to_owned(),
        db_bytes: size(status.db_size()),
        db_bytes_in_use: size(status.raft_used_db_size()),
        quota_bytes: size(status.db_size_quota()),
        raft_term: status.raft_term(),
        raft_index: status.raft_index(),
        has_leader: status.leader() != 0,
        errors: status.errors().to_vec(),
    }
}
