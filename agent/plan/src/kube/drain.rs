//! The rules of a node drain: which pods are evicted, and how long the machine waits for them.
//!
//! [`DrainTracker`] is a state machine without I/O. The adapter in `machine-node` reports the API
//! server's responses, and the `order` stage acts on the resulting [`DrainProgress`].

mod limits;
mod pod;

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;

pub use limits::{DEFAULT_MAX_GRACE, DrainLimits, OnApiError, VOLUME_DETACH_TIMEOUT};
pub use pod::{NodePod, PodId, drain_warnings};

use crate::formats::list::short_list;
use crate::formats::stable_text::DRAIN_PROGRESS_PREFIX;

/// Pods that reach the node this long after the first listing are still evicted, because the
/// scheduler may not have seen the cordon yet. Later pods bypass the scheduler, and would come back.
const SCHEDULER_LAG: Duration = Duration::from_secs(10);

/// The state of one drain. All times are counted from the start of the drain.
#[derive(Debug, Clone)]
pub struct DrainTracker {
    limits: DrainLimits,
    first_listed: Option<Duration>,
    /// When an eviction was last accepted. The timeout for refused evictions counts from this time.
    last_eviction: Duration,
    /// The pods that must be evicted and still exist.
    pods: Vec<(NodePod, EvictionState)>,
    /// When the last pod disappeared or ran out of time, and the wait for volumes began.
    detaching_since: Option<Duration>,
    /// Attached volumes that no remaining pod uses.
    volumes: Vec<String>,
    /// When API requests started to fail, and the latest error.
    api_error: Option<(Duration, String)>,
    reported: BTreeSet<String>,
    events: Vec<String>,
}

#[derive(Debug, Clone, PartialEq)]
enum EvictionState {
    NotTried,
    Refused(String),
    Accepted { at: Duration },
}

impl DrainTracker {
    /// Starts a drain.
    pub fn new(limits: DrainLimits) -> Self {
        Self {
            limits,
            first_listed: None,
            last_eviction: Duration::ZERO,
            pods: Vec::new(),
            detaching_since: None,
            volumes: Vec::new(),
            api_error: None,
            reported: BTreeSet::new(),
            events: Vec::new(),
        }
    }

    /// Records the pods that are on the node now, and returns the pods to evict.
    pub fn track_and_select_pods_to_evict(
        &mut self,
        on_node: &[NodePod],
        now: Duration,
    ) -> Vec<PodId> {
        self.pods
            .retain(|(known, _)| on_node.iter().any(|pod| pod.id == known.id));
        let added: Vec<_> = on_node
            .iter()
            .filter(|pod| self.should_add(pod, now))
            .cloned()
            .collect();
        self.first_listed.get_or_insert(now);
        if !added.is_empty() {
            let names: Vec<_> = added.iter().map(|pod| pod.id.to_string()).collect();
            self.report(format!("pods to evict: {}", short_list(&names)));
            drain_warnings(&added, self.limits.max_grace)
                .into_iter()
                .for_each(|warning| self.report(warning));
            self.detaching_since = None;
        }
        self.pods
            .extend(added.into_iter().map(|pod| (pod, EvictionState::NotTried)));
        for pod in on_node.iter().filter(|pod| pod.terminating) {
            self.record_eviction(&pod.id, Ok(()), now);
        }
        // Pods that were not tried yet go first: slow refusals can use up a whole pass.
        let in_state = |wanted: fn(&EvictionState) -> bool| {
            let pods = self.pods.iter().filter(move |(_, state)| wanted(state));
            pods.map(|(pod, _)| pod.id.clone())
        };
        in_state(|state| *state == EvictionState::NotTried)
            .chain(in_state(|state| matches!(state, EvictionState::Refused(_))))
            .collect()
    }

    fn should_add(&self, pod: &NodePod, now: Duration) -> bool {
        let known = self.pods.iter().any(|(known, _)| known.id == pod.id);
        let in_time = self
            .first_listed
            .is_none_or(|first| !pod.tolerates_cordon && now <= first + SCHEDULER_LAG);
        pod.should_evict() && in_time && !known
    }

    /// Records the result of an eviction request.
    pub fn record_eviction(&mut self, id: &PodId, result: Result<(), String>, now: Duration) {
        let pending = |(pod, state): &&mut (NodePod, EvictionState)| {
            pod.id == *id && !matches!(state, EvictionState::Accepted { .. })
        };
        let Some((_, state)) = self.pods.iter_mut().find(pending) else {
            return;
        };
        match result {
            Ok(()) => {
                let is_refused = |state: &EvictionState| matches!(state, EvictionState::Refused(_));
                let before = std::mem::replace(state, EvictionState::Accepted { at: now });
                self.last_eviction = now;
                if is_refused(&before) && self.pods.iter().any(|(_, other)| is_refused(other)) {
                    self.report(format!("{DRAIN_PROGRESS_PREFIX} evicted {id}"));
                }
            }
            Err(reason) => {
                let refusal = format!("cannot evict {id}: {reason}");
                *state = EvictionState::Refused(refusal.clone());
                self.report(refusal);
            }
        }
    }

