//! Compares the static pods in containerd with the agent's changes to their manifests, and stops
//! outdated pods. containerd is queried only until each change has taken effect.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::PendingStaticPod;
use machine_plan::reconcile::stages::POD_CREATION_TIMEOUT;

use super::cri::sandboxes::ReadySandbox;
use super::cri::{CONTAINERD_SOCKET, CriClient};
use super::manifest_changes::{self, ManifestChange, ManifestChanges};
use super::pods;
use crate::{NodeError, boot};

/// Remembers the time of each pod's last verified manifest change. A restarted agent verifies all
/// changes again.
#[derive(Default)]
pub(crate) struct StaticPodVerifier(Mutex<BTreeMap<String, i64>>);

impl StaticPodVerifier {
    pub(crate) async fn find_pending_pods(
        &self,
        hostname: &str,
    ) -> Probe<BTreeMap<String, PendingStaticPod>> {
        let mut changes = ManifestChanges::read();
        // A change is recorded before it is made, so the manifest on disk may still differ.
        changes.0.retain(|name, change| {
            !self.is_verified(name, change) && pods::current_uid(name) == change.uid
        });
        let socket = Path::new(CONTAINERD_SOCKET);
        if changes.0.is_empty() || !socket.exists() {
            return Probe::Absent;
        }
        let list = async {
            CriClient::connect(socket)
                .await?
                .list_ready_sandboxes()
                .await
        };
        match Box::pin(list).await {
            Ok(sandboxes) => {
                Probe::Seen(self.verify(changes, &sandboxes, hostname, boot::uptime()))
            }
            Err(error) => Probe::Unreadable(format!("{error:#}")),
        }
    }

    /// Returns the pods that differ from their manifests, and remembers the other changes as verified.
    fn verify(
        &self,
        changes: ManifestChanges,
        sandboxes: &[ReadySandbox],
        hostname: &str,
        uptime: Duration,
    ) -> BTreeMap<String, PendingStaticPod> {
        let mut pending = BTreeMap::new();
        for (name, change) in changes.0 {
            let full_name = format!("kube-system/{name}-{hostname}");
            let pod = compare(
                &change,
                sandboxes.iter().filter(|one| one.pod == full_name),
                uptime,
            );
            // After a removal, kubelet may still finish a pod that it had begun to create.
            let is_final = pod.has_manifest || pod.waited >= POD_CREATION_TIMEOUT;
            if pod.has_manifest != pod.is_created || !pod.outdated_sandboxes.is_empty() {
                pending.insert(name, pod);
            } else if is_final {
                self.verified().insert(name, change.changed_ms);
            }
        }
        pending
    }

    fn is_verified(&self, name: &str, change: &ManifestChange) -> bool {
        self.verified().get(name) == Some(&change.changed_ms)
    }

    fn verified(&self) -> MutexGuard<'_, BTreeMap<String, i64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn compare<'a>(
    change: &ManifestChange,
    sandboxes: impl Iterator<Item = &'a ReadySandbox>,
    uptime: Duration,
) -> PendingStaticPod {
    let (current, outdated): (Vec<_>, Vec<_>) =
        sandboxes.partition(|sandbox| Some(&sandbox.uid) == change.uid.as_ref());
    // A restored manifest has its earlier UID, and kubelet may have abandoned that pod's sandbox.
    let may_be_abandoned = |sandbox: &ReadySandbox| {
        change.replaced_since_kubelet_start
            && sandbox.running_containers.is_empty()
            && sandbox.last_created_ms < change.changed_ms
    };
    PendingStaticPod {
        has_manifest: change.uid.is_some(),
        is_created: !current.into_iter().all(may_be_abandoned),
        outdated_sandboxes: outdated.iter().map(|one| one.id.clone()).collect(),
        is_outdated_container_running: outdated
            .iter()
            .any(|one| !one.running_containers.is_empty()),
        replaced_since_kubelet_start: change.replaced_since_kubelet_start,
        waited: uptime.saturating_sub(change.waiting_since),
    }
}

/// Stops the sandboxes of the component `name`. Succeeds if they have already stopped.
pub(crate) async fn stop_outdated_pod(name: &str, sandboxes: &[String]) -> Result<(), NodeError> {
    let stop = async {
        let client = CriClient::connect(Path::new(CONTAINERD_SOCKET)).await?;
        client.stop_sandboxes(sandboxes).await
    };
    let stopped = Box::pin(stop).await;
    // A failed stop also restarts the timeout, so that retries do not hold up the reconciler.
    manifest_changes::record_pod_stop(name)?;
    stopped.map_err(|error| NodeError::Kube {
        operation: "stop",
        object: format!("the outdated {name} pod"),
        why: format!("{error:#}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANGED_MS: i64 = 1000;

    fn sandbox(uid: &str, last_created_ms: i64, running: usize) -> ReadySandbox {
        ReadySandbox {
            id: format!("sandbox-{uid}"),
            pod: "kube-system/etcd-cp1".to_owned(),
            uid: uid.to_owned(),
            running_containers: vec![String::new(); running],
            last_created_ms,
        }
    }

    /// Returns etcd's state `seconds` after a change, and whether the change counts as verified.
    fn verify(
        uid: Option<&str>,
        sandboxes: &[ReadySandbox],
        seconds: u64,
    ) -> (Option<PendingStaticPod>, bool) {
        let change = ManifestChange {
            uid: uid.map(str::to_owned),
            earlier_uids: Vec::new(),
            changed_ms: CHANGED_MS,
            waiting_since: Duration::ZERO,
            replaced_since_kubelet_start: true,
        };
        let changes = ManifestChanges([("etcd".to_owned(), change.clone())].into());
        let verifier = StaticPodVerifier::default();
        let mut pending = verifier.verify(changes, sandboxes, "cp1", Duration::from_secs(seconds));
        (
            pending.remove("etcd"),
            verifier.is_verified("etcd", &change),
        )
    }

    #[test]
    fn pod_that_pulls_its_image_or_crashes_counts_as_created() {
        assert_eq!(
            verify(Some("a"), &[sandbox("a", CHANGED_MS, 0)], 9000),
            (None, true)
        );
    }

    #[test]
    fn earlier_sandbox_of_a_restored_manifest_counts_only_if_its_container_runs() {
        assert_eq!(verify(Some("a"), &[sandbox("a", 0, 1)], 0), (None, true));
        assert!(
            !verify(Some("a"), &[sandbox("a", 0, 0)], 0)
                .0
                .unwrap()
                .is_created
        );
    }

    #[test]
    fn only_other_uids_of_the_same_pod_are_outdated() {
        let workload = ReadySandbox {
            pod: "default/etcd-cp1".to_owned(),
            ..sandbox("w", 0, 1)
        };
        let sandboxes = [sandbox("a", CHANGED_MS, 0), sandbox("b", 0, 1), workload];
        let (pod, is_verified) = verify(Some("a"), &sandboxes, 0);
        let pod = pod.unwrap();
        assert_eq!(pod.outdated_sandboxes, ["sandbox-b"]);
        assert!(pod.is_created && pod.is_outdated_container_running && !is_verified);
    }

    #[test]
    fn removal_is_checked_until_kubelet_can_no_longer_be_creating_the_pod() {
        assert_eq!(verify(None, &[], 299), (None, false));
        assert_eq!(verify(None, &[], 300), (None, true));
        assert!(verify(None, &[sandbox("a", 0, 0)], 300).0.is_some());
    }
}
