//! The `versions` stage, which pins a machine in a cluster to the Kubernetes and etcd minor versions
//! that it runs. The stage also rolls back an API server that does not become ready on a new minor
//! version.

use super::context::StageContext;
use crate::health::trial_rules::{TrialResult, TrialTimeouts};
use crate::reconcile::action::Action;
use crate::reconcile::api_server_trial::upgraded_api_server_health;
use crate::reconcile::verdict::{ReconcilePlan, Verdict};

pub(super) fn plan_version_pins(ctx: &StageContext<'_>, plan: &ReconcilePlan) -> Verdict {
    let (config, observed) = (&ctx.desired.config, ctx.observed);
    // Pin nothing during a trial boot, which may be rolled back.
    let Some(pins) = observed
        .version_pins
        .as_ref()
        .filter(|_| !observed.host.on_trial)
    else {
        return Verdict::Settled;
    };
    let in_cluster = if config.role().is_control_plane() {
        observed.kube.api_server.seen().is_some()
    } else {
        observed.kube.node.seen().is_some()
    };
    let has_etcd_data = observed.etcd.data.seen().is_some();
    let mut updated = pins
        .stored
        .clone()
        .pin_running_versions(config, in_cluster, has_etcd_data);
    let mut rollback_reason = None;
    if updated.is_api_server_on_trial() {
        let evidence = upgraded_api_server_health(ctx.desired, observed, plan);
        let timeouts =
            TrialTimeouts::api_server_upgrade_timeouts(config.control_plane_start_timeout());
        match timeouts.result_if_decided(&evidence, pins.api_server_failing_for) {
            Some(TrialResult::Healthy) => updated = updated.finish_api_server_trial(None),
            Some(TrialResult::Unhealthy(why)) => {
                rollback_reason = Some(format!(
                    "kube-apiserver {} was not ready within {} s: {why}",
                    config.api_server_version(),
                    pins.api_server_failing_for.as_secs()
                ));
                updated = updated.finish_api_server_trial(rollback_reason.clone());
            }
            Some(TrialResult::Inconclusive(_)) | None => {}
        }
    }
    if updated == pins.stored && !pins.copy_is_outdated {
        return Verdict::Settled;
    }
    Verdict::from_actions(vec![Action::PinVersions {
        expected: Box::new(pins.stored.clone()),
        updated: Box::new(updated),
        rollback_reason,
    }])
}
