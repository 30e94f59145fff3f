//! Stops the local API server before the local etcd pod restarts.
//!
//! The API server uses only the local etcd member, and clients keep their connections even when it
//! is not ready, so their requests would hang. That includes the kubelet's request about the old
//! etcd pod, which must finish before the new pod starts. Stopping the API server moves all clients
//! to the other control planes.

use std::time::Duration;

use super::etcd_start::{NOT_RESTARTED, right, runs};
use super::look::Look;
use super::{maintenance_lock, pods};
use crate::action::Action;
use crate::files::RenderedFile;
use crate::observed::Probe;
use crate::verdict::Verdict;

/// How long to wait for the API server to stop before etcd restarts anyway. This is twice the time
/// that the kubelet may need to notice the change and stop the pod.
const ENDS: Duration = Duration::from_secs(120);

/// Adjusts the verdict for a running etcd member so that the API server stops before etcd restarts.
/// The `control-plane` stage starts the API server again.
pub(super) fn after_api_server(look: &Look<'_>, etcd: &RenderedFile, verdict: Verdict) -> Verdict {
    let restarts = !look.desired.etcd.is_unit && runs(look, etcd) && right(look, etcd).is_none();
    if !restarts || look.desired.api_server.is_none() || !serves_beside_others(look) {
        return verdict;
    }
    let removals = pods::removals(look, &look.desired.api_server);
    let listens = look.observed.kube.api_server != Probe::Absent;
    let restart = |action: &Action| matches!(action, Action::WriteFile { file, .. } if file.path == etcd.path);
    match verdict {
        Verdict::Act { mut actions } if listens && actions.iter().any(restart) => {
            if !removals.is_empty() {
                actions.retain(|action| !restart(action));
                return Verdict::act([actions, removals].concat());
            }
            let lock = look.observed.etcd.maintenance_lock.seen();
            if lock.is_some_and(|seen| look.within(ENDS, seen.maintenance_lock.since)) {
                Verdict::wait(format!("{NOT_RESTARTED}: waiting for the local API server to stop"))
            } else {
                Verdict::act(actions)
            }
        }
        // The etcd restart is blocked after all, so restart the API server: the cluster may need it
        // in the meantime.
        Verdict::Blocked { .. } if was_ended(look) => match pods::control_plane(look) {
            starts @ Verdict::Act { .. } => starts,
            _ => verdict,
        },
        other => other,
    }
}

/// Whether the API server's manifest was removed while this machine holds the maintenance lock.
fn was_ended(look: &Look<'_>) -> bool {
    let (observed, api_server) = (look.observed, look.desired.api_server.as_ref());
    let manifest = api_server.and_then(|file| observed.host.files.get(&file.path));
    let holder = observed.etcd.maintenance_lock.seen();
    let ours = holder.zip(maintenance_lock::own(look));
    manifest == Some(&Probe::Absent)
        && ours.is_some_and(|(seen, (_, own))| seen.maintenance_lock.member == own.id)
}

/// Whether the local member is a healthy voter and the other voters form a quorum without it.
fn serves_beside_others(look: &Look<'_>) -> bool {
    maintenance_lock::own(look).is_some_and(|(members, own)| {
        let voters = members.iter().filter(|member| !member.learner);
        own.answers() && !own.learner && voters.count() > 2
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::desired::Desired;
    use crate::maintenance_lock::Purpose;
    use crate::observed::Observed;
    use crate::stages::Stage;
    use crate::stages::maintenance_lock::tests::{changed, desired, maintenance_lock, said, well};

    const KEEP: &str = "renew the maintenance lock, to restart etcd";
    const API_SERVER: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
    const ETCD: &str = "/etc/kubernetes/manifests/etcd.yaml";

    /// Returns the state of one of three control planes that must restart etcd and has held the
    /// maintenance lock for `since` seconds.
    fn restarting(desired: &Desired, since: i64) -> Observed {
        let mut observed = well(desired, 3);
        changed(&mut observed, desired.etcd.start.as_ref());
        observed.etcd.maintenance_lock = maintenance_lock(1, Purpose::RestartEtcd, since);
        observed
    }

    fn without_api_manifest(mut observed: Observed) -> Observed {
        let files = &mut observed.host.files;
        files.insert(API_SERVER.to_owned(), Probe::Absent);
        observed
    }

    #[test]
    fn etcd_restarts_once_its_api_server_has_ended() {
        let desired = desired();
        let says = |observed: &Observed| said(Stage::Etcd, &desired, observed);
        let observed = restarting(&desired, 0);
        assert_eq!(says(&observed), format!("{KEEP}, remove {API_SERVER}"));

        let mut observed = without_api_manifest(observed);
        for serves in [Probe::Seen(()), Probe::Unreadable("shutdown".to_owned())] {
            observed.kube.api_server = serves;
            assert_eq!(
                says(&observed),
                format!("{NOT_RESTARTED}: waiting for the local API server to stop / ")
            );
        }
        observed.kube.api_server = Probe::Absent;
        assert_eq!(says(&observed), format!("{KEEP}, write {ETCD}"));

        observed.host.files.extend(well(&desired, 3).host.files);
        let observed = without_api_manifest(observed);
        assert_eq!(says(&observed), "Settled");
        assert_eq!(
            said(Stage::ControlPlane, &desired, &observed),
            format!("write {API_SERVER}")
        );
    }

    #[test]
    fn one_that_does_not_end_is_waited_for_two_minutes() {
        let desired = desired();
        let after = |since| {
            let observed = without_api_manifest(restarting(&desired, since));
            said(Stage::Etcd, &desired, &observed)
        };
        assert!(after(119).contains("waiting for the local API server to stop"), "{}", after(119));
        assert_eq!(after(120), format!("{KEEP}, write {ETCD}"));
    }

    #[test]
    fn it_comes_back_where_the_others_cannot_spare_the_member_after_all() {
        let desired = desired();
        let mut observed = without_api_manifest(restarting(&desired, 10));
        let Probe::Seen(members) = &mut observed.etcd.members else {
            panic!("no members")
        };
        members[2].applied = Probe::Absent;
        assert_eq!(
            said(Stage::Etcd, &desired, &observed),
            format!("write {API_SERVER}")
        );
    }

    #[test]
    fn it_stays_where_its_clients_have_no_other() {
        let desired = desired();
        for count in [1, 2] {
            let mut observed = restarting(&desired, 0);
            observed.etcd.members = well(&desired, count).etcd.members;
            let said = said(Stage::Etcd, &desired, &observed);
            assert!(said.ends_with(&format!("write {ETCD}")), "{said}");
        }
    }
}
