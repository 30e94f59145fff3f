//! Implements the etcd API calls that list and remove members, and that download snapshots and
//! backups.

pub(super) mod care;
pub(super) mod orders;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_node::etcd::Snapshot;
use machine_node::etcd::backup::folder::Kept;
use machine_plan::maintenance_lock;
use machine_plan::membership::{Member, MemberId, removal_refused};
use machine_plan::observed::Probe;
use machined_proto::v1;
use tonic::Status;

use super::NodeControl;

/// Lists all etcd members, as reported by a voting member.
pub(super) async fn members(control: &dyn NodeControl) -> Result<v1::EtcdMembersResponse, Status> {
    let members = control.members().await.map_err(Status::unavailable)?;
    let members = members.into_iter().map(shown).collect();
    Ok(v1::EtcdMembersResponse { members })
}

/// Removes a dead etcd member and returns its name. Refuses, before changing anything, if the
/// member still responds or the cluster needs it for quorum.
pub(super) async fn remove(
    control: &dyn NodeControl,
    request: &v1::EtcdRemoveMemberRequest,
) -> Result<String, Status> {
    let members = control.members().await.map_err(Status::unavailable)?;
    let id = MemberId(request.id);
    let member = members.iter().find(|member| member.id == id);
    let member = member.ok_or_else(|| Status::not_found(format!("etcd has no member {id}")))?;
    let refused = match removal_refused(&members, id) {
        None if member.answers() && !request.force => Some(format!(
            "etcd member {} is still responding: shut its machine down first, or use --force",
            member.shown()
        )),
        None if !request.force => {
            let maintenance_lock = control.lock_holder().await;
            let maintenance_lock = maintenance_lock
                .map_err(|why| Status::unavailable(format!("{why}; --force skips this check")))?;
            maintenance_lock::removal_refused(&members, id, maintenance_lock.as_ref())
        }
        refused => refused,
    };
    if let Some(why) = refused {
        return Err(Status::failed_precondition(why));
    }
    let name = member.shown().to_owned();
    let removed = control.remove_member(id, name.clone()).await;
    removed.map_err(Status::unavailable)?;
    Ok(name)
}

/// Streams an etcd snapshot in the format of `etcdctl snapshot save`: the last 32 bytes are the
/// SHA-256 of the rest.
pub(super) async fn snapshot(
    control: &dyn NodeControl,
) -> Result<BoxStream<'static, Result<v1::EtcdSnapshotResponse, Status>>, Status> {
    Ok(parts(
        control.snapshot().await.map_err(Status::unavailable)?,
    ))
}

fn parts(stream: Snapshot) -> BoxStream<'static, Result<v1::EtcdSnapshotResponse, Status>> {
    let stream = stream.map(|part| match part {
        Ok((blob, remaining_bytes)) => Ok(v1::EtcdSnapshotResponse {
            blob,
            remaining_bytes,
        }),
        Err(why) => Err(Status::unavailable(why)),
    });
    stream.boxed()
}

/// Lists the etcd backups that this machine has taken automatically.
pub(super) async fn backups(control: &dyn NodeControl) -> Result<v1::EtcdBackupsResponse, Status> {
    let kept = control.backups().await.map_err(Status::internal)?;
    let shown = |kept: Kept| v1::EtcdBackupInfo {
        name: kept.name,
        machine: kept.machine,
        taken_ms: kept.taken * 1000,
        proven_ms: kept.proven * 1000,
        sent_ms: kept.sent.unwrap_or(0) * 1000,
        revision: kept.revision,
        keys: kept.keys,
        bytes: kept.bytes,
        sha256: kept.sha256,
    };
    let backups = kept.into_iter().map(shown).collect();
    Ok(v1::EtcdBackupsResponse { backups })
}

/// Streams the etcd backup with the given name.
pub(super) async fn backup(
    control: &dyn NodeControl,
    name: String,
) -> Result<BoxStream<'static, Result<v1::EtcdSnapshotResponse, Status>>, Status> {
    let missing = format!("this machine has no etcd backup {name}; list the backups with machinectl etcd backups");
    let found = control.backup(name).await.map_err(Status::internal)?;
    Ok(parts(found.ok_or_else(|| Status::not_found(missing))?))
}

fn shown(member: Member) -> v1::EtcdMember {
    let (applied_index, silent) = match &member.applied {
        Probe::Seen(index) => (*index, String::new()),
        Probe::Unreadable(why) => (0, why.clone()),
        Probe::Absent => (0, "a different etcd member responds at this member's address".to_owned()),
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
