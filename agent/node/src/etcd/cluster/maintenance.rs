//! Reads the status of etcd members, with or without quorum, and runs maintenance: compaction,
//! defragmentation and clearing alarms.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use etcd_client::{AlarmAction, AlarmType, Client, CompactionOptions, StatusResponse};
use futures_util::future::join_all;
use machine_plan::etcd::health::{
    CLUSTER_WIDE_ALARM_MEMBER_ID, NOSPACE_ALARM, ObservedEtcdCluster, ObservedMember,
    ReportedEtcdMemberStatus,
};
use machine_plan::etcd::membership::{EtcdMember, MemberId};
use machine_plan::health::probe::Probe;

use super::connection::with_timeout;
use super::maintenance_lock::LOCK_KEY;
use super::{EtcdClient, Voter, member_address};
use crate::etcd::EtcdError;

/// The timeout for compaction and defragmentation. Defragmentation takes a few seconds per
/// gigabyte, during which the member serves no requests.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(300);

/// Part of etcd's error for a revision that is already compacted.
const ERR_COMPACTED: &str = "has been compacted";

const ALARM_NAMES: [(AlarmType, &str); 2] = [
    (AlarmType::Nospace, NOSPACE_ALARM),
    (AlarmType::Corrupt, "CORRUPT"),
];

impl EtcdClient {
    /// Collects the members, their status, the alarms and the maintenance lock. Without quorum, it
    /// still returns the members and their status.
    pub async fn observe_members_alarms_and_lock(
        &self,
        addresses: &BTreeSet<IpAddr>,
    ) -> ObservedEtcdCluster {
        let why = match self.connect_to_voter(addresses).await {
            Ok(voter) => {
                let mut alarms = list_alarms(&mut voter.client.clone()).await;
                let maintenance_lock = voter.maintenance_lock.clone();
                let mut members = self.observe_members(voter).await;
                for observed in &mut members {
                    let own = alarms.extract_if(.., |(key, _)| *key == observed.member.id);
                    observed.alarms = own.map(|(_, alarm)| alarm).collect();
                }
                let read = Probe::Seen(());
                return ObservedEtcdCluster {
                    members,
                    stale_alarms: alarms,
                    read,
                    maintenance_lock,
                };
            }
            Err(why) => why.to_string(),
        };
        // Without quorum, ask each member for its local member list and use the longest.
        let lists = join_all(addresses.iter().map(|ip| self.local_member_list(*ip))).await;
        let voter = lists.into_iter().flatten().max_by_key(|v| v.members.len());
        let members = match voter {
            Some(voter) => self.observe_members(voter).await,
            None => Vec::new(),
        };
        ObservedEtcdCluster {
            members,
            maintenance_lock: Probe::Unreadable(why.clone()),
            stale_alarms: Vec::new(),
            read: Probe::Unreadable(why),
        }
    }

    async fn local_member_list(&self, ip: IpAddr) -> Option<Voter> {
        let mut client = self.connect(ip).await.ok()?;
        let list = with_timeout(client.member_list()).await.ok()?;
        let why = "etcd has no quorum";
        let (lock, backup) = (
            Probe::Unreadable(why.to_owned()),
            Probe::Unreadable(why.to_owned()),
        );
        Some(Voter::new(ip, &list, lock, backup, client))
    }

    /// Queries the status of every member in the voter's member list.
    pub(super) async fn observe_members(&self, voter: Voter) -> Vec<ObservedMember> {
        let request = voter.members.iter().map(|m| self.member_status(m, &voter));
        let responses = join_all(request).await;
        let leaders: BTreeSet<_> = responses
            .iter()
            .filter_map(Probe::seen)
            .map(|status| MemberId(status.leader()))
            .collect();
        let observe_member =
            |(member, response): (&EtcdMember, Probe<StatusResponse>)| ObservedMember {
                member: EtcdMember {
                    leader: leaders.contains(&member.id),
                    applied: map_status(&response, |status| status.raft_applied_index()),
                    ..member.clone()
                },
                told: map_status(&response, convert_status),
                alarms: Vec::new(),
            };
        voter
            .members
            .iter()
            .zip(responses)
            .map(observe_member)
            .collect()
    }

    // Queries one member's status. The voter that provided the list is queried over the existing
    // connection, whatever address it is listed under.
    async fn member_status(&self, member: &EtcdMember, voter: &Voter) -> Probe<StatusResponse> {
        let request = async {
            let (ip, mut client) = if member.id == voter.id {
                (voter.ip, voter.client.clone())
            } else {
                let ip = member_address(member).ok_or(EtcdError::UnknownMemberAddress)?;
                (ip, self.connect(ip).await?)
            };
            let status = with_timeout(client.status()).await;
            let status = status.map_err(|e| EtcdError::at_member(ip, e))?;
            // Detect an address that now belongs to a different member of the cluster.
            let responder = responder_id(&status);
            match voter
                .members
                .iter()
                .find(|m| m.id.0 == responder && m.id != member.id)
            {
                Some(other) => Err(EtcdError::WrongMember {
                    ip,
                    name: other.display_name().to_owned(),
                }),
                None => Ok(status),
            }
        };
        let status: Result<StatusResponse, EtcdError> = request.await;
        match status {
            Ok(status) if responder_id(&status) == member.id.0 => Probe::Seen(status),
            Ok(_) => Probe::Absent,
            Err(why) => Probe::Unreadable(why.to_string()),
        }
    }

    /// Whether the member at `ip` has a leader and reports an alarm. Such a member serves requests
    /// but fails its health check.
    pub async fn has_leader_and_active_alarm(&self, ip: IpAddr) -> bool {
        let Ok(mut client) = self.connect(ip).await else {
            return false;
        };
        let status = with_timeout(client.status()).await;
        status.is_ok_and(|status| status.leader() != 0 && contains_alarm(status.errors()))
    }