    /// Whether the drain is done with the pods, so that only volumes are left to wait for.
    pub fn all_pods_gone_or_timed_out(&self, now: Duration) -> bool {
        self.pods.iter().all(|(pod, state)| match state {
            EvictionState::Accepted { at } => now >= *at + self.limits.pod_stop_timeout(pod.grace),
            EvictionState::NotTried | EvictionState::Refused(_) => false,
        })
    }

    /// Records the volumes that are attached to the node although no pod on the node uses them.
    pub fn record_attached_volumes(&mut self, volumes: Vec<String>, now: Duration) {
        self.detaching_since.get_or_insert(now);
        if !volumes.is_empty() {
            self.report(format!(
                "waiting for volumes to detach from the drained node: {}",
                short_list(&volumes)
            ));
        }
        self.volumes = volumes;
    }

    /// Ends a pass that started at `started`, and returns the state of the drain at `now`.
    pub fn finish_pass(
        &mut self,
        result: Result<(), String>,
        started: Duration,
        now: Duration,
    ) -> DrainProgress {
        self.api_error = result.err().map(|error| {
            let since = self.api_error.as_ref().map_or(started, |(since, _)| *since);
            (since, error)
        });
        let drain = self.state(now);
        if let Some(event) = self.summary(&drain) {
            self.report(event);
        }
        drain
    }

    fn state(&self, now: Duration) -> DrainProgress {
        let limits = &self.limits;
        let mut blockers = Vec::new();
        let mut deadlines = Vec::new();
        for (pod, state) in &self.pods {
            match state {
                EvictionState::Accepted { at } => {
                    deadlines.push(*at + limits.pod_stop_timeout(pod.grace))
                }
                EvictionState::Refused(refusal) => blockers.push(refusal.clone()),
                EvictionState::NotTried => {
                    blockers.push(format!(
                        "cannot evict {}: the API server did not respond",
                        pod.id
                    ));
                }
            }
        }
        if !blockers.is_empty() {
            // The operation is cancelled at this time, even if other pods are still stopping.
            deadlines = vec![self.last_eviction + limits.drain + limits.budget];
        } else if let Some((since, error)) = &self.api_error {
            match limits.on_api_error {
                OnApiError::Skip => {}
                OnApiError::Retry => deadlines.push(*since + limits.drain),
                OnApiError::Hold => {
                    blockers.push(format!("cannot drain the node: {error}"));
                    deadlines.push(*since + limits.drain + limits.budget);
                }
            }
        }
        if blockers.is_empty() {
            match self.detaching_since {
                Some(since) if !self.volumes.is_empty() => {
                    deadlines.push(since + VOLUME_DETACH_TIMEOUT)
                }
                // The pods' time ran out during this pass, and the volumes have not been checked.
                None if self.api_error.is_none() && !self.pods.is_empty() => {
                    deadlines.push(now + Duration::from_millis(1));
                }
                _ => {}
            }
        }
        let deadline = deadlines.into_iter().max().unwrap_or_default();
        DrainProgress {
            lasted: now,
            left: self
                .pods
                .iter()
                .map(|(pod, _)| pod.id.to_string())
                .collect(),
            held: blockers,
            volumes: self.volumes.clone(),
            deadline: limits
                .hard_drain_timeout()
                .map_or(deadline, |limit| deadline.min(limit)),
        }
    }

    fn summary(&self, drain: &DrainProgress) -> Option<String> {
        let error = self.api_error.as_ref().map(|(_, error)| error);
        if !drain.is_finished_or_timed_out() {
            return error
                .map(|error| format!("a Kubernetes API request failed, retrying: {error}"));
        }
        let seconds = drain.lasted.as_secs();
        Some(match error {
            _ if !drain.left.is_empty() => format!(
                "drain timed out after {seconds} s; pods still on the node: {}",
                short_list(&drain.left)
            ),
            Some(error) => {
                format!("drain gave up after {seconds} s, because API requests fail: {error}")
            }
            None if !drain.volumes.is_empty() => format!(
                "drain timed out after {seconds} s; volumes still attached: {}",
                short_list(&drain.volumes)
            ),
            None => "done: all pods were evicted".to_owned(),
        })
    }

    /// Ends a drain that has nothing to do, and reports why.
    pub fn skip_drain(&mut self, reason: &str, now: Duration) -> DrainProgress {
        self.report(format!("skipped: {reason}"));
        DrainProgress {
            lasted: now,
            ..DrainProgress::default()
        }
    }

    /// Returns the events since the last call. No event is returned twice.
    pub fn take_events(&mut self) -> Vec<String> {
        std::mem::take(&mut self.events)
    }

    fn report(&mut self, event: String) {
        if self.reported.insert(event.clone()) {
            self.events.push(event);
        }
    }
}

/// The state of a drain after its latest pass.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct DrainProgress {
    /// The time since the drain started.
    pub lasted: Duration,
    /// The pods that are still on the node and must be evicted.
    pub left: Vec<String>,
    /// The refused evictions and errors that block the operation.
    pub held: Vec<String>,
    /// Volumes that have yet to detach.
    pub volumes: Vec<String>,
    /// The value of `lasted` at which the drain ends if nothing changes.
    pub deadline: Duration,
}

impl DrainProgress {
    /// Whether there is nothing left to wait for, or the time is up.
    pub fn is_finished_or_timed_out(&self) -> bool {
        self.lasted >= self.deadline
    }
}

#[cfg(test)]
mod tests;
