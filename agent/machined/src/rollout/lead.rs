//! One pass of the rollout leader: it queries the machines, plans the next step, writes the rollout
//! record, and only then sends requests to machines.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use machine_node::kube::KubeClient;
use machine_node::time::now_ms;
use machine_node::upgrade::rollout::record::{self, RecordError};
use machine_node::upgrade::rollout::{Kept, Machines, Release, cluster};
use machine_plan::minors::Raise;
use machine_plan::rollout::{Answer, Effect, Listing, Machine, Rollout, Seen, Step, step};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::Rollouts;

/// How often the leader lists all of the cluster's nodes.
const LISTED: Duration = Duration::from_secs(60);

/// The timeout for listing the nodes and for reading the gates. A pass must end well before another
/// control plane would take over as leader.
const ASKED: Duration = Duration::from_secs(15);

/// The delay before staging the release again on a machine where staging failed. The machine may
/// still be writing a release from the previous leader.
const AGAIN: Duration = Duration::from_secs(60);

/// The state that this control plane keeps while it leads one rollout.
pub(super) struct Term {
    /// Identifies the rollout by its release digest and start time.
    of: (String, i64),
    looks: usize,
    /// When the last pass ran that was written to the rollout record.
    looked: Option<Instant>,
    listed: Option<Instant>,
    preparing: BTreeMap<String, AbortOnDropHandle<Answer>>,
    /// The machines' responses that are not in the rollout record yet.
    answers: BTreeMap<String, Answer>,
}

impl Term {
    pub fn new(rollout: &Rollout) -> Self {
        Self {
            of: (rollout.digest.clone(), rollout.ordered_ms),
            looks: 0,
            looked: None,
            listed: None,
            preparing: BTreeMap::new(),
            answers: BTreeMap::new(),
        }
    }

    pub fn is_for(&self, rollout: &Rollout) -> bool {
        (&self.of.0, self.of.1) == (&rollout.digest, rollout.ordered_ms)
    }

    /// Runs one pass of the leader. `fetch_error` explains why the release may be missing from this
    /// control plane.
    pub async fn look(
        &mut self,
        rollouts: &Rollouts,
        client: &KubeClient,
        machines: &Machines,
        before: &Rollout,
        revision: &str,
        unfetched: Option<&str>,
    ) -> Result<(), RecordError> {
        let ended: Vec<_> = self
            .preparing
            .extract_if(.., |_, task| task.is_finished())
            .collect();
        for (name, task) in ended {
            self.answers.insert(
                name,
                task.await.unwrap_or_else(|e| Answer::NotNow(e.to_string())),
            );
        }
        let asked = before.to_ask(self.looks).into_iter();
        let reports = join_all(asked.map(async |one| {
            (
                one.name.clone(),
                machines.report(one, !before.steps.is_empty()).await,
            )
        }));
        let (listing, reports) =
            tokio::join!(timeout(ASKED, self.list(client, machines, before)), reports);
        let (release, now) = (rollouts.kept.open(&before.digest), Instant::now());
        let mut seen = Seen {
            now: now_ms() / 1000,
            clock_unconfirmed: !machine_node::host::clock::synchronized(),
            passed: self.looked.map_or(Duration::ZERO, |looked| now - looked),
            listing: listing.ok().flatten(),
            answers: self.answers.clone(),
            reports: reports.into_iter().collect(),
            preparing: self.preparing.keys().cloned().collect(),
            lacks_release: release
                .is_none()
                .then(|| unfetched.unwrap_or("the release is being fetched from another control plane").to_owned()),
            gates: None,
        };
        let mut next = step(before, &seen);
        if next.asks_gates {
            let gates = timeout(ASKED, cluster::gates(client, &before.options.gates)).await;
            let late = || {
                Err(format!(
                    "timed out after {} s reading the rollout's --wait-for gates: select fewer objects",
                    ASKED.as_secs()
                ))
            };
            seen.gates = Some(gates.unwrap_or_else(|_| late()));
            next = step(before, &seen);
        }
        next.rollout.looked_ms = now_ms();
        record::write(client, &next.rollout, Some(revision)).await?;
        (self.looked, self.looks) = (Some(now), self.looks + 1);
        self.listed = seen.listing.map(|_| now).or(self.listed);
        self.answers.clear();

        tell(rollouts, before, &next.rollout);
        let release = release.map(|release| (rollouts.kept.clone(), release));
        self.carry_out(machines, &next, release).await;
        Ok(())
    }