    /// Compacts etcd's history up to the current revision and returns that revision, so that
    /// defragmentation can free the space. The API server compacts every five minutes, but cannot
    /// while etcd rejects writes.
    pub async fn compact(&self, addresses: &BTreeSet<IpAddr>) -> Result<i64, EtcdError> {
        let mut client = self.connect_to_voter(addresses).await?.client;
        let revision = with_timeout(client.get(LOCK_KEY, None)).await?;
        let revision = revision.header().map_or(0, |header| header.revision());
        let options = CompactionOptions::new().with_physical();
        // Use the long timeout, because each member has to scan its whole database.
        let done =
            tokio::time::timeout(MAINTENANCE_TIMEOUT, client.compact(revision, Some(options)))
                .await;
        match done {
            Ok(Err(e)) if !e.to_string().contains(ERR_COMPACTED) => Err(e.into()),
            Ok(_) => Ok(revision),
            Err(_) => Err(EtcdError::CompactionTimeout {
                seconds: MAINTENANCE_TIMEOUT.as_secs(),
            }),
        }
    }

    /// Defragments the member at `ip`, which returns its database's unused space to the file
    /// system.
    pub async fn defragment(&self, ip: IpAddr) -> Result<(), EtcdError> {
        let mut client = self.connect(ip).await?;
        let done = tokio::time::timeout(MAINTENANCE_TIMEOUT, client.defragment()).await;
        match done {
            Ok(done) => done.map(drop).map_err(|e| EtcdError::at_member(ip, e)),
            Err(_) => Err(EtcdError::DefragmentationTimeout {
                ip,
                seconds: MAINTENANCE_TIMEOUT.as_secs(),
            }),
        }
    }

    /// Defragments the member at `ip` as automatic maintenance does. Compacts first if etcd is
    /// `full`, and transfers leadership first if the member is this machine's (`own`).
    pub async fn prepare_and_defragment(
        &self,
        own: (IpAddr, &str),
        ip: IpAddr,
        full: bool,
    ) -> Result<(), EtcdError> {
        if full {
            self.compact(&[own.0].into()).await?;
        }
        if ip == own.0 {
            // A full etcd rejects writes, so the transfer cannot depend on the membership change
            // lock.
            self.transfer_leadership(own.0, own.1, full).await?;
        }
        self.defragment(ip).await
    }

    /// Clears the named alarm of one member.
    pub async fn disarm_alarm(
        &self,
        addresses: &BTreeSet<IpAddr>,
        id: MemberId,
        alarm: &str,
    ) -> Result<(), EtcdError> {
        let mut client = self.connect_to_voter(addresses).await?.client;
        let kind = ALARM_NAMES
            .iter()
            .find(|(_, alarm_name)| *alarm_name == alarm);
        let (kind, _) = kind.ok_or_else(|| EtcdError::UnknownAlarm {
            alarm: alarm.to_owned(),
        })?;
        let mut options = etcd_client::AlarmOptions::new();
        options.with_member(id.0);
        let done = with_timeout(client.alarm(AlarmAction::Deactivate, *kind, Some(options))).await;
        done.map(drop).map_err(EtcdError::from)
    }
}

/// Returns the ID of the member that sent the response.
fn responder_id(status: &StatusResponse) -> u64 {
    status.header().map_or(0, |header| header.member_id())
}

/// Whether the member's status mentions an alarm of any member.
pub(super) fn reports_alarms(observed: &ObservedMember) -> bool {
    let reported = observed.told.seen();
    reported.is_some_and(|reported| contains_alarm(&reported.errors))
}

// etcd reports alarms among the status errors as "memberID:123 alarm:NOSPACE".
fn contains_alarm(errors: &[String]) -> bool {
    errors.iter().any(|error| error.contains("alarm:"))
}

type Alarms = Vec<(MemberId, String)>;

/// Splits alarms into those of current members and those of removed members.
pub(super) fn split_current_and_stale_alarms(
    members: &[ObservedMember],
    alarms: Alarms,
) -> (Alarms, Alarms) {
    let listed =
        |(id, _): &(MemberId, String)| members.iter().any(|observed| observed.member.id == *id);
    let alarms = alarms
        .into_iter()
        .filter(|(id, _)| *id != CLUSTER_WIDE_ALARM_MEMBER_ID);
    alarms.partition(listed)
}

pub(super) async fn list_alarms(client: &mut Client) -> Vec<(MemberId, String)> {
    let request = client.alarm(AlarmAction::Get, AlarmType::None, None);
    let Ok(response) = with_timeout(request).await else {
        return Vec::new();
    };
    let alarm_name = |key: AlarmType| ALARM_NAMES.iter().find(|(kind, _)| *kind == key);
    response
        .alarms()
        .iter()
        .filter_map(|alarm| {
            let kind = alarm_name(alarm.alarm())?.1.to_owned();
            Some((MemberId(alarm.member_id()), kind))
        })
        .collect()
}

fn map_status<T>(
    response: &Probe<StatusResponse>,
    part: impl Fn(&StatusResponse) -> T,
) -> Probe<T> {
    match response {
        Probe::Seen(status) => Probe::Seen(part(status)),
        Probe::Absent => Probe::Absent,
        Probe::Unreadable(why) => Probe::Unreadable(why.clone()),
    }
}

fn convert_status(status: &StatusResponse) -> ReportedEtcdMemberStatus {
    let size = |bytes: i64| u64::try_from(bytes).unwrap_or(0);
    ReportedEtcdMemberStatus {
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
