//! Makes the machine what its config says: look, plan, act, look again.

mod pace;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use machine_config::{ClusterSecrets, ImageVersions};
use machine_node::conditions::{Condition, Kind, Source};
use machine_node::etcd::backup;
use machine_node::ledger::{Entry, Ledger};
use machine_node::storage::volumes;
use machine_node::{Node, NodeError};
use machine_plan::action::Action;
use machine_plan::desired::Desired;
use machine_plan::facts::HostFacts;
use machine_plan::membership::Membership;
use machine_plan::observed::Observed;
use machine_plan::render::{Earlier, TOKEN_LIFETIME};
use machine_plan::stable_text::with_next_step;
use machine_plan::stages::{Stage, plan};
use machine_plan::verdict::{Plan, Verdict};

use crate::fallback::{Fallback, Refusing};
use crate::minors::Minors;
use crate::status::{Board, Intermediates, StageStatus, StageVerdict, Status};
use crate::wake::Wake;
use crate::watch::Watch;
use crate::watchdog::Watchdog;
use pace::{SETTLED, processor, settled_for, waiting};

/// The loop's parts.
pub struct Reconciler {
    /// What it acts on.
    pub node: Arc<Node>,
    /// Where documents and orders come from.
    pub ledger: Arc<Ledger>,
    /// Where it says what it sees.
    pub board: Arc<Board>,
    /// What cuts its waits short.
    pub wake: Wake,
    /// Told of every look, so that a hung loop is noticed.
    pub watchdog: Watchdog,
    /// What it remembers of what was wrong.
    pub watch: Watch,
    /// What programs run with where they refuse what is new.
    pub fallback: Fallback,
    /// Which minors the machine keeps to.
    pub minors: Minors,
}

/// What was desired last, and from which generation, refused by whom, versions, facts, token's end and membership.
type LastDesired = (
    (
        (u64, Refusing, Option<ImageVersions>),
        HostFacts,
        Option<SystemTime>,
        Option<Membership>,
    ),
    Arc<Desired>,
);

struct StageOutcome {
    stage: Stage,
    changed: bool,
    failure: Option<NodeError>,
}

impl Reconciler {
    /// Runs until the task is dropped.
    pub async fn run(mut self) {
        let mut patience = 0;
        let mut looks = 0;
        let (mut before, mut known) = (Vec::new(), None);
        loop {
            self.watchdog.sign();
            self.sweep();
            if let Err(error) = self.minors.follow_data(&self.ledger, &self.board).await {
                // A reconcile pass would start the wrong versions on the data.
                let message = format!("cannot store the minor versions of the etcd data: {error}");
                let wrong = Condition::new(Kind::StateUnwritable, "ledger", message);
                self.board.set_conditions(Source::Look, vec![wrong]);
                self.rest(SETTLED).await;
                continue;
            }
            let Some(entry) = self.ledger.current() else {
                self.rest(SETTLED).await;
                continue;
            };
            looks += 1;
            let Some(secrets) = &entry.bundle.secrets else {
                // Enrolment and apply refuse such a stream; a ledger written by
                // hand may still hold one.
                let message = "the document in force has no secrets";
                let wrong = Condition::new(Kind::SecretsMissing, "ledger", message);
                self.board.set_conditions(Source::Look, vec![wrong]);
                self.rest(SETTLED).await;
                continue;
            };
            let (begun, processor_before) = (Instant::now(), processor());
            let (plan, observed, desired) = self.look(&entry, secrets, &mut known).await;
            let took = processor().saturating_sub(processor_before);
            let whole = begun.elapsed();
            // What a try does may take longer than the try: it goes back in time, and the next look sees how far it came.
            let left = self.ledger.pending_try();
            let left = left.map(|(_, left)| Duration::from_millis(left + 1));
            let Some(outcomes) = within(left, self.act(&entry, &plan, &before)).await else {
                continue;
            };
            // What systemd refuses while all is stopped is no fault of the machine's, and ends with it.
            if outcomes.iter().any(|o| o.failure.is_some()) && self.node.goes_down().await {
                tokio::time::sleep(SETTLED).await;
                continue;
            }
            let stages = stages(&plan, &outcomes);
            self.tell(&before, &stages);
            let settled = plan.settled();
            let told = (desired.as_ref(), &observed);
            let (board, ledger) = (&self.board, &self.ledger);
            let mut known_wrong = self.fallback.conditions(&entry);
            known_wrong.extend(volumes::conditions(entry.bundle.config.volumes()));
            known_wrong.extend(backup::conditions(&observed.etcd.backups));
            let watch = &mut self.watch;
            let loops = watch
                .tell(board, (ledger, &entry), told, &stages, known_wrong)
                .await;
            let now = Instant::now();
            let other = self
                .fallback
                .note(&entry, &loops, &observed, &stages[..], now);
            let settled_for = settled_for(&observed);
            let node_ready = observed.kube.node.seen().is_some_and(|node| node.ready);
            let intermediates = Intermediates {
                observed,
                desired,
                plan,
            };
            let other = self
                .minors
                .note(&self.ledger, &self.board, &entry, &intermediates)
                || other;
            self.publish(&entry, intermediates, node_ready, &stages, looks);
            before = stages;

            if other {
                patience = 0;
                continue;
            }
            if outcomes.iter().any(|o| o.changed) {
                patience = 0;
                // Failures of other stages in the same pass must not spin.
                if outcomes.iter().all(|o| o.failure.is_none()) {
                    continue;
                }
            }
            let pause = if settled {
                settled_for
            } else {
                waiting(patience, whole, took)
            };
            let pause = self.ledger.pending_try().map_or(pause, |(_, left)| {
                pause.min(Duration::from_millis(left + 1))
            });
            let soon = self.watch.pause(&self.board.conditions());
            let soon = soon.into_iter().chain(self.fallback.pause(now));
            let pause = soon.fold(pause, Duration::min);
            patience = if settled { 0 } else { patience + 1 };
            if self.rest(pause).await {
                patience = 0;
            }
        }
    }

