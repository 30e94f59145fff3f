//! The checks that a control plane must pass to join a cluster with kubeadm or Talos machines.

use super::context::StageContext;
use crate::etcd::membership::EtcdMember;
use crate::formats::minor_version::parse_minor_version;
use crate::health::probe::Probe;
use crate::reconcile::verdict::Verdict;
use crate::render;

/// Returns the verdict for a control plane in a takeover that finds no cluster. Such a machine is
/// never bootstrapped.
pub(super) fn old_cluster_not_found(ctx: &StageContext<'_>) -> Option<Verdict> {
    let from = ctx.desired.config.takeover()?.from;
    Some(Verdict::waiting(format!(
        "the {from} cluster in cluster.takeover is not responding at the endpoint {}: check the \
         network, and that the secrets were imported from that cluster",
        ctx.desired.control_plane_endpoint()
    )))
}

/// Like [`check_api_server_may_join`], but also waits until an API server has supplied the facts.
/// Call this only for a machine that is outside its cluster: after a power cut, the cluster's own
/// machines must start although no API server responds.
pub(super) fn check_first_join(ctx: &StageContext<'_>) -> Option<Verdict> {
    let kube = &ctx.observed.kube;
    if kube.has_stored_minors {
        return None;
    }
    if ctx.desired.config.takeover().is_some() && kube.cluster_minor.is_none() {
        return old_cluster_not_found(ctx);
    }
    check_api_server_may_join(ctx).or_else(|| match &kube.old_control_plane {
        Probe::Unreadable(why) => Some(Verdict::waiting(format!(
            "waiting for an API server, to check for kubeadm or Talos control planes before \
             joining: {why}"
        ))),
        Probe::Seen(_) | Probe::Absent => None,
    })
}

/// Blocks a new control plane whose API server would write data that the old API servers cannot read.
pub(super) fn check_api_server_may_join(ctx: &StageContext<'_>) -> Option<Verdict> {
    let (config, kube) = (&ctx.desired.config, &ctx.observed.kube);
    if kube.has_stored_minors {
        return None;
    }
    if config.takeover().is_none() {
        let old = kube.old_control_plane.seen().or_else(|| {
            let peers = kube.peers.seen()?;
            let old = peers
                .iter()
                .find(|peer| peer.control_plane && peer.runs_other_os)?;
            Some(&old.name)
        })?;
        return Some(Verdict::needs_operator(
            format!(
                "refusing to join: control plane {old} does not run machined, and this config has no cluster.takeover"
            ),
            render::old_nodes_hint(std::slice::from_ref(old)),
        ));
    }
    let (cluster, own) = (kube.cluster_minor?, config.api_server_version().minor());
    (cluster != own).then(|| {
        Verdict::needs_operator(
            format!(
                "refusing to join with Kubernetes v1.{own}: the cluster that is taken over runs \
                 v1.{cluster}"
            ),
            format!("set cluster.kubernetesVersion to v1.{cluster} and apply the config"),
        )
    })
}

/// Blocks the addition or promotion of a member in a takeover, unless all responding members run
/// this machine's etcd minor version. With newer members, etcd would upgrade its data when the last
/// old member leaves, and no old machine could rejoin.
pub(super) fn check_etcd_versions(
    ctx: &StageContext<'_>,
    members: &[EtcdMember],
) -> Option<Verdict> {
    let config = &ctx.desired.config;
    let configured = config.takeover()?.etcd_minor?;
    let (_, own) = render::etcd_version(config);
    let (member, version) = members.iter().find_map(|member| {
        let version = &ctx.observed.etcd.told.get(&member.id)?.version;
        (parse_minor_version(version) != Some(own)).then_some((member, version))
    })?;
    let next_step = if member.learner {
        format!(
            "reset the learner's machine, or remove the learner: machinectl etcd remove-member {}",
            member.id
        )
    } else if own == configured {
        "run one etcd minor version on all old machines, and set cluster.takeover.etcdVersion to that version".to_owned()
    } else {
        format!(
            "use an OS image that bundles etcd 3.{configured}, and set cluster.image to embedded"
        )
    };
    Some(Verdict::needs_operator(
        format!(
            "etcd member {} runs etcd {version}, but this machine has etcd 3.{own}; a takeover needs the same minor version on all members",
            member.display_name()
        ),
        next_step,
    ))
}

#[cfg(test)]
mod tests;
