//! What the machine says of itself: the last look's plan, conditions, and a
//! bounded ring of numbered events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use machine_node::conditions::{Condition, Source};
use machine_node::time::now_ms;
pub use machine_plan::api_states::StageVerdict;
use machine_plan::desired::Desired;
use machine_plan::observed::Observed;
use machine_plan::rollout::Rollout;
use machine_plan::verdict::Plan;
use tokio::sync::{broadcast, watch};

/// Events kept for replay.
const KEPT: usize = 512;

/// A stage as shown.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StageStatus {
    /// Its word.
    pub name: &'static str,
    pub verdict: StageVerdict,
    /// Why, and what to do.
    pub message: String,
    /// What a blocked one waits for, as a word; empty for others.
    pub cause: &'static str,
    /// What would help, where that is known: `message` ends with it.
    pub next_step: String,
    /// The kind of I/O error, if a file operation made the stage fail.
    pub io_error: Option<std::io::ErrorKind>,
    /// The Kubernetes object that the stage failed to apply.
    pub unapplied_object: Option<String>,
}

/// The whole of it, as of the last look.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// Generation in force; 0 in maintenance.
    pub generation: u64,
    /// Whether every stage is settled.
    pub settled: bool,
    /// In the order of work.
    pub stages: Vec<StageStatus>,
    /// The node's Ready condition.
    pub node_ready: bool,
    /// Looks since the agent started.
    pub looks: u64,
}

impl Status {
    /// The worst that became of a stage.
    fn outcome(&self) -> &'static str {
        let verdicts = self.stages.iter().map(|stage| stage.verdict);
        verdicts.max().unwrap_or_default().as_str()
    }
}

/// The intermediates of the last look. They redact secrets when they are shown.
#[derive(Debug)]
pub struct Intermediates {
    /// What was seen.
    pub observed: Observed,
    /// What should be.
    pub desired: Arc<Desired>,
    /// One verdict per stage.
    pub plan: Plan,
}

/// One event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// From 1 at each start of the agent.
    pub number: u64,
    /// Milliseconds since the epoch.
    pub time_ms: i64,
    /// "config", "stage", "action", "order", "condition", "audit", "hardware", "install" or "upgrade".
    pub kind: &'static str,
    /// What it is about.
    pub object: String,
    /// What happened.
    pub message: String,
}

/// Where status and events are put up for all to read.
pub struct Board {
    status: watch::Sender<Status>,
    outcomes: Mutex<BTreeMap<&'static str, u64>>,
    intermediates: Mutex<Option<Arc<Intermediates>>>,
    rollout: Mutex<Option<Arc<Rollout>>>,
    ring: Mutex<Ring>,
    live: broadcast::Sender<Event>,
    conditions: Mutex<BTreeMap<Source, Vec<Condition>>>,
    console: fn(&str),
}

#[derive(Default)]
struct Ring {
    events: VecDeque<Event>,
    last: u64,
    /// How many of each kind there were.
    counts: BTreeMap<&'static str, u64>,
}

impl Default for Board {
    fn default() -> Self {
        Self {
            status: watch::Sender::new(Status::default()),
            outcomes: Mutex::default(),
            intermediates: Mutex::default(),
            rollout: Mutex::default(),
            ring: Mutex::default(),
            live: broadcast::Sender::new(KEPT),
            conditions: Mutex::default(),
            console: |_| {},
        }
    }
}

impl Board {
    /// One that also tells whoever stands before the machine.
    pub fn with_console(console: fn(&str)) -> Self {
        Self {
            console,
            ..Self::default()
        }
    }

    /// Everything that is wrong, by source.
    pub fn conditions(&self) -> Vec<Condition> {
        lock(&self.conditions).values().flatten().cloned().collect()
    }