    /// Whether it was woken.
    async fn rest(&self, pause: Duration) -> bool {
        tokio::select! {
            () = tokio::time::sleep(pause) => false,
            () = self.wake.woken() => true,
        }
    }

    async fn look(
        &self,
        entry: &Entry,
        secrets: &ClusterSecrets,
        known: &mut Option<LastDesired>,
    ) -> (Plan, Observed, Arc<Desired>) {
        let now = unix_seconds();
        let facts = self.node.facts(entry);
        let desired = self.desired(entry, secrets, &facts, known);
        let observed = Box::pin(self.node.observe(entry, &desired, &facts)).await;
        (plan(&desired, &observed, now), observed, desired)
    }

    // The same document and facts make the same wish: rendering it anew at every
    // look would cost more than the look.
    fn desired(
        &self,
        entry: &Entry,
        secrets: &ClusterSecrets,
        facts: &HostFacts,
        known: &mut Option<LastDesired>,
    ) -> Arc<Desired> {
        // One that cannot be read is said by the look, and nothing is begun without it.
        let joined = self.ledger.membership().ok().flatten();
        let number = entry.generation.number;
        let from = (
            (
                number,
                self.fallback.refusing(number),
                entry.bundle.config.image_versions(),
            ),
            facts.clone(),
            self.token_expires(),
            joined,
        );
        if let Some((known, desired)) = known
            && *known == from
        {
            return Arc::clone(desired);
        }
        let desired = Desired::new(
            &self.fallback.config(entry),
            secrets,
            facts,
            from.2,
            from.3.as_ref(),
        );
        let earlier = self.ledger.earlier();
        let earlier = earlier.iter().filter(|one| one.takes_objects_back);
        let earlier: Vec<_> = earlier
            .map(|one| Earlier {
                config: &one.entry.bundle.config,
                until_ms: one.until_ms,
            })
            .collect();
        let desired = Arc::new(desired.after(&earlier));
        *known = Some((from, Arc::clone(&desired)));
        desired
    }

    // Counted from the order to bootstrap, so that a new agent or a new boot
    // never prolongs a token's life.
    fn token_expires(&self) -> Option<SystemTime> {
        let order = self.ledger.bootstrap_order().ok().flatten()?;
        let ordered = UNIX_EPOCH + Duration::from_millis(u64::try_from(order.ordered_ms).ok()?);
        Some(ordered + TOKEN_LIFETIME).filter(|end| *end > SystemTime::now())
    }

    // Stages that act do not depend on each other (a stage is held until its
    // needs are settled), so they act at once; within a stage order matters.
    async fn act(&self, entry: &Entry, plan: &Plan, before: &[StageStatus]) -> Vec<StageOutcome> {
        let acting = plan
            .stages
            .iter()
            .filter_map(|(stage, verdict)| match verdict {
                Verdict::Act { actions } => Some(self.act_stage(entry, *stage, actions, before)),
                _ => None,
            });
        join_all(acting).await
    }

