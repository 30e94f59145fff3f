//! Describes actions for events and error messages.

use std::fmt;

use super::Action;
use crate::etcd::maintenance_lock::is_lock_renewal;
use crate::etcd::operation::RecoverySource;
use crate::network::tunnel::TUNNEL_DEVICE;
use crate::reconcile::observed::StoppedControlPlanePods;
use crate::reconcile::serving::sanitize_for_display;

impl Action {
    /// Returns the target of the action, such as a path or "node NAME". It becomes the `object`
    /// field of events.
    pub fn target_name(&self) -> String {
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
            Self::StopOutdatedPod { name, .. } => format!("pod {name}"),
            Self::KeepControlPlanes { addresses } => {
                let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
                format!("control planes {}", addresses.join(", "))
            }
            Self::StorePeerAddresses { addresses } => pluralize(addresses.len(), "node IP"),
            Self::ApplyObjects { objects, .. } => pluralize(objects.len(), "object"),
            Self::MarkNode { name, .. }
            | Self::UntaintNode { name, .. }
            | Self::AssignPodCidrs { name, .. }
            | Self::DrainNode { name }
            | Self::UncordonNode { name } => format!("node {name}"),
            Self::SetRoutes { add, remove } => {
                format!("routes to {} nodes' pods", add.len().max(remove.len()))
            }
            Self::SetTunnel { .. } | Self::RemoveTunnel => format!("interface {TUNNEL_DEVICE}"),
            Self::SetTunnelPeers { set, remove } => {
                pluralize(set.len() + remove.len(), "WireGuard peer")
            }
            Self::ApproveServing { name, .. } | Self::TellServing { name, .. } => {
                format!("certificate request {}", sanitize_for_display(name))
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
            // Clients filter events by these names, so they must not change.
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
            Self::RecordSettings { .. } => "extra settings".to_owned(),
            Self::PinVersions { .. } => "minor versions".to_owned(),
        }
    }
}

