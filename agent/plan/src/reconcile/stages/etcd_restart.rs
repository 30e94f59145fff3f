//! Stops the local API server before the local etcd pod restarts.
//!
//! The API server uses only the local etcd member, and clients keep their connections even when it
//! is not ready, so their requests would hang. That includes the kubelet's request about the old
//! etcd pod, which must finish before the new pod starts. Stopping the API server moves all clients
//! to the other control planes.

use std::time::Duration;

use super::context::StageContext;
use super::etcd_start::{
    RESTART_DELAYED_PREFIX, is_etcd_started, running_etcd_config_if_up_to_date,
};
use super::{maintenance_lock, pods};
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::verdict::Verdict;
use crate::render::files::RenderedFile;

/// How long to wait for the API server to stop before etcd restarts anyway. This is twice the time
/// that the kubelet may need to notice the change and stop the pod.
const API_SERVER_STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// Adjusts the verdict for a running etcd member so that the API server stops before etcd restarts.
/// The `control-plane` stage starts the API server again.
pub(super) fn plan_api_server_stop_before_etcd_restart(
    ctx: &StageContext<'_>,
    etcd: &RenderedFile,
    verdict: Verdict,
) -> Verdict {
    let restarts = !ctx.desired.etcd.is_unit
        && is_etcd_started(ctx, etcd)
        && running_etcd_config_if_up_to_date(ctx, etcd).is_none();
    if !restarts || ctx.desired.api_server.is_none() || !is_redundant_voter(ctx) {
        return verdict;
    }
    let removals = pods::plan_manifest_removals(ctx, &ctx.desired.api_server);
    let listens = ctx.observed.kube.api_server != Probe::Absent;
    let restart = |action: &Action| matches!(action, Action::WriteFile { file, .. } if file.path == etcd.path);
    match verdict {
        Verdict::Act { mut actions } if listens && actions.iter().any(restart) => {
            if !removals.is_empty() {
                actions.retain(|action| !restart(action));
                return Verdict::from_actions([actions, removals].concat());
            }
            if is_within_stop_timeout(ctx) {
                Verdict::waiting(format!(
                    "{RESTART_DELAYED_PREFIX}: waiting for the local API server to stop"
                ))
            } else {
                Verdict::from_actions(actions)
            }
        }
        // The etcd restart is blocked after all, so restart the API server: the cluster may need it
        // in the meantime.
        Verdict::Blocked { .. } if api_server_stopped_under_lock(ctx) => {
            match pods::plan_api_server_manifest(ctx) {
                starts @ Verdict::Act { .. } => starts,
                _ => verdict,
            }
        }
        other => other,
    }
}

/// Whether the API server still has time to stop. The timeout is measured in uptime, like the API
/// server's shutdown delay and the kubelet's grace period, so a step of the system clock cannot
/// shorten it.
fn is_within_stop_timeout(ctx: &StageContext<'_>) -> bool {
    let removed_at = ctx.observed.kube.api_server_manifest_removed_at;
    removed_at.is_some_and(|at| ctx.observed.host.up.saturating_sub(at) < API_SERVER_STOP_TIMEOUT)
}

/// Whether the API server's manifest was removed while this machine holds the maintenance lock.
fn api_server_stopped_under_lock(ctx: &StageContext<'_>) -> bool {
    let (observed, api_server) = (ctx.observed, ctx.desired.api_server.as_ref());
    let manifest = api_server.and_then(|file| observed.host.files.get(&file.path));
    let holder = observed.etcd.maintenance_lock.seen();
    let ours = holder.zip(maintenance_lock::etcd_members_and_local_member(ctx));
    manifest == Some(&Probe::Absent)
        && ours.is_some_and(|(observed_lock, (_, local))| {
            observed_lock.maintenance_lock.member == local.id
        })
}

