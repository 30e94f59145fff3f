//! Implements the etcd API calls for status, alarms and defragmentation.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_plan::etcd_health::{EtcdSeen, FRAGMENTED, MemberSeen, NOBODY};
use machine_plan::membership::{Member, MemberId, absence_refused};
use machine_plan::observed::Probe;
use machined_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::shown;
use crate::api::NodeControl;

/// The member name shown for an alarm that etcd has kept from a removed member.
const GONE: &str = "(removed member)";

/// The member name shown for an alarm that applies to every member.
const ALL: &str = "(all members)";

/// Returns the status that each etcd member reports, and all problems found.
pub(in crate::api) async fn status(
    control: &dyn NodeControl,
) -> Result<v1::EtcdStatusResponse, Status> {
    let etcd = control.etcd().await.map_err(Status::failed_precondition)?;
    let findings = etcd.findings().into_iter().map(|finding| v1::EtcdFinding {
        cause: finding.cause,
        next_step: finding.next,
    });
    Ok(v1::EtcdStatusResponse {
        findings: findings.collect(),
        advice: etcd.advice(),
        unread: match &etcd.read {
            Probe::Unreadable(why) => why.clone(),
            _ => String::new(),
        },
        members: etcd.members.into_iter().map(member).collect(),
    })
}

fn member(seen: MemberSeen) -> v1::EtcdMemberStatus {
    let told = seen.told.seen().cloned().unwrap_or_default();
    v1::EtcdMemberStatus {
        quota_bytes: told.quota(),
        member: Some(shown(seen.member)),
        version: told.version,
        db_bytes: told.db_bytes,
        db_bytes_in_use: told.db_bytes_in_use,
        raft_term: told.raft_term,
        raft_index: told.raft_index,
        alarms: seen.alarms,
        errors: told.errors,
    }
}

/// Lists all etcd alarms. Also disarms them if requested, provided that the safety checks pass or
/// `force` is set.
pub(in crate::api) async fn alarms(
    control: &dyn NodeControl,
    request: v1::EtcdAlarmsRequest,
) -> Result<v1::EtcdAlarmsResponse, Status> {
    let etcd = read(control).await?;
    let raised = |seen: &MemberSeen| {
        let (id, name) = (seen.member.id, seen.member.shown().to_owned());
        let alarms = seen.alarms.clone().into_iter();
        alarms.map(move |alarm| (id, name.clone(), alarm))
    };
    let gone = |(id, alarm): &(MemberId, String)| {
        let whose = if *id == NOBODY { ALL } else { GONE };
        (*id, whose.to_owned(), alarm.clone())
    };
    let left = etcd.alarms_left.iter().map(gone);
    let raised: Vec<_> = etcd.members.iter().flat_map(raised).chain(left).collect();
    if request.disarm {
        let refused = raised
            .iter()
            .find_map(|(id, _, alarm)| etcd.disarm_refused(*id, alarm));
        if let Some(why) = refused.filter(|_| !request.force) {
            return Err(Status::failed_precondition(why));
        }
        for (id, _, alarm) in &raised {
            let disarmed = control.disarm(*id, alarm.clone()).await;
            disarmed.map_err(Status::unavailable)?;
        }
    }
    let alarms = raised.into_iter().map(|(id, member, alarm)| v1::EtcdAlarm {
        member_id: id.0,
        member,
        alarm,
    });
    Ok(v1::EtcdAlarmsResponse {
        alarms: alarms.collect(),
    })
}

/// Defragments etcd members one at a time, followers first. Refuses to start if etcd is unhealthy.
pub(in crate::api) async fn defragment(
    control: Arc<dyn NodeControl>,
    request: v1::EtcdDefragmentRequest,
) -> Result<BoxStream<'static, Result<v1::EtcdDefragmentResponse, Status>>, Status> {
    let etcd = read(&*control).await?;
    let chosen = chosen(&etcd, &request)?;
    // The API server cannot compact an etcd that rejects writes, so old revisions still occupy the
    // space. Compact first in that case.
    let full = etcd.is_full();
    let (say, said) = mpsc::channel(16);
    // If the caller disconnects, the current member finishes and the next one is not started.
    tokio::spawn(async move {
        if full {
            let member = "etcd".to_owned();
            let told = control.compact().await.map(|revision| {
                let message = format!("compacted the history before revision {revision} because the database is full");
                v1::EtcdDefragmentResponse { member, message }
            });
            let told = told.map_err(|why| Status::unavailable(format!("cannot compact etcd: {why}")));
            let ends = told.is_err();
            if say.send(told).await.is_err() || ends {
                return;
            }
        }
        for seen in chosen {
            let name = seen.member.shown().to_owned();
            let tell = |message: String| {
                let member = name.clone();
                say.send(Ok(v1::EtcdDefragmentResponse { member, message }))
            };
            let told = seen.told.seen().cloned().unwrap_or_default();
            if told.fragmentation() < FRAGMENTED && !request.force && !full {
                let why = format!(
                    "skipped: only {} % of the database's {} bytes are unused, and defragmenting is worth the pause from {FRAGMENTED} %",
                    told.fragmentation(),
                    told.db_bytes
                );
                if tell(why).await.is_err() {
                    return;
                }
                continue;
            }
            if let Err(why) = one(&*control, &seen.member, request.force, &tell).await {
                let why = format!("{name}: {why}; defragmentation stopped");
                let _ = say.send(Err(Status::failed_precondition(why))).await;
                return;
            }
        }
    });
    Ok(ReceiverStream::new(said).boxed())
}

