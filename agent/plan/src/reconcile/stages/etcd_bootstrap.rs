//! Carries out a request to bootstrap a new cluster on this machine, unless another machine has
//! bootstrapped the cluster in the meantime.

use std::time::Duration;

use super::context::StageContext;
use super::etcd_operation::PEER_STARTUP_WAIT;
use super::etcd_start::{plan_etcd_start, plan_etcd_stop};
use crate::reconcile::action::Action;
use crate::reconcile::observed::EmptyEtcdLog;
use crate::reconcile::verdict::Verdict;
use crate::render::files::RenderedFile;

/// The age after which a bootstrap request counts as stale, because the operator may have
/// bootstrapped another machine instead.
pub(super) const STALE_BOOTSTRAP_AGE: Duration = Duration::from_secs(600);

/// Starts the first etcd member of a new cluster. A power failure may delay this by days after the
/// request, and another machine may have been bootstrapped by then.
pub(super) fn plan_bootstrap(ctx: &StageContext<'_>, manifest: &RenderedFile) -> Verdict {
    let (observed, name) = (ctx.observed, &ctx.desired.hostname);
    let Some(other) = &observed.etcd.begun_elsewhere else {
        let is_stale = observed.orders.bootstrap_earlier
            && ctx.elapsed_since(observed.orders.bootstrap_since) >= STALE_BOOTSTRAP_AGE;
        // All machines may have just regained power, and their etcd members need time to start.
        if is_stale && observed.host.up < PEER_STARTUP_WAIT {
            return Verdict::needs_operator(
                format!(
                    "this machine has just booted with an old bootstrap request: waiting {} s in \
                     case another machine has bootstrapped the cluster since",
                    PEER_STARTUP_WAIT.as_secs()
                ),
                format!(
                    "to skip the wait for an existing etcd cluster if no other machine was \
                     bootstrapped: cancel the request with machinectl etcd join -n {name}, then \
                     run machinectl bootstrap -n {name} again"
                ),
            );
        }
        return plan_etcd_start(ctx, manifest);
    };
    let stops = plan_etcd_stop(ctx);
    if !stops.is_empty() {
        return Verdict::from_actions(stops);
    }
    Verdict::needs_operator(
        format!(
            "this machine has a pending bootstrap request, but {other} has already bootstrapped the cluster"
        ),
        format!(
            "machinectl etcd join -n {name} cancels the bootstrap and joins the existing cluster"
        ),
    )
}

/// Stops etcd and sets its data aside, so that the bootstrap starts again. etcd was interrupted
/// before it wrote its first Raft entry, so it has never served a request, and it cannot start from
/// that log.
pub(super) fn plan_empty_log_removal(ctx: &StageContext<'_>, log: EmptyEtcdLog) -> Verdict {
    let stops = plan_etcd_stop(ctx);
    if !stops.is_empty() {
        return Verdict::from_actions(stops);
    }
    match log {
        EmptyEtcdLog::InUse => Verdict::waiting(
            "etcd's first start was interrupted: waiting for etcd to stop before starting it again",
        ),
        EmptyEtcdLog::Unused => Verdict::from_actions(vec![Action::SetEtcdAside {
            order: format!("{}{}", EmptyEtcdLog::SET_ASIDE_PREFIX, ctx.now),
        }]),
    }
}