/// Whether the local member is a healthy voter and the other voters form a quorum without it.
fn is_redundant_voter(ctx: &StageContext<'_>) -> bool {
    maintenance_lock::etcd_members_and_local_member(ctx).is_some_and(|(members, local)| {
        let voters = members.iter().filter(|member| !member.learner);
        local.is_responding() && !local.learner && voters.count() > 2
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::maintenance_lock::LockPurpose;
    use crate::reconcile::desired::DesiredState;
    use crate::reconcile::observed::ObservedState;
    use crate::reconcile::stage::Stage;
    use crate::reconcile::stages::maintenance_lock::tests::{
        describe_stage, desired, healthy_state, maintenance_lock, mark_outdated,
    };

    const RENEW_LOCK: &str = "renew the maintenance lock, to restart etcd";
    const API_SERVER: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
    const ETCD: &str = "/etc/kubernetes/manifests/etcd.yaml";

    /// Returns the state of one of three control planes that must restart etcd and has held the
    /// maintenance lock for `since` seconds.
    fn restarting(desired: &DesiredState, since: i64) -> ObservedState {
        let mut observed = healthy_state(desired, 3);
        mark_outdated(&mut observed, desired.etcd.start.as_ref());
        observed.etcd.maintenance_lock = maintenance_lock(1, LockPurpose::RestartEtcd, since);
        observed
    }

    fn without_api_manifest(mut observed: ObservedState) -> ObservedState {
        let files = &mut observed.host.files;
        files.insert(API_SERVER.to_owned(), Probe::Absent);
        observed.kube.api_server_manifest_removed_at = Some(observed.host.up);
        observed
    }

    #[test]
    fn etcd_restarts_after_the_local_api_server_has_stopped() {
        let desired = desired();
        let planned = |observed: &ObservedState| describe_stage(Stage::Etcd, &desired, observed);
        let observed = restarting(&desired, 0);
        assert_eq!(
            planned(&observed),
            format!("{RENEW_LOCK}, remove {API_SERVER}")
        );

        let mut observed = without_api_manifest(observed);
        for api_state in [Probe::Seen(()), Probe::Unreadable("shutdown".to_owned())] {
            observed.kube.api_server = api_state;
            assert_eq!(
                planned(&observed),
                format!("{RESTART_DELAYED_PREFIX}: waiting for the local API server to stop / ")
            );
        }
        observed.kube.api_server = Probe::Absent;
        assert_eq!(planned(&observed), format!("{RENEW_LOCK}, write {ETCD}"));

        observed
            .host
            .files
            .extend(healthy_state(&desired, 3).host.files);
        let observed = without_api_manifest(observed);
        assert_eq!(planned(&observed), "Settled");
        assert_eq!(
            describe_stage(Stage::ControlPlane, &desired, &observed),
            format!("write {API_SERVER}")
        );
    }

    #[test]
    fn etcd_restart_waits_at_most_two_minutes_for_the_api_server() {
        let desired = desired();
        let after = |seconds| {
            let mut observed = without_api_manifest(restarting(&desired, 0));
            observed.host.up += Duration::from_secs(seconds);
            describe_stage(Stage::Etcd, &desired, &observed)
        };
        assert!(
            after(119).contains("waiting for the local API server to stop"),
            "{}",
            after(119)
        );
        assert_eq!(after(120), format!("{RENEW_LOCK}, write {ETCD}"));
    }

    #[test]
    fn step_of_the_system_clock_does_not_end_the_wait_for_the_api_server() {
        let desired = desired();
        for step in [-3600, 120, 3600] {
            let observed = without_api_manifest(restarting(&desired, step));
            let summary = describe_stage(Stage::Etcd, &desired, &observed);
            assert!(
                summary.contains("waiting for the local API server to stop"),
                "{step}: {summary}"
            );
        }
    }

    #[test]
    fn etcd_restart_does_not_wait_for_a_listener_that_the_agent_did_not_stop() {
        let desired = desired();
        let mut observed = without_api_manifest(restarting(&desired, 0));
        observed.kube.api_server_manifest_removed_at = None;
        assert_eq!(
            describe_stage(Stage::Etcd, &desired, &observed),
            format!("{RENEW_LOCK}, write {ETCD}")
        );
    }

    #[test]
    fn stopped_api_server_is_started_again_if_restarting_etcd_would_now_break_quorum() {
        let desired = desired();
        let mut observed = without_api_manifest(restarting(&desired, 10));
        let Probe::Seen(members) = &mut observed.etcd.members else {
            panic!("no members")
        };
        members[2].applied = Probe::Absent;
        assert_eq!(
            describe_stage(Stage::Etcd, &desired, &observed),
            format!("write {API_SERVER}")
        );
    }

    #[test]
    fn api_server_is_not_stopped_for_etcd_restart_with_under_three_members() {
        let desired = desired();
        for count in [1, 2] {
            let mut observed = restarting(&desired, 0);
            observed.etcd.members = healthy_state(&desired, count).etcd.members;
            let summary = describe_stage(Stage::Etcd, &desired, &observed);
            assert!(summary.ends_with(&format!("write {ETCD}")), "{summary}");
        }
    }
}
