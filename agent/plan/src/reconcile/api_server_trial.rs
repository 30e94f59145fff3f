//! The health check of an API server after a minor version upgrade.

use crate::health::probe::Probe;
use crate::health::trial_rules::TrialCheckResult;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::ObservedState;
use crate::reconcile::stage::Stage;
use crate::reconcile::verdict::{ReconcilePlan, Verdict};
use crate::upgrade::minor_versions::VersionedComponent;

/// Checks the health of the upgraded API server. A failure counts against the new version only once
/// its manifest is written, and only while etcd responds.
pub fn upgraded_api_server_health(
    desired: &DesiredState,
    observed: &ObservedState,
    plan: &ReconcilePlan,
) -> TrialCheckResult {
    let kube = &observed.kube;
    let is_new = kube.api_server_minor.is_some()
        && kube.api_server_minor == desired.component_minor_version(VersionedComponent::ApiServer);
    let has_manifest = plan
        .stages
        .contains(&(Stage::ControlPlane, Verdict::Settled));
    let external = desired.etcd.elsewhere && desired.etcd.machines.is_empty();
    match &kube.api_server {
        Probe::Seen(()) if is_new => TrialCheckResult::Passing,
        _ if !has_manifest => TrialCheckResult::NoResponse(
            "the API server restart is waiting for the maintenance lock".to_owned(),
        ),
        _ if !external && observed.etcd.members.seen().is_none() => {
            TrialCheckResult::NoResponse("etcd is not responding".to_owned())
        }
        Probe::Seen(()) => TrialCheckResult::Failing(
            "after the upgrade, the previous API server version is still responding".to_owned(),
        ),
        Probe::Absent => {
            TrialCheckResult::Failing("the upgraded API server is not listening".to_owned())
        }
        Probe::Unreadable(why) => TrialCheckResult::Failing(why.clone()),
    }
}
