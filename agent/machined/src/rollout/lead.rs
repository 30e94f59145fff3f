//! One look of a rollout's leader: ask, plan, write, and only then order.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use machine_node::kube::KubeClient;
use machine_node::rollout::record::{self, RecordError};
use machine_node::rollout::{Machines, cluster};
use machine_node::time::now_ms;
use machine_plan::rollout::{Answer, Effect, Listing, Rollout, Seen, step};
use tokio_util::task::AbortOnDropHandle;

use super::Rollouts;

/// Between two lists of all nodes.
const LISTED: Duration = Duration::from_secs(60);

/// Before a machine that did not get the release is given it again. It may be writing what another leader gave it.
const AGAIN: Duration = Duration::from_secs(60);

/// The time in which this control plane leads one rollout.
pub(super) struct Term {
    /// Which.
    of: (String, i64),
    looks: usize,
    /// Of the last look that was written down.
    looked: Option<Instant>,
    listed: Option<Instant>,
    preparing: BTreeMap<String, AbortOnDropHandle<Answer>>,
    /// Until a record has them.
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

    /// `unfetched`: why the release may not be here.
    pub async fn look(
        &mut self,
        rollouts: &Rollouts,
        (client, machines): (&KubeClient, &Machines),
        (before, revision): (&Rollout, &str),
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
        let listing = self.list(client, machines, before).await;
        let asked = before.to_ask(self.looks).into_iter();
        let reports =
            join_all(asked.map(async |one| (one.name.clone(), machines.report(one).await))).await;
        let (release, now) = (rollouts.kept.open(&before.digest), Instant::now());
        let mut seen = Seen {
            now: now_ms() / 1000,
            passed: self.looked.map_or(Duration::ZERO, |looked| now - looked),
            listing,
            answers: self.answers.clone(),
            reports: reports.into_iter().collect(),
            preparing: self.preparing.keys().cloned().collect(),
            lacks_release: release
                .is_none()
                .then(|| unfetched.unwrap_or("it is being fetched").to_owned()),
            gates: None,
        };
        let mut next = step(before, &seen);
        if next.asks_gates {
            seen.gates = Some(cluster::gates(client, &before.options.gates).await);
            next = step(before, &seen);
        }
        next.rollout.looked_ms = now_ms();
        record::write(client, &next.rollout, Some(revision)).await?;
        (self.looked, self.looks) = (Some(now), self.looks + 1);
        self.listed = seen.listing.map(|_| now).or(self.listed);
        self.answers.clear();

        let (rollout, mut orders) = (&next.rollout, Vec::new());
        tell(rollouts, before, rollout);
        for effect in next.effects {
            let Some(machine) = rollout
                .machines
                .iter()
                .find(|one| one.name == effect.machine())
            else {
                continue;
            };
            if let (Effect::Prepare { generation, .. }, Some(release)) = (&effect, release.clone())
            {
                let (machines, machine, kept, generation) = (
                    machines.clone(),
                    machine.clone(),
                    rollouts.kept.clone(),
                    *generation,
                );
                let task = tokio::spawn(async move {
                    let answer = machines
                        .prepare(&machine, (&kept, release), generation)
                        .await;
                    if matches!(answer, Answer::NotNow(_)) {
                        tokio::time::sleep(AGAIN).await;
                    }
                    answer
                });
                self.preparing
                    .insert(effect.machine().to_owned(), AbortOnDropHandle::new(task));
            }
            orders.push(async move {
                match effect {
                    Effect::Upgrade { machine: name } => {
                        Some((name, machines.upgrade(machine, rollout).await))
                    }
                    Effect::CallOff {
                        machine: name,
                        order,
                    } => machines
                        .call_off(machine, order)
                        .await
                        .err()
                        .map(|why| (name, Answer::NotNow(why))),
                    Effect::Prepare { .. } => None,
                }
            });
        }
        self.answers
            .extend(join_all(orders).await.into_iter().flatten());
        Ok(())
    }

    /// Where it is due, and to be had: the machines that are known go on without.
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
            .inspect_err(|why| tracing::warn!("rollout: {why}"))
            .ok()
    }
}

/// What is new becomes events.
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
    if now.phase != before.phase {
        rollouts
            .board
            .emit("upgrade", "rollout", said(now.phase.word(), &now.message));
    }
    rollouts.board.set_rollout(Some(now.clone()));
}
