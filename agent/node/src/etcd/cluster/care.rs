//! What etcd's members say of themselves, with or without a quorum, and what keeps them well.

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

/// A member serves nothing meanwhile: some seconds for each gigabyte.
const DEFRAGMENTATION: Duration = Duration::from_secs(300);

/// What etcd says of a revision that is forgotten already.
const COMPACTED: &str = "has been compacted";

const ALARMS: [(AlarmType, &str); 2] = [
    (AlarmType::Nospace, NOSPACE),
    (AlarmType::Corrupt, "CORRUPT"),
];

impl EtcdClient {
    /// All that can be known, asked at these addresses; also where nobody has a quorum's word.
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
        // Each tells whom it remembers.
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
        let why = "without the quorum's word";
        let (lock, backup) = (
            Probe::Unreadable(why.to_owned()),
            Probe::Unreadable(why.to_owned()),
        );
        Some(Voter::of(ip, &list, lock, backup, client))
    }

    /// Every member that this one lists, each with its own words.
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

    // What it says of itself. The voter that was asked for the list is asked over the same connection,
    // wherever it is listed.
    async fn status(&self, member: &Member, voter: &Voter) -> Probe<StatusResponse> {
        let asked = async {
            let listed = address(member).ok_or("its address is not known");
            let (ip, mut client) = if member.id == voter.id {
                (voter.ip, voter.client.clone())
            } else {
                (listed?, self.connect(listed?).await?)
            };
            let status = limited(client.status()).await;
            let status = status.map_err(|e| at_member(ip, e))?;
            // One of the others, which is listed elsewhere: an address has changed hands.
            let who = answers(&status);
            match voter
                .members
                .iter()
                .find(|m| m.id.0 == who && m.id != member.id)
            {
                Some(other) => Err(format!("{ip}: {} answers there", other.shown())),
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

    /// Whether the member at an address serves, and only says that it is not well because of an alarm.
    pub async fn is_alarmed(&self, ip: IpAddr) -> bool {
        let Ok(mut client) = self.connect(ip).await else {
            return false;
        };
        let status = limited(client.status()).await;
        status.is_ok_and(|status| status.leader() != 0 && tells(status.errors()))
    }

    /// Has etcd forget what was before now, which is what a defragmentation can give back. The API server
    /// does so every five minutes, but not where etcd takes no writes. Returns the revision.
    pub async fn compact(&self, at: &BTreeSet<IpAddr>) -> Result<i64, String> {
        let mut client = self.voter(at).await?.client;
        let now = limited(client.get(TURN, None)).await.map_err(said)?;
        let now = now.header().map_or(0, |header| header.revision());
        let options = CompactionOptions::new().with_physical();
        // Each member has to go through all that it has.
        let done = tokio::time::timeout(DEFRAGMENTATION, client.compact(now, Some(options))).await;
        match done {
            Ok(Err(e)) if !e.to_string().contains(COMPACTED) => Err(said(e)),
            Ok(_) => Ok(now),
            Err(_) => Err(format!("not done within {} s", DEFRAGMENTATION.as_secs())),
        }
    }

    /// Has a member give back what its database does not use.
    pub async fn defragment(&self, ip: IpAddr) -> Result<(), String> {
        let mut client = self.connect(ip).await?;
        let done = tokio::time::timeout(DEFRAGMENTATION, client.defragment()).await;
        match done {
            Ok(done) => done.map(drop).map_err(|e| at_member(ip, e)),
            Err(_) => Err(format!(
                "{ip}: not done within {} s",
                DEFRAGMENTATION.as_secs()
            )),
        }
    }

    /// The same as the agent does it by itself: of an etcd that is full all history goes first, and a member that
    /// is this machine's (`own`) and leads hands over.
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
            // Where nothing can be written, nobody could be told that it hands over.
            self.forfeit(own.0, own.1, full).await?;
        }
        self.defragment(ip).await
    }

    /// Takes one alarm back.
    pub async fn disarm(
        &self,
        at: &BTreeSet<IpAddr>,
        id: MemberId,
        alarm: &str,
    ) -> Result<(), String> {
        let mut client = self.voter(at).await?.client;
        let kind = ALARMS.iter().find(|(_, word)| *word == alarm);
        let (kind, _) = kind.ok_or_else(|| format!("no alarm is called {alarm}"))?;
        let mut options = etcd_client::AlarmOptions::new();
        options.with_member(id.0);
        let done = limited(client.alarm(AlarmAction::Deactivate, *kind, Some(options))).await;
        done.map(drop).map_err(said)
    }
}

/// Who it is that answers.
fn answers(status: &StatusResponse) -> u64 {
    status.header().map_or(0, |header| header.member_id())
}

/// Whether a member says that there are alarms, whosever they are.
pub(super) fn tells_of_alarms(seen: &MemberSeen) -> bool {
    let told = seen.told.seen();
    told.is_some_and(|told| tells(&told.errors))
}

// As etcd writes them there: "memberID:123 alarm:NOSPACE".
fn tells(errors: &[String]) -> bool {
    errors.iter().any(|error| error.contains("alarm:"))
}

type Alarms = Vec<(MemberId, String)>;

/// Those of members, and those of who is none any more.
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
