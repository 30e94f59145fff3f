//! Actions as events and errors name them.

use std::fmt;

use super::Action;
use crate::maintenance_lock::renews;
use crate::observed::Retire;
use crate::order::RecoverySource;
use crate::serving::shown;

impl Action {
    /// Kind and object, for events and errors.
    pub fn object(&self) -> String {
        match self {
            Self::WriteFile { file } => file.path.clone(),
            Self::RemoveFile { path } => path.clone(),
            Self::SetHostname { name } => name.clone(),
            Self::RemoveLink { name } => format!("interface {name}"),
            Self::IssueLeaf { leaf, .. } => leaf.name.to_owned(),
            Self::ReloadManager => "systemd".to_owned(),
            Self::RestartUnit { unit, .. }
            | Self::ReloadUnit { unit, .. }
            | Self::StartUnit { unit, .. }
            | Self::StopUnit { unit } => unit.clone(),
            Self::KeepControlPlanes { addresses } => {
                let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
                format!("control planes {}", addresses.join(", "))
            }
            Self::ApplyObjects { objects, .. } => format!("{} objects", objects.len()),
            Self::MarkNode { name, .. }
            | Self::UntaintNode { name, .. }
            | Self::AssignPodCidrs { name, .. }
            | Self::DrainNode { name }
            | Self::UncordonNode { name } => format!("node {name}"),
            Self::SetRoutes { add, remove } => {
                format!("routes to {} nodes' pods", add.len().max(remove.len()))
            }
            Self::ApproveServing { name, .. } | Self::TellServing { name, .. } => {
                format!("certificate request {}", shown(name))
            }
            Self::JoinEtcd { name, .. } => format!("etcd member {name}"),
            Self::KeepMembership { membership } => format!("etcd member {}", membership.id),
            Self::PromoteMember { id, name } | Self::RemoveMember { id, name, .. } => {
                format!("etcd member {name} ({id})")
            }
            Self::LeaveEtcd { id, name }
            | Self::ForfeitLeadership { id, name, .. }
            | Self::DefragmentEtcd { id, name, .. }
            | Self::UpdateMember { id, name, .. } => {
                format!("etcd member {name} ({id})")
            }
            // Programs select events by it.
            Self::AcquireLock { .. } | Self::ReleaseLock { .. } => "the turn".to_owned(),
            Self::BackUpEtcd { .. } => "a copy of etcd's data".to_owned(),
            Self::DisarmAlarm { id, alarm, .. } => format!("alarm {alarm} of {id}"),
            Self::RestoreEtcd { name, .. } => format!("etcd member {name}"),
            Self::PlaceEtcd { .. } | Self::SetEtcdAside { .. } => "etcd's data".to_owned(),
            Self::FinishEtcdOrder { order }
            | Self::ReleaseVirtualIp { order }
            | Self::EvictPods { order, .. }
            | Self::StopPods { order, .. }
            | Self::GoDown { order }
            | Self::CallOff { order, .. } => order.clone(),
            Self::FinishBootstrap => "bootstrap order".to_owned(),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let object = self.object();
        match self {
            Self::WriteFile { .. } => write!(f, "write {object}"),
            Self::RemoveFile { .. } => write!(f, "remove {object}"),
            Self::SetHostname { .. } => write!(f, "set hostname {object}"),
            Self::RemoveLink { .. } => write!(f, "remove {object}"),
            Self::IssueLeaf { why, .. } => write!(f, "issue {object}: {why}"),
            Self::ReloadManager => write!(f, "reload {object}"),
            Self::RestartUnit { .. } => write!(f, "restart {object}"),
            Self::ReloadUnit { .. } => write!(f, "reload {object}"),
            Self::StartUnit { .. } => write!(f, "start {object}"),
            Self::StopUnit { .. } => write!(f, "stop {object}"),
            Self::KeepControlPlanes { .. } => write!(f, "remember {object}"),
            Self::ApplyObjects { .. } => write!(f, "apply {object}"),
            Self::MarkNode { .. } => write!(f, "mark {object}"),
            Self::UntaintNode { key, .. } => write!(f, "take taint {key} off {object}"),
            Self::AssignPodCidrs { .. } => write!(f, "assign pod subnets to {object}"),
            Self::SetRoutes { .. } => write!(f, "set {object}"),
            Self::DrainNode { .. } => write!(f, "drain {object}"),
            Self::UncordonNode { .. } => write!(f, "uncordon {object}"),
            Self::ApproveServing { node, .. } => {
                write!(f, "approve {object}: node {node} serves with it")
            }
            Self::TellServing { whom, why, .. } => {
                write!(f, "leave {object} of {whom} alone: {why}")
            }
            Self::JoinEtcd { .. } => write!(f, "add {object} as a learner"),
            Self::KeepMembership { membership } => {
                let vote = if membership.voter {
                    "a voter"
                } else {
                    "a learner"
                };
                write!(f, "remember {object} as {vote}")
            }
            Self::PromoteMember { .. } => write!(f, "promote {object}"),
            Self::UpdateMember { peer_url, .. } => write!(f, "list {object} at {peer_url}"),
            Self::RemoveMember { why, .. } => write!(f, "remove {object}: {why}"),
            Self::AcquireLock {
                maintenance_lock,
                over,
            } if renews(maintenance_lock, over.as_ref()) => {
                write!(
                    f,
                    "keep the maintenance lock, {}",
                    maintenance_lock.what_for()
                )
            }
            Self::AcquireLock {
                maintenance_lock,
                over,
            } => {
                write!(
                    f,
                    "take the maintenance lock, {}",
                    maintenance_lock.what_for()
                )?;
                match over {
                    Some(seen) => write!(
                        f,
                        ": {} is no member any more",
                        seen.maintenance_lock.holder
                    ),
                    None => Ok(()),
                }
            }
            Self::ReleaseLock { .. } => write!(f, "release the maintenance lock"),
            Self::BackUpEtcd { take: true, .. } => write!(f, "take {object}"),
            Self::BackUpEtcd { .. } => write!(f, "send {object}"),
            Self::DisarmAlarm { why, .. } => write!(f, "take back {object}: {why}"),
            Self::DefragmentEtcd { full: true, .. } => {
                write!(f, "make room in {object}: its history goes")
            }
            Self::DefragmentEtcd { .. } => write!(f, "defragment {object}"),
            Self::ForfeitLeadership { why, .. } => write!(f, "have {object} hand over: {why}"),
            Self::LeaveEtcd { .. } => write!(f, "take {object} out, by order"),
            Self::RestoreEtcd { order, from, .. } => {
                let from = match from {
                    RecoverySource::Snapshot { .. } => "a snapshot",
                    RecoverySource::Data => "its own data",
                    RecoverySource::Aside { .. } => "data that was set aside",
                };
                write!(f, "restore {object} from {from} ({order})")
            }
            Self::PlaceEtcd { order } => {
                write!(
                    f,
                    "put what was restored in the place of {object} ({order})"
                )
            }
            Self::SetEtcdAside { order } => write!(f, "set {object} aside ({order})"),
            Self::FinishEtcdOrder { .. } | Self::FinishBootstrap => write!(f, "finish {object}"),
            Self::ReleaseVirtualIp { .. } => write!(f, "release the virtual IP ({object})"),
            Self::EvictPods { left: None, .. } => write!(f, "drain ({object})"),
            Self::EvictPods {
                left: Some(left),
                held,
                volumes,
                ..
            } => {
                write!(
                    f,
                    "drain ({object}), {left} pod{} left",
                    if *left == 1 { "" } else { "s" }
                )?;
                if !volumes.is_empty() {
                    write!(f, "; volumes still attached: {}", volumes.join(", "))?;
                }
                held.iter().try_for_each(|why| write!(f, "; {why}"))
            }
            Self::StopPods {
                pods: Retire::ApiServer,
                ..
            } => write!(f, "stop the API server ({object})"),
            Self::StopPods { .. } => write!(f, "stop controller manager and scheduler ({object})"),
            Self::GoDown { .. } => write!(f, "go down ({object})"),
            Self::CallOff { why, .. } => write!(f, "call {object} off: {why}"),
        }
    }
}
