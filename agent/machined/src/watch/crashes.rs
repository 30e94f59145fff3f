//! Detects crash loops from restart counts over time. This module does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::ObservedKubernetes;
use machine_plan::render::LEADER_ELECTED_COMPONENTS;

/// A crash-looping static pod has recovered once it stays up for this long. kubelet's restart
/// backoff is up to five minutes.
const POD_RECOVERY_TIME: Duration = Duration::from_secs(330);

/// This many restarts within [`CRASH_LOOP_WINDOW`] count as a crash loop.
const CRASH_LOOP_RESTARTS: u32 = 3;

/// Restarts older than this do not count toward a crash loop.
const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(600);

/// The restart count of a unit or static pod, as observed in one reconcile pass.
#[derive(Debug, Clone, Copy)]
pub struct RestartCount {
    /// The number of automatic restarts since the unit or pod was last started deliberately.
    pub restarts: u32,
    /// Whether the process is running right now. It may still be between two crashes.
    pub up: bool,
    /// How long the process must stay up for a crash loop to count as over. This must exceed its
    /// supervisor's longest restart delay.
    pub recovery_time: Duration,
}

/// The restart counts of an ongoing crash loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CrashLoop {
    /// The number of restarts observed within the last ten minutes.
    pub recent: u32,
    /// The total number of restarts.
    pub restarts: u32,
}

#[derive(Default)]
struct RestartHistory {
    counts: VecDeque<(Duration, u32)>,
    looping: bool,
}

/// Detects crash loops from the restart history of each unit and static pod. Times are measured
/// from an arbitrary fixed instant.
#[derive(Default)]
pub struct CrashLoopDetector(BTreeMap<String, RestartHistory>);

impl CrashLoopDetector {
    /// Records the restart counts of the static pods, and returns the pods that are in a crash loop.
    pub fn detect_static_pod_loops<'a>(
        &mut self,
        kube: &'a ObservedKubernetes,
        now: Duration,
    ) -> Vec<(&'a String, CrashLoop)> {
        // A new pod does not inherit the crashes of the outdated pod, and cannot listen on its
        // ports while the outdated container runs.
        for (name, pod) in kube.pending_static_pods.seen().into_iter().flatten() {
            if !pod.is_created || pod.is_outdated_container_running {
                self.forget_restart_history(name);
                // The API server's earlier crashes may be the outdated etcd's fault.
                if name == "etcd" {
                    self.forget_restart_history("kube-apiserver");
                }
            }
        }
        let mut loops = Vec::new();
        for (name, restarts) in &kube.static_pods {
            // The controllers crash whenever the API server is down. That is reported as the API
            // server's problem.
            let lacks_api_server = kube.api_server != Probe::Seen(())
                && LEADER_ELECTED_COMPONENTS.iter().any(|(own, _)| own == name);
            if lacks_api_server
                || kube
                    .pending_static_pod(name)
                    .is_some_and(|pod| !pod.is_created)
            {
                self.forget_restart_history(name);
                continue;
            }
            let seen = RestartCount {
                restarts: *restarts,
                up: true,
                recovery_time: POD_RECOVERY_TIME,
            };
            let crash_loop = self.record_restarts_and_detect_loop(name, seen, now);
            loops.extend(crash_loop.map(|crash_loop| (name, crash_loop)));
        }
        loops
    }

    /// Discards the restart history of `name`, because another component's failure caused those
    /// crashes.
    pub fn forget_restart_history(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Records the restart count of `name`. Returns the crash loop if the unit or pod is in one.
    pub fn record_restarts_and_detect_loop(
        &mut self,
        name: &str,
        observed: RestartCount,
        now: Duration,
    ) -> Option<CrashLoop> {
        let history = self.0.entry(name.to_owned()).or_default();
        let last = history.counts.back().copied();
        // The count went down, so the process was restarted deliberately and its history no longer
        // applies.
        if last.is_some_and(|(_, count)| count > observed.restarts) {
            *history = RestartHistory::default();
        }
        let changed = last.is_none_or(|(_, count)| count != observed.restarts);
        if changed || history.counts.is_empty() {
            history.counts.push_back((now, observed.restarts));
        }
        // Always keep the newest count, to compare the next one with.
        while history.counts.len() > 1 && history.counts[0].0 + CRASH_LOOP_WINDOW < now {
            history.counts.pop_front();
        }
        let (since, _) = history.counts.back().copied().unwrap_or((now, 0));
        let first = history.counts.front().map_or(0, |(_, count)| *count);
        let recent = observed.restarts - first.min(observed.restarts);
        // A freshly started agent has no history. If it finds the process down after many restarts,
        // it need not wait for more.
        let detected = recent >= CRASH_LOOP_RESTARTS
            || (observed.restarts >= CRASH_LOOP_RESTARTS && !observed.up);
        let recovered = observed.up && since + observed.recovery_time <= now;
        history.looping = (history.looping || detected) && !recovered;
        history.looping.then_some(CrashLoop {
            recent,
            restarts: observed.restarts,
        })
    }
}

#[cfg(test)]
mod tests {
    use machine_plan::reconcile::observed::PendingStaticPod;

    use super::*;

    #[test]
    fn crashes_that_an_outdated_pod_had_or_caused_are_not_a_crash_loop_of_the_new_pod() {
        let mut detector = CrashLoopDetector::default();
        let mut is_looping = |restarts, pod: Option<&PendingStaticPod>| {
            let pending = pod.map(|pod| ("etcd".to_owned(), pod.clone()));
            let kube = ObservedKubernetes {
                static_pods: [("etcd".to_owned(), restarts)].into(),
                pending_static_pods: Probe::Seen(pending.into_iter().collect()),
                ..ObservedKubernetes::default()
            };
            !detector
                .detect_static_pod_loops(&kube, Duration::ZERO)
                .is_empty()
        };
        assert!(!is_looping(0, None) && is_looping(3, None));
        // The restored manifest's pod has five restarts from earlier boots.
        assert!(!is_looping(5, Some(&PendingStaticPod::default())));
        let port_is_taken = PendingStaticPod {
            is_created: true,
            is_outdated_container_running: true,
            ..PendingStaticPod::default()
        };
        assert!((6..10).all(|restarts| !is_looping(restarts, Some(&port_is_taken))));
        assert!(!is_looping(10, None) && is_looping(12, None));
    }

    #[test]
    fn api_server_crashes_from_before_a_change_of_etcd_are_forgotten() {
        let mut detector = CrashLoopDetector::default();
        let mut is_looping = |restarts, replaces_etcd: bool| {
            let pending = replaces_etcd.then(|| ("etcd".to_owned(), PendingStaticPod::default()));
            let kube = ObservedKubernetes {
                static_pods: [("kube-apiserver".to_owned(), restarts)].into(),
                pending_static_pods: Probe::Seen(pending.into_iter().collect()),
                ..ObservedKubernetes::default()
            };
            !detector
                .detect_static_pod_loops(&kube, Duration::ZERO)
                .is_empty()
        };
        assert!(!is_looping(0, false) && is_looping(4, false));
        assert!(!is_looping(4, true) && !is_looping(5, false));
        assert!(is_looping(7, false));
    }
}