async fn one<F>(
    control: &dyn NodeControl,
    member: &Member,
    force: bool,
    tell: &impl Fn(String) -> F,
) -> Result<(), String>
where
    F: Future<
        Output = Result<(), mpsc::error::SendError<Result<v1::EtcdDefragmentResponse, Status>>>,
    >,
{
    let gone = "the client has disconnected".to_owned();
    // The leader may have changed since the members were listed.
    if let Some(next) = control.replace_leader(member.clone()).await?
        && tell(format!("transferred leadership to {next}")).await.is_err()
    {
        return Err(gone);
    }
    let before = well(control, member, force).await?;
    if tell(format!("defragmenting; the database has {before} bytes")).await.is_err() {
        return Err(gone);
    }
    control.defragment(member.clone()).await?;
    let after = well(control, member, force).await?;
    // The work is done, so it does not matter if this progress message is lost.
    let _ = tell(format!("defragmented from {before} to {after} bytes")).await;
    Ok(())
}

// Returns the member's database size in bytes. Fails if etcd is unhealthy, unless `force` is set.
async fn well(control: &dyn NodeControl, member: &Member, force: bool) -> Result<u64, String> {
    let etcd = control.etcd().await?;
    if let Some(why) = unwell(&etcd).filter(|_| !force) {
        return Err(why);
    }
    let seen = etcd.members.iter().find(|seen| seen.member.id == member.id);
    let told = seen.and_then(|seen| seen.told.seen());
    told.map(|told| told.db_bytes)
        .ok_or_else(|| "the etcd member is not responding".to_owned())
}

// Returns the first health problem. A NOSPACE alarm does not count, because defragmentation is its
// remedy.
fn unwell(etcd: &EtcdSeen) -> Option<String> {
    let mut findings = etcd.findings().into_iter();
    findings
        .find(|finding| !finding.cause.ends_with("NOSPACE"))
        .map(|finding| finding.cause)
}

fn chosen(etcd: &EtcdSeen, request: &v1::EtcdDefragmentRequest) -> Result<Vec<MemberSeen>, Status> {
    let is = |seen: &MemberSeen, wanted: &String| {
        seen.member.name == *wanted || seen.member.id.to_string() == *wanted
    };
    for wanted in &request.members {
        if !etcd.members.iter().any(|seen| is(seen, wanted)) {
            return Err(Status::not_found(format!("etcd has no member {wanted}")));
        }
    }
    if !request.force {
        if let Some(why) = unwell(etcd) {
            return Err(Status::failed_precondition(format!(
                "refusing to defragment while etcd is unhealthy, because each member is unavailable during its defragmentation: {why}"
            )));
        }
        let members = etcd.listed();
        let alone = members.len() == 1;
        let needed = members
            .iter()
            .find_map(|member| absence_refused(&members, member.id));
        let why = if alone {
            Some("etcd has only one member, so the cluster is unavailable during defragmentation".to_owned())
        } else {
            needed
        };
        if let Some(why) = why {
            let why = format!("{why}; use --force to defragment anyway");
            return Err(Status::failed_precondition(why));
        }
    }
    let wanted = |seen: &&MemberSeen| {
        request.members.is_empty() || request.members.iter().any(|name| is(seen, name))
    };
    let mut chosen: Vec<_> = etcd.members.iter().filter(wanted).cloned().collect();
    chosen.sort_by_key(|seen| seen.member.leader);
    Ok(chosen)
}

async fn read(control: &dyn NodeControl) -> Result<EtcdSeen, Status> {
    let etcd = control.etcd().await.map_err(Status::failed_precondition)?;
    match &etcd.read {
        Probe::Unreadable(why) => Err(Status::unavailable(format!("etcd is not serving requests: {why}"))),
        _ => Ok(etcd),
    }
}
