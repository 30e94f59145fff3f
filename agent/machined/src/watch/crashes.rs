//! Detects crash loops from restart counts over time. This module does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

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