/// Formats a count with a noun whose plural ends in "s", such as "1 node" or "3 nodes".
fn pluralize(count: usize, noun: &str) -> String {
    let suffix = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{suffix}")
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let object = self.target_name();
        match self {
            Self::WriteFile { .. } => write!(f, "write {object}"),
            Self::RemoveFile { .. } => write!(f, "remove {object}"),
            Self::SetHostname { .. } => write!(f, "set hostname {object}"),
            Self::RemoveLink { .. } => write!(f, "remove {object}"),
            Self::IssueLeaf { why, .. } => write!(f, "issue certificate {object}: {why}"),
            Self::ReloadManager => write!(f, "reload {object}"),
            Self::RestartUnit { .. } => write!(f, "restart {object}"),
            Self::ReloadUnit { .. } => write!(f, "reload {object}"),
            Self::StartUnit { .. } => write!(f, "start {object}"),
            Self::StopUnit { .. } => write!(f, "stop {object}"),
            Self::StopOutdatedPod { .. } => write!(
                f,
                "stop the outdated {object}, which kubelet has not stopped"
            ),
            Self::KeepControlPlanes { .. } => write!(f, "store the addresses of {object}"),
            Self::StorePeerAddresses { .. } => write!(f, "store {object} for the firewall"),
            Self::ApplyObjects {
                create_only: true, ..
            } => write!(f, "create {object} if missing"),
            Self::ApplyObjects { .. } => write!(f, "apply {object}"),
            Self::MarkNode { .. } => {
                write!(f, "update the labels, annotations and taints of {object}")
            }
            Self::UntaintNode { key, .. } => write!(f, "remove taint {key} from {object}"),
            Self::AssignPodCidrs { .. } => write!(f, "assign pod subnets to {object}"),
            Self::SetRoutes { add, remove } => {
                let nodes = pluralize(add.len().max(remove.len()), "node");
                write!(f, "set routes to the pods of {nodes}")
            }
            Self::SetTunnel { .. } => write!(f, "configure the WireGuard {object}"),
            Self::SetTunnelPeers { .. } => write!(f, "update {object}"),
            Self::RemoveTunnel => write!(f, "remove the WireGuard {object} and its key"),
            Self::DrainNode { .. } => write!(f, "drain {object}"),
            Self::UncordonNode { .. } => write!(f, "uncordon {object}"),
            Self::ApproveServing { node, .. } => {
                write!(
                    f,
                    "approve {object} for the kubelet serving certificate of node {node}"
                )
            }
            Self::TellServing { whom, why, .. } => {
                write!(f, "skip approval of {object} from {whom}: {why}")
            }
            Self::JoinEtcd { .. } => write!(f, "add {object} as a learner"),
            Self::KeepMembership { membership } => {
                let role = if membership.voter {
                    "a voter"
                } else {
                    "a learner"
                };
                write!(f, "record {object} as {role}")
            }
            Self::PromoteMember { .. } => write!(f, "promote {object} from etcd learner to voter"),
            Self::UpdateMember { peer_url, .. } => {
                write!(f, "set the peer URL of {object} to {peer_url}")
            }
            Self::RemoveMember { why, .. } => write!(f, "remove {object}: {why}"),
            Self::AcquireLock {
                maintenance_lock,
                over,
            } if is_lock_renewal(maintenance_lock, over.as_ref()) => {
                write!(
                    f,
                    "renew the maintenance lock, {}",
                    maintenance_lock.describe_purpose()
                )
            }
            Self::AcquireLock {
                maintenance_lock,
                over,
            } => {
                write!(
                    f,
                    "acquire the maintenance lock, {}",
                    maintenance_lock.describe_purpose()
                )?;
                match over {
                    Some(stale_lock) => write!(
                        f,
                        ": the lock's previous holder {} is no longer an etcd member",
                        stale_lock.maintenance_lock.holder
                    ),
                    None => Ok(()),
                }
            }
            Self::ReleaseLock { .. } => write!(f, "release the maintenance lock"),
            Self::BackUpEtcd { take: true, .. } => write!(f, "take an etcd backup"),
            Self::BackUpEtcd { .. } => write!(f, "upload etcd backups"),
            Self::DisarmAlarm { why, .. } => write!(f, "disarm etcd {object}: {why}"),
            Self::DefragmentEtcd { full: true, .. } => {
                write!(f, "compact and defragment {object} to free space")
            }
            Self::DefragmentEtcd { .. } => write!(f, "defragment {object}"),
            Self::ForfeitLeadership { why, .. } => {
                write!(f, "transfer etcd leadership away from {object}: {why}")
            }
            Self::LeaveEtcd { .. } => write!(f, "remove {object} from the cluster, as requested"),
            Self::RestoreEtcd { order, from, .. } => {
                let from = match from {
                    RecoverySource::Snapshot { .. } => "a snapshot",
                    RecoverySource::Data => "the machine's existing etcd data directory",
                    RecoverySource::Aside { .. } => {
                        "an etcd data directory that was set aside earlier"
                    }
                };
                write!(f, "restore {object} from {from} (operation {order})")
            }
            Self::PlaceEtcd { order } => {
                write!(
                    f,
                    "replace {object} with the restored data (operation {order})"
                )
            }
            Self::SetEtcdAside { order } => write!(f, "set {object} aside (operation {order})"),
            Self::FinishEtcdOrder { .. } => write!(f, "finish {object}"),
            Self::FinishBootstrap => write!(f, "finish cluster bootstrap"),
            Self::ReleaseVirtualIp { .. } => write!(f, "release the virtual IP ({object})"),
            Self::EvictPods { left: None, .. } => write!(f, "drain the node ({object})"),
            Self::EvictPods {
                left: Some(left),
                held,
                volumes,
                ..
            } => {
                write!(
                    f,
                    "drain the node ({object}), {left} pod{} left",
                    if *left == 1 { "" } else { "s" }
                )?;
                if !volumes.is_empty() {
                    write!(f, "; volumes still attached: {}", volumes.join(", "))?;
                }
                held.iter().try_for_each(|why| write!(f, "; {why}"))
            }
            Self::StopPods {
                pods: StoppedControlPlanePods::ApiServer,
                ..
            } => write!(f, "stop the API server ({object})"),
            Self::StopPods { .. } => write!(f, "stop controller manager and scheduler ({object})"),
            Self::GoDown { .. } => write!(f, "reboot or power off the machine ({object})"),
            Self::CallOff { why, .. } => write!(f, "cancel {object}: {why}"),
            Self::RecordSettings { .. } => {
                write!(
                    f,
                    "record which {object} each component ran with or crashed with"
                )
            }
            Self::PinVersions { .. } => write!(f, "store the Kubernetes and etcd {object}"),
        }
    }
}