    async fn act_stage(
        &self,
        entry: &Entry,
        stage: Stage,
        actions: &[Action],
        before: &[StageStatus],
    ) -> StageOutcome {
        let mut changed = false;
        for action in actions {
            if let Err(e) = self.node.execute(entry, action).await {
                // By a person, since this was planned: the loop has been woken.
                if let NodeError::CalledOff = e {
                    break;
                }
                let failure = e.to_string();
                // What fails again as it did is no news.
                let same = |s: &StageStatus| s.name == stage.word() && s.message == failure;
                if !before
                    .iter()
                    .any(|s| same(s) && s.verdict == StageVerdict::Failed)
                {
                    self.board
                        .emit("action", action.object(), format!("{action}: {failure}"));
                }
                return StageOutcome {
                    stage,
                    changed,
                    failure: Some(e),
                };
            }
            if action.repeats() {
                continue;
            }
            changed = true;
            self.board
                .emit("action", action.object(), action.to_string());
        }
        StageOutcome {
            stage,
            changed,
            failure: None,
        }
    }

    fn sweep(&self) {
        match self.ledger.sweep() {
            Ok(over) => {
                for number in over {
                    let back = self.ledger.current().map_or(0, |e| e.generation.number);
                    let message = format!("not confirmed in time: back to generation {back}");
                    self.board
                        .emit("config", format!("generation {number}"), message);
                }
            }
            // The ledger remembers, and the look says so.
            Err(error) => tracing::warn!("cannot mark what was not confirmed: {error}"),
        }
    }

    fn tell(&self, before: &[StageStatus], now: &[StageStatus]) {
        for stage in now {
            if !before.contains(stage) && stage.verdict != StageVerdict::Acting {
                let message = match stage.message.as_str() {
                    "" => stage.verdict.as_str().to_owned(),
                    why => format!("{}: {why}", stage.verdict.as_str()),
                };
                self.board.emit("stage", stage.name, message);
            }
        }
    }

    fn publish(
        &self,
        entry: &Entry,
        intermediates: Intermediates,
        node_ready: bool,
        stages: &[StageStatus],
        looks: u64,
    ) {
        let status = Status {
            generation: entry.generation.number,
            settled: intermediates.plan.settled(),
            stages: stages.to_vec(),
            node_ready,
            looks,
        };
        self.board.publish(status, intermediates);
    }
}

/// What came of it, unless the time was up before.
async fn within<T>(time: Option<Duration>, work: impl Future<Output = T>) -> Option<T> {
    match time {
        Some(time) => tokio::time::timeout(time, work).await.ok(),
        None => Some(work.await),
    }
}

fn stages(plan: &Plan, outcomes: &[StageOutcome]) -> Vec<StageStatus> {
    let one = |(stage, verdict): &(Stage, Verdict)| {
        let failed = outcomes
            .iter()
            .find(|o| o.stage == *stage)
            .and_then(|o| o.failure.as_ref());
        let (cause, next_step) = match verdict {
            Verdict::Blocked {
                cause, next_step, ..
            } if failed.is_none() => (cause.word(), next_step.clone().unwrap_or_default()),
            _ => ("", String::new()),
        };
        let (verdict, message) = match (verdict, failed) {
            (_, Some(error)) => (StageVerdict::Failed, error.to_string()),
            (Verdict::Settled, _) => (StageVerdict::Settled, String::new()),
            (Verdict::Act { actions }, _) => {
                let names: Vec<_> = actions.iter().map(ToString::to_string).collect();
                (StageVerdict::Acting, names.join(", "))
            }
            (Verdict::Blocked { reason, .. }, _) if next_step.is_empty() => {
                (StageVerdict::Blocked, reason.clone())
            }
            (Verdict::Blocked { reason, .. }, _) => {
                (StageVerdict::Blocked, with_next_step(reason, &next_step))
            }
            (Verdict::Held { by }, _) => (StageVerdict::Held, format!("waits for {}", by.word())),
        };
        StageStatus {
            name: stage.word(),
            verdict,
            message,
            cause,
            next_step,
            io_error: failed.and_then(NodeError::io_kind),
            unapplied_object: failed
                .and_then(NodeError::unapplied_object)
                .map(str::to_owned),
        }
    };
    plan.stages.iter().map(one).collect()
}

fn unix_seconds() -> i64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_try_that_acts_for_long_ends_in_time() {
        let began = tokio::time::Instant::now();
        let work = || async {
            tokio::time::sleep(Duration::from_secs(1200)).await;
            1
        };
        assert_eq!(within(Some(Duration::from_secs(20)), work()).await, None);
        assert_eq!(began.elapsed().as_secs(), 20);
        assert_eq!(within(None, work()).await, Some(1));
    }
}
