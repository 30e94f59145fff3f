//! Implements the etcd API calls that list and remove members, and that download snapshots and
//! backups.

pub(super) mod maintenance;
pub(super) mod operations;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_node::etcd::SnapshotStream;
use machine_node::etcd::backup::folder::BackupMetadata;
use machine_plan::etcd::maintenance_lock;
use machine_plan::etcd::membership::{EtcdMember, MemberId, reason_not_to_remove_member};
use machine_plan::health::probe::Probe;
use machined_proto::v1;
use tonic::Status;

use super::NodeControl;

/// Lists all etcd members, as reported by a voting member.
pub(super) async fn list_members(
    control: &dyn NodeControl,
) -> Result<v1::EtcdMembersResponse, Status> {
    let members = control
        .list_members()
        .await
        .map_err(|e| Status::unavailable(e.to_string()))?;
    let members = members.into_iter().map(member_to_proto).collect();
    Ok(v1::EtcdMembersResponse { members })
}

/// Removes a dead etcd member and returns its name. Refuses, before changing anything, if the
/// member still responds or the cluster needs it for quorum.
pub(super) async fn remove_dead_member(
    control: &dyn NodeControl,
    request: &v1::EtcdRemoveMemberRequest,
) -> Result<String, Status> {
    let members = control
        .list_members()
        .await
        .map_err(|e| Status::unavailable(e.to_string()))?;
    let id = MemberId(request.id);
    let member = members.iter().find(|member| member.id == id);
    let member = member.ok_or_else(|| Status::not_found(format!("etcd has no member {id}")))?;
    let refused = match reason_not_to_remove_member(&members, id) {
        None if member.is_responding() && !request.force => Some(format!(
            "etcd member {} is still responding, so it was not removed: shut its machine down first, or use --force",
            member.display_name()
        )),
        None if !request.force => {
            let maintenance_lock = control.lock_holder().await;
            let maintenance_lock = maintenance_lock.map_err(|why| {
                Status::unavailable(format!(
                    "{why}; --force removes the etcd member without checking the maintenance lock"
                ))
            })?;
            maintenance_lock::reason_not_to_remove_while_another_leaves(
                &members,
                id,
                maintenance_lock.as_ref(),
            )
        }
        refused => refused,
    };
    if let Some(why) = refused {
        return Err(Status::failed_precondition(why));
    }
    let name = member.display_name().to_owned();
    let removed = control.remove_member(id, name.clone()).await;
    removed.map_err(|e| Status::unavailable(e.to_string()))?;
    Ok(name)
}

/// Streams an etcd snapshot in the format of `etcdctl snapshot save`: the last 32 bytes are the
/// SHA-256 of the rest.
pub(super) async fn stream_snapshot(
    control: &dyn NodeControl,
) -> Result<BoxStream<'static, Result<v1::EtcdSnapshotResponse, Status>>, Status> {
    Ok(snapshot_responses(
        control
            .snapshot()
            .await
            .map_err(|e| Status::unavailable(e.to_string()))?,
    ))
}

fn snapshot_responses(
    stream: SnapshotStream,
) -> BoxStream<'static, Result<v1::EtcdSnapshotResponse, Status>> {
    let stream = stream.map(|part| match part {
        Ok((blob, remaining_bytes)) => Ok(v1::EtcdSnapshotResponse {
            blob,
            remaining_bytes,
        }),
        Err(why) => Err(Status::unavailable(why.to_string())),
    });
    stream.boxed()
}

/// Lists the etcd backups that this machine has taken automatically.
pub(super) async fn list_backups(
    control: &dyn NodeControl,
) -> Result<v1::EtcdBackupsResponse, Status> {
    let stored = control
        .list_backups()
        .await
        .map_err(|e| Status::internal(e.to_string()))?;
    let to_proto = |stored: BackupMetadata| v1::EtcdBackupInfo {
        name: stored.name,
        machine: stored.machine,
        taken_ms: stored.taken * 1000,
        proven_ms: stored.proven * 1000,
        sent_ms: stored.sent.unwrap_or(0) * 1000,
        revision: stored.revision,
        keys: stored.keys,
        bytes: stored.bytes,
        sha256: stored.sha256,
    };
    let backups = stored.into_iter().map(to_proto).collect();
    Ok(v1::EtcdBackupsResponse { backups })
}

/// Streams the etcd backup with the given name.
pub(super) async fn stream_backup(
    control: &dyn NodeControl,
    name: String,
) -> Result<BoxStream<'static, Result<v1::EtcdSnapshotResponse, Status>>, Status> {
    let missing = format!(
        "this machine has no etcd backup {name}; list the backups with machinectl etcd backups"
    );
    let found = control
        .open_backup(name)
        .await
        .map_err(|e| Status::internal(e.to_string()))?;
    Ok(snapshot_responses(
        found.ok_or_else(|| Status::not_found(missing))?,
    ))
}

fn member_to_proto(member: EtcdMember) -> v1::EtcdMember {
    let (applied_index, silent) = match &member.applied {
        Probe::Seen(index) => (*index, String::new()),
        Probe::Unreadable(why) => (0, why.clone()),
        Probe::Absent => (
            0,
            "a different etcd member responds at this member's address".to_owned(),
        ),
    };
    v1::EtcdMember {
        id: member.id.0,
        name: member.name,
        peer_urls: member.peer_urls,
        learner: member.learner,
        leader: member.leader,
        applied_index,
        silent,
    }
}

#[cfg(test)]
mod tests;
