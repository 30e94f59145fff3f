//! Implements the etcd API calls for status, alarms and defragmentation.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_plan::etcd::health::disks::{DiskAssessment, assess_disks};
use machine_plan::etcd::health::{
    CLUSTER_WIDE_ALARM_MEMBER_ID, DEFRAG_THRESHOLD_PERCENT, NOSPACE_ALARM, ObservedEtcdCluster,
    ObservedMember,
};
use machine_plan::etcd::membership::{EtcdMember, MemberId, reason_not_to_stop_member};
use machine_plan::health::probe::Probe;
use machined_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::member_to_proto;
use crate::api::NodeControl;

/// The member name shown for an alarm that etcd has kept from a removed member.
const REMOVED_MEMBER_LABEL: &str = "(removed member)";

/// The member name shown for an alarm that applies to every member.
const ALL_MEMBERS_LABEL: &str = "(all members)";

/// Returns the status that each etcd member reports, and all problems found.
pub(in crate::api) async fn etcd_status(
    control: &dyn NodeControl,
    measure_disks: bool,
) -> Result<v1::EtcdStatusResponse, Status> {
    let etcd = control
        .observe_etcd()
        .await
        .map_err(|e| Status::failed_precondition(e.to_string()))?;
    let disks = if measure_disks && etcd.read.seen().is_some() {
        let responding = etcd.members.iter().filter(|m| m.told.seen().is_some());
        let members = responding.map(|m| m.member.clone()).collect();
        assess_disks(&control.measure_etcd_disks(members).await)
    } else {
        DiskAssessment::default()
    };
    let findings = etcd
        .find_problems()
        .into_iter()
        .chain(disks.problems)
        .map(|finding| v1::EtcdFinding {
            cause: finding.cause,
            next_step: finding.next,
        });
    Ok(v1::EtcdStatusResponse {
        findings: findings.collect(),
        advice: [disks.advice, etcd.informational_notes()].concat(),
        unread: match &etcd.read {
            Probe::Unreadable(why) => why.clone(),
            _ => String::new(),
        },
        members: etcd
            .members
            .into_iter()
            .map(member_status_to_proto)
            .collect(),
    })
}

