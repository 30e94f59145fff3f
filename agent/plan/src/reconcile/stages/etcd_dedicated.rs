//! Plans for clusters whose etcd runs on dedicated machines: when a control plane without an etcd
//! member may start, and what a machine of role `etcd` waits for before it joins.

use std::net::IpAddr;

use super::context::StageContext;
use super::takeover;
use crate::formats::stable_text::WAITING_FOR_BOOTSTRAP;
use crate::health::probe::Probe;
use crate::reconcile::verdict::Verdict;
use crate::render::files::RenderedFile;

/// Plans the `etcd` stage on a machine that runs no etcd member. An API server creates a new
/// cluster when it starts on an empty etcd, so the first one still waits for the bootstrap request.
/// An API server that has run before is never delayed.
pub(super) fn plan_external_etcd(ctx: &StageContext<'_>) -> Verdict {
    let (desired, observed) = (ctx.desired, ctx.observed);
    let exists = |file: &RenderedFile| {
        let seen = observed.host.files.get(&file.path);
        matches!(seen, Some(Probe::Seen(_) | Probe::Unreadable(_)))
    };
    // The manifest does not survive a reboot, but the stored list of control planes does.
    let has_started = desired.api_server.iter().any(exists) || !desired.control_planes.is_empty();
    let no_member = !desired.etcd.machines.is_empty() && observed.etcd.listens != Probe::Seen(());
    if !desired.etcd.elsewhere || has_started || observed.orders.bootstrap_done {
        return Verdict::Settled;
    }
    // Without etcd the API server would crash repeatedly and be restarted with growing delays.
    if observed.orders.bootstrap_ordered && no_member {
        let addresses: Vec<_> = desired
            .etcd
            .machines
            .iter()
            .map(IpAddr::to_string)
            .collect();
        return Verdict::waiting(format!(
            "no etcd member is listening at {}: bootstrap etcd on one of those machines first",
            addresses.join(", ")
        ));
    }
    if observed.orders.bootstrap_ordered {
        return Verdict::Settled;
    }
    if observed.kube.endpoint.seen().is_some() {
        return takeover::check_first_join(ctx).unwrap_or(Verdict::Settled);
    }
    no_cluster_found_verdict(ctx)
}

/// Returns the verdict for a control plane that finds no cluster. The cluster may need a bootstrap,
/// the other machines may be off, or the endpoint may be wrong.
pub(super) fn no_cluster_found_verdict(ctx: &StageContext<'_>) -> Verdict {
    if let Some(waiting) = takeover::old_cluster_not_found(ctx) {
        return waiting;
    }
    Verdict::needs_bootstrap(
        format!(
            "no cluster is responding at the endpoint {}: {WAITING_FOR_BOOTSTRAP}, or for a control plane to respond there",
            ctx.desired.control_plane_endpoint()
        ),
        "if this is a new cluster, run machinectl bootstrap on exactly one control plane; if the \
         cluster has lost its data, run machinectl etcd recover instead",
    )
}

/// Returns the verdict for a machine of role `etcd` that cannot reach any of the configured
/// members. Possibly none of them has been bootstrapped yet.
pub(super) fn no_etcd_peer_verdict(ctx: &StageContext<'_>) -> Verdict {
    let why = match &ctx.observed.etcd.members {
        Probe::Unreadable(why) => format!(": {why}"),
        _ => String::new(),
    };
    if ctx.observed.orders.bootstrap_done {
        // Never bootstrap again automatically, because the original cluster may still exist on
        // other machines.
        Verdict::needs_operator(
            format!(
                "this machine was an etcd member but has lost its etcd data, and will not \
                 bootstrap a second cluster; no member listed in cluster.etcd.members is \
                 responding{why}"
            ),
            "start another machine of role etcd so that this machine can rejoin, or restore an etcd snapshot",
        )
    } else {
        Verdict::needs_bootstrap(
            format!(
                "no etcd member listed in cluster.etcd.members is responding: {WAITING_FOR_BOOTSTRAP}, or for a member to respond{why}"
            ),
            "run machinectl bootstrap on exactly one machine of role etcd; if the cluster has lost \
             its data, run machinectl etcd recover instead",
        )
    }
}

#[cfg(test)]
mod tests;
