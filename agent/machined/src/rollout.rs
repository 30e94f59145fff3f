//! A control plane's part in a rollout: it keeps the release, follows the record, and leads where that names it or nobody else does. This
//! is beside the reconciler, which it must not hold up: all that it has a machine do, this one too, is an order by the machine API.

mod lead;
pub mod orders;
mod trust;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use machine_config::Role;
use machine_node::kube::{Kube, KubeClient};
use machine_node::ledger::{Entry, Ledger};
use machine_node::upgrade::rollout::record::{self, RecordError, Stored};
use machine_node::upgrade::rollout::{Changing, Kept, Machines};
use machine_plan::rollout::{Follower, Phase, Rollout};
use tokio::task::JoinSet;

use crate::status::Board;
use crate::wake::Wake;
use lead::Term;
use trust::RecordVerifier;

/// Between two looks: while machines go over, while a rollout waits, and without one.
const BUSY: Duration = Duration::from_secs(5);
const OPEN: Duration = Duration::from_secs(15);
const NONE: Duration = Duration::from_secs(30);

/// Shared by the API and the task that follows the record.
#[derive(Clone)]
pub struct Rollouts {
    ledger: Arc<Ledger>,
    board: Arc<Board>,
    kube: Arc<Kube>,
    /// The release.
    pub kept: Kept,
    wake: Wake,
    /// Whether the last record that was read is not acted on, because it has no valid seal.
    untrusted: Arc<AtomicBool>,
}

/// What that task remembers. Nothing of it is needed by the next run.
#[derive(Default)]
struct Memory {
    follower: Follower,
    verifier: RecordVerifier,
    term: Option<Term>,
    fetching: JoinSet<Result<(), String>>,
    /// Why the last try to get the release failed.
    unfetched: Option<String>,
}

impl Rollouts {
    /// Nothing is asked yet.
    pub fn new(ledger: Arc<Ledger>, board: Arc<Board>, kept: Kept) -> Self {
        Self {
            ledger,
            board,
            kube: Arc::default(),
            kept,
            wake: Wake::default(),
            untrusted: Arc::default(),
        }
    }

    /// Runs until the task is dropped.
    pub async fn follow(self) {
        let (began, mut memory, mut told) = (Instant::now(), Memory::default(), String::new());
        loop {
            if let Some(entry) = self
                .ledger
                .current()
                .filter(|entry| entry.bundle.config.role().is_control_plane())
            {
                let failure = Box::pin(self.look(&entry, &mut memory, began.elapsed()))
                    .await
                    .err()
                    .unwrap_or_default();
                // Without an API server nobody knows of a rollout, and the stages say why there is none.
                if failure != told
                    && !failure.is_empty()
                    && self.board.rollout().is_some_and(|last| last.is_open())
                {
                    self.board.emit("upgrade", "rollout", &failure);
                }
                told = failure;
            }
            let pause = match self.board.rollout().filter(|last| last.is_open()) {
                Some(open) if open.phase == Phase::Running || open.away().next().is_some() => BUSY,
                Some(_) => OPEN,
                None => NONE,
            };
            let _ = tokio::time::timeout(pause, self.wake.woken()).await;
        }
    }

    fn client(&self, entry: &Entry) -> Result<KubeClient, String> {
        self.kube.client(&machine_node::kube::access::access(entry))
    }

    /// Returns the rollout for status output.
    fn shown(&self, stored: Stored) -> Rollout {
        let untrusted = !stored.sealed && self.untrusted.load(Ordering::Relaxed);
        if untrusted && stored.rollout.is_open() {
            trust::held(stored.rollout)
        } else {
            stored.rollout
        }
    }

    async fn look(
        &self,
        entry: &Arc<Entry>,
        memory: &mut Memory,
        now: Duration,
    ) -> Result<(), String> {
        let (client, name) = (self.client(entry)?, entry.bundle.config.hostname().as_str());
        // Before the record is read: an order's release is here before its record is there.
        let changing = self.kept.change();
        let stored = record::read(&client).await.map_err(|e| e.to_string())?;
        let trusted = memory
            .verifier
            .trusts(entry, &client, stored.as_ref())
            .await?;
        self.untrusted.store(!trusted, Ordering::Relaxed);
        self.board
            .set_rollout(stored.clone().map(|stored| self.shown(stored)));
        if !trusted {
            memory.term = None;
            return Err(trust::UNTRUSTED.to_owned());
        }
        let needed = stored
            .as_ref()
            .map(|stored| &stored.rollout)
            .filter(|rollout| !rollout.phase.is_over() && rollout.has_release());
        self.keep_release(entry, memory, needed, changing);

        let Some(Stored {
            mut rollout,
            revision,
            ..
        }) = stored.filter(|stored| stored.rollout.is_open())
        else {
            memory.term = None;
            return Ok(());
        };
        let term = memory.term.take().filter(|term| term.is_for(&rollout));
        let written = if rollout.leader == name {
            let term = memory
                .term
                .insert(term.unwrap_or_else(|| Term::new(&rollout)));
            term.look(
                self,
                &client,
                &Machines::new(entry)?,
                &rollout,
                &revision,
                memory.unfetched.as_deref(),
            )
            .await
        } else if memory.follower.takes_over(&revision, now) {
            let gone = std::mem::replace(&mut rollout.leader, name.to_owned());
            record::write(&client, &rollout, Some(&revision))
                .await
                .inspect(|()| {
                    self.board.emit(
                        "upgrade",
                        "rollout",
                        format!("{name} leads it now, for {gone} is silent"),
                    );
                    self.wake.wake();
                })
        } else {
            Ok(())
        };
        match written {
            // By a person, or by another that leads now: the next look sees it.
            Err(RecordError::Changed) => Ok(()),
            written => written.map_err(|e| e.to_string()),
        }
    }

    /// Has it fetched while it is needed, and forgets it afterwards.
    fn keep_release(
        &self,
        entry: &Arc<Entry>,
        memory: &mut Memory,
        needed: Option<&Rollout>,
        changing: Option<Changing>,
    ) {
        if let Some(Ok(fetched)) = memory.fetching.try_join_next() {
            memory.unfetched = fetched.err();
        }
        match (needed, changing) {
            (Some(rollout), Some(changing)) if self.kept.open(&rollout.digest).is_none() => {
                memory
                    .fetching
                    .spawn(fetch(Arc::clone(entry), rollout.clone(), changing));
            }
            (Some(_), _) => {}
            (None, changing) => {
                memory.fetching.abort_all();
                if let Some(Err(error)) = changing.map(|changing| changing.forget()) {
                    tracing::warn!("cannot remove the release of the last rollout: {error}");
                }
            }
        }
    }
}

/// From the first other control plane that has it.
async fn fetch(entry: Arc<Entry>, rollout: Rollout, changing: Changing) -> Result<(), String> {
    let (machines, own) = (
        Machines::new(&entry)?,
        entry.bundle.config.hostname().as_str(),
    );
    let mut whys = Vec::new();
    for other in rollout
        .machines
        .iter()
        .filter(|one| one.role == Role::ControlPlane && one.name != own)
    {
        match machines.fetch(other, &rollout.digest, &changing).await {
            Ok(()) => return Ok(()),
            Err(why) => whys.push(format!("; from {}: {why}", other.name)),
        }
    }
    Err(format!(
        "machinectl rollout start with the same file brings it again{}",
        whys.concat()
    ))
}