/// The defragmentation of an etcd member stopped.
#[derive(Debug, thiserror::Error)]
enum DefragmentError {
    #[error(transparent)]
    Control(#[from] anyhow::Error),
    #[error("the client that requested the etcd defragmentation has disconnected")]
    ClientDisconnected,
    #[error("{why}")]
    Unhealthy { why: String },
    #[error("cannot read the database size for defragmentation: the etcd member is not responding")]
    MemberNotResponding,
}

fn member_status_to_proto(observed: ObservedMember) -> v1::EtcdMemberStatus {
    let report = observed.told.seen().cloned().unwrap_or_default();
    v1::EtcdMemberStatus {
        quota_bytes: report.quota(),
        member: Some(member_to_proto(observed.member)),
        version: report.version,
        db_bytes: report.db_bytes,
        db_bytes_in_use: report.db_bytes_in_use,
        raft_term: report.raft_term,
        raft_index: report.raft_index,
        alarms: observed.alarms,
        errors: report.errors,
    }
}

/// Lists all etcd alarms. Also disarms them if requested, provided that the safety checks pass or
/// `force` is set.
pub(in crate::api) async fn list_or_disarm_alarms(
    control: &dyn NodeControl,
    request: v1::EtcdAlarmsRequest,
) -> Result<v1::EtcdAlarmsResponse, Status> {
    let etcd = observe_serving_etcd(control).await?;
    let active_alarms = |observed: &ObservedMember| {
        let (id, name) = (
            observed.member.id,
            observed.member.display_name().to_owned(),
        );
        let alarms = observed.alarms.clone().into_iter();
        alarms.map(move |alarm| (id, name.clone(), alarm))
    };
    let leftover_alarm = |(id, alarm): &(MemberId, String)| {
        let label = if *id == CLUSTER_WIDE_ALARM_MEMBER_ID {
            ALL_MEMBERS_LABEL
        } else {
            REMOVED_MEMBER_LABEL
        };
        (*id, label.to_owned(), alarm.clone())
    };
    let left = etcd.stale_alarms.iter().map(leftover_alarm);
    let active_alarms: Vec<_> = etcd
        .members
        .iter()
        .flat_map(active_alarms)
        .chain(left)
        .collect();
    if request.disarm {
        let refused = active_alarms
            .iter()
            .find_map(|(id, _, alarm)| etcd.reason_not_to_disarm_alarm(*id, alarm));
        if let Some(why) = refused.filter(|_| !request.force) {
            return Err(Status::failed_precondition(why));
        }
        for (id, _, alarm) in &active_alarms {
            let disarmed = control.disarm_alarm(*id, alarm.clone()).await;
            disarmed.map_err(|e| Status::unavailable(e.to_string()))?;
        }
    }
    let alarms = active_alarms
        .into_iter()
        .map(|(id, member, alarm)| v1::EtcdAlarm {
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
    let etcd = observe_serving_etcd(&*control).await?;
    let chosen = select_members(&etcd, &request)?;
    // The API server cannot compact an etcd that rejects writes, so old revisions still occupy the
    // space. Compact first in that case.
    let full = etcd.has_nospace_alarm();
    let (sender, receiver) = mpsc::channel(16);
    // If the caller disconnects, the current member finishes and the next one is not started.
    tokio::spawn(async move {
        if full {
            let member = "etcd".to_owned();
            let report = control.compact().await.map(|revision| {
                let message = format!(
                    "compacted the history before revision {revision} because the etcd database \
                     is full"
                );
                v1::EtcdDefragmentResponse { member, message }
            });
            let report =
                report.map_err(|why| Status::unavailable(format!("cannot compact etcd: {why}")));
            let failed = report.is_err();
            if sender.send(report).await.is_err() || failed {
                return;
            }
        }
        for observed in chosen {
            let name = observed.member.display_name().to_owned();
            let send_progress = |message: String| {
                let member = name.clone();
                sender.send(Ok(v1::EtcdDefragmentResponse { member, message }))
            };
            let report = observed.told.seen().cloned().unwrap_or_default();
            if report.fragmentation_percent() < DEFRAG_THRESHOLD_PERCENT && !request.force && !full
            {
                let why = format!(
                    "skipped: only {} % of the database's {} bytes are unused, and an etcd member \
                     is defragmented only if at least {DEFRAG_THRESHOLD_PERCENT} % are unused or \
                     --force is given",
                    report.fragmentation_percent(),
                    report.db_bytes
                );
                if send_progress(why).await.is_err() {
                    return;
                }
                continue;
            }
            if let Err(why) =
                defragment_member(&*control, &observed.member, request.force, &send_progress).await
            {
                let why = format!("etcd member {name}: {why}; defragmentation stopped");
                let _ = sender.send(Err(Status::failed_precondition(why))).await;
                return;
            }
        }
    });
    Ok(ReceiverStream::new(receiver).boxed())
}

async fn defragment_member<F>(
    control: &dyn NodeControl,
    member: &EtcdMember,
    force: bool,
    send_progress: &impl Fn(String) -> F,
) -> Result<(), DefragmentError>
where
    F: Future<
        Output = Result<(), mpsc::error::SendError<Result<v1::EtcdDefragmentResponse, Status>>>,
    >,
{
    // The leader may have changed since the members were listed.
    if let Some(next) = control.replace_leader(member.clone()).await?
        && send_progress(format!("transferred leadership to {next}"))
            .await
            .is_err()
    {
        return Err(DefragmentError::ClientDisconnected);
    }
    let before = db_size_if_healthy(control, member, force).await?;
    if send_progress(format!(
        "defragmenting; the etcd database has {before} bytes"
    ))
    .await
    .is_err()
    {
        return Err(DefragmentError::ClientDisconnected);
    }
    control.defragment(member.clone()).await?;
    let after = db_size_if_healthy(control, member, force).await?;
    // The work is done, so it does not matter if this progress message is lost.
    let _ = send_progress(format!(
        "defragmented the etcd database from {before} to {after} bytes"
    ))
    .await;
    Ok(())
}

// Returns the member's database size in bytes. Fails if etcd is unhealthy, unless `force` is set.
async fn db_size_if_healthy(
    control: &dyn NodeControl,
    member: &EtcdMember,
    force: bool,
) -> Result<u64, DefragmentError> {
    let etcd = control.observe_etcd().await?;
    if let Some(why) = health_problem(&etcd).filter(|_| !force) {
        return Err(DefragmentError::Unhealthy { why });
    }
    let observed = etcd
        .members
        .iter()
        .find(|observed| observed.member.id == member.id);
    let report = observed.and_then(|observed| observed.told.seen());
    report
        .map(|report| report.db_bytes)
        .ok_or(DefragmentError::MemberNotResponding)
}

// Returns the first health problem. A NOSPACE alarm does not count, because defragmentation is its
// remedy.
fn health_problem(etcd: &ObservedEtcdCluster) -> Option<String> {
    let mut etcd = etcd.clone();
    for member in &mut etcd.members {
        member.alarms.retain(|alarm| alarm != NOSPACE_ALARM);
    }
    etcd.stale_alarms
        .retain(|(_, alarm)| alarm != NOSPACE_ALARM);
    let first = etcd.find_problems().into_iter().next();
    first.map(|finding| finding.cause)
}

fn select_members(
    etcd: &ObservedEtcdCluster,
    request: &v1::EtcdDefragmentRequest,
) -> Result<Vec<ObservedMember>, Status> {
    let is = |observed: &ObservedMember, wanted: &String| {
        observed.member.name == *wanted || observed.member.id.to_string() == *wanted
    };
    for wanted in &request.members {
        if !etcd.members.iter().any(|observed| is(observed, wanted)) {
            return Err(Status::not_found(format!("etcd has no member {wanted}")));
        }
    }
    if !request.force {
        if let Some(why) = health_problem(etcd) {
            return Err(Status::failed_precondition(format!(
                "refusing to defragment while etcd is unhealthy, because each member is unavailable during its defragmentation: {why}"
            )));
        }
        let members = etcd.member_list();
        let alone = members.len() == 1;
        let needed = members
            .iter()
            .find_map(|member| reason_not_to_stop_member(&members, member.id));
        let why = if alone {
            Some(
                "etcd has only one member, so the cluster is unavailable during defragmentation"
                    .to_owned(),
            )
        } else {
            needed
        };
        if let Some(why) = why {
            let why = format!("{why}; use --force to defragment etcd anyway");
            return Err(Status::failed_precondition(why));
        }
    }
    let wanted = |observed: &&ObservedMember| {
        request.members.is_empty() || request.members.iter().any(|name| is(observed, name))
    };
    let mut chosen: Vec<_> = etcd.members.iter().filter(wanted).cloned().collect();
    chosen.sort_by_key(|observed| observed.member.leader);
    Ok(chosen)
}

async fn observe_serving_etcd(control: &dyn NodeControl) -> Result<ObservedEtcdCluster, Status> {
    let etcd = control
        .observe_etcd()
        .await
        .map_err(|e| Status::failed_precondition(e.to_string()))?;
    match &etcd.read {
        Probe::Unreadable(why) => Err(Status::unavailable(format!(
            "etcd is not serving requests: {why}"
        ))),
        _ => Ok(etcd),
    }
}