    /// Puts up all that a source finds wrong now. What is new and what is over
    /// becomes an event and a word on the console, each once; a text that only
    /// reads differently is neither.
    pub fn set_conditions(&self, source: Source, mut found: Vec<Condition>) {
        let mut all = lock(&self.conditions);
        let before = all.remove(&source).unwrap_or_default();
        let had = |c: &Condition| before.iter().find(|old| old.same(c));
        for condition in &mut found {
            if let Some(old) = had(condition) {
                condition.since_ms = old.since_ms;
                continue;
            }
            condition.since_ms = now_ms();
            (self.console)(&condition.appears());
            let (word, message) = (condition.kind.word(), &condition.message);
            self.emit("condition", &condition.object, format!("{word}: {message}"));
        }
        for old in before
            .iter()
            .filter(|old| !found.iter().any(|c| c.same(old)))
        {
            (self.console)(&old.goes());
            self.emit(
                "condition",
                &old.object,
                format!("{}: over", old.kind.word()),
            );
        }
        all.insert(source, found);
    }

    /// How many events of each kind there were.
    pub fn counted(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.ring).counts.clone()
    }

    /// The last look's status.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// How many looks ended with each of a stage's verdicts as the worst.
    pub fn outcomes(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.outcomes).clone()
    }

    /// Puts up a look's result.
    pub fn publish(&self, status: Status, intermediates: Intermediates) {
        *lock(&self.outcomes).entry(status.outcome()).or_default() += 1;
        *lock(&self.intermediates) = Some(Arc::new(intermediates));
        self.status.send_replace(status);
    }

    /// The last look's intermediates; none before the first.
    pub fn intermediates(&self) -> Option<Arc<Intermediates>> {
        lock(&self.intermediates).clone()
    }

    /// The cluster's last rollout, as this control plane has last read it.
    pub fn rollout(&self) -> Option<Arc<Rollout>> {
        lock(&self.rollout).clone()
    }

    /// Puts that up.
    pub fn set_rollout(&self, rollout: Option<Rollout>) {
        *lock(&self.rollout) = rollout.map(Arc::new);
    }

    /// Records an event and returns its number.
    pub fn emit(
        &self,
        kind: &'static str,
        object: impl Into<String>,
        message: impl Into<String>,
    ) -> u64 {
        let mut ring = lock(&self.ring);
        ring.last += 1;
        *ring.counts.entry(kind).or_default() += 1;
        let (object, message) = (object.into(), message.into());
        tracing::info!(kind, object, "{}", logged(kind, &object, &message));
        let event = Event {
            number: ring.last,
            time_ms: now_ms(),
            kind,
            object,
            message,
        };
        ring.events.push_back(event.clone());
        if ring.events.len() > KEPT {
            ring.events.pop_front();
        }
        // Nobody listening is fine. Sent under the lock, so that a subscriber
        // who copied the ring misses nothing and sees nothing twice.
        let _ = self.live.send(event);
        ring.last
    }

    /// Kept events from a number on, and those still to come.
    pub fn events_from(&self, number: u64) -> (Vec<Event>, broadcast::Receiver<Event>) {
        let ring = lock(&self.ring);
        let kept = ring
            .events
            .iter()
            .filter(|e| e.number >= number)
            .cloned()
            .collect();
        (kept, self.live.subscribe())
    }

    /// The newest event's number.
    pub fn last_event(&self) -> u64 {
        lock(&self.ring).last
    }
}

/// An event as a line that says by itself what it is about: who reads logs sees no fields.
fn logged(kind: &str, object: &str, message: &str) -> String {
    match kind {
        "stage" => format!("stage {object}: {message}"),
        _ if message.contains(object) => message.to_owned(),
        _ => format!("{object}: {message}"),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_the_log_says_what_it_is_about() {
        for (kind, object, message, line) in [
            ("stage", "etcd", "settled", "stage etcd: settled"),
            (
                "stage",
                "api",
                "held: waits for the api",
                "stage api: held: waits for the api",
            ),
            (
                "condition",
                "vm.x",
                "kernel-refused: over",
                "vm.x: kernel-refused: over",
            ),
            (
                "config",
                "generation 5",
                "confirmed by admin",
                "generation 5: confirmed by admin",
            ),
            (
                "action",
                "kubelet.service",
                "restart kubelet.service",
                "restart kubelet.service",
            ),
        ] {
            assert_eq!(logged(kind, object, message), line);
        }
    }
}