    async fn carry_out(
        &mut self,
        machines: &Machines,
        next: &Step,
        release: Option<(Kept, Release)>,
    ) {
        let (rollout, mut orders) = (&next.rollout, Vec::new());
        for effect in &next.effects {
            let Some(machine) = rollout
                .machines
                .iter()
                .find(|one| one.name == effect.machine())
            else {
                continue;
            };
            let raise = rollout.raise_of(machine);
            let order = match (effect, raise) {
                (Effect::Prepare { generation, .. }, _) => {
                    let task = prepare(
                        machines.clone(),
                        machine.clone(),
                        (raise, release.clone()),
                        *generation,
                    );
                    self.preparing.insert(
                        machine.name.clone(),
                        AbortOnDropHandle::new(tokio::spawn(task)),
                    );
                    continue;
                }
                (Effect::Upgrade { .. }, Some(raise)) => machines
                    .raise(machine, raise, &rollout.options)
                    .map(Some)
                    .boxed(),
                (Effect::Upgrade { .. }, None) => {
                    machines.upgrade(machine, rollout).map(Some).boxed()
                }
                (Effect::CallOff { order, .. }, _) => machines
                    .call_off(machine, order.clone())
                    .map(|done| done.err().map(Answer::NotNow))
                    .boxed(),
            };
            orders.push(order.map(|answer| Some((machine.name.clone(), answer?))));
        }
        self.answers
            .extend(join_all(orders).await.into_iter().flatten());
    }

    /// Lists the cluster's machines, at most once a minute. Returns `None` if the last list is
    /// recent or the request fails; the rollout then uses the machines it already knows.
    async fn list(
        &self,
        client: &KubeClient,
        machines: &Machines,
        before: &Rollout,
    ) -> Option<Listing> {
        if self.listed.is_some_and(|listed| listed.elapsed() < LISTED) {
            return None;
        }
        let listing = cluster::list(client, machines.of_etcd(&before.machines).await).await;
        listing
            .inspect_err(|why| tracing::warn!("cannot list the machines for the rollout: {why}"))
            .ok()
    }
}

async fn prepare(
    machines: Machines,
    machine: Machine,
    what: (Option<Raise>, Option<(Kept, Release)>),
    generation: u64,
) -> Answer {
    let answer = match what {
        (Some(raise), _) => machines.prepare_raise(&machine, raise, generation).await,
        (None, Some((kept, release))) => {
            machines.prepare(&machine, &kept, release, generation).await
        }
        (None, None) => Answer::NotNow("the rollout leader does not have the release".to_owned()),
    };
    if matches!(answer, Answer::NotNow(_)) {
        tokio::time::sleep(AGAIN).await;
    }
    answer
}

/// Emits an event for each change in a machine's state, the current step or the rollout's phase,
/// and publishes the new state.
fn tell(rollouts: &Rollouts, before: &Rollout, now: &Rollout) {
    let said = |word: &str, why: &str| {
        if why.is_empty() {
            word.to_owned()
        } else {
            format!("{word}: {why}")
        }
    };
    let was: BTreeMap<_, _> = before
        .machines
        .iter()
        .map(|one| (&one.name, one.state.word()))
        .collect();
    for one in now
        .machines
        .iter()
        .filter(|one| was.get(&one.name) != Some(&one.state.word()))
    {
        rollouts.board.emit(
            "upgrade",
            format!("rollout to {}", one.name),
            said(one.state.word(), &one.note),
        );
    }
    let (steps, at) = now.route();
    if let Some(step) = steps.get(at).filter(|_| at != before.route().1) {
        rollouts
            .board
            .emit("upgrade", "rollout", format!("continuing with the next step: {step}"));
    }
    if now.phase != before.phase {
        rollouts
            .board
            .emit("upgrade", "rollout", said(now.phase.as_str(), &now.message));
    }
    rollouts.board.set_rollout(Some(now.clone()));
}
