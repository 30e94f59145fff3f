//! A control plane's part in a cluster-wide rollout: it caches the release, watches the rollout
//! record, and leads the rollout if the record names it or the leader has stopped responding.
//!
//! This task runs beside the reconciler and must not block it. It changes machines, including this
//! one, only through the machine API.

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

/// How often to poll the rollout record while machines are being upgraded.
const BUSY: Duration = Duration::from_secs(5);
/// How often to poll the rollout record while the rollout is open but waiting.
const OPEN: Duration = Duration::from_secs(15);
/// How often to poll the rollout record while no rollout is open.
const NONE: Duration = Duration::from_secs(30);

/// Starts, controls and drives rollouts. Shared by the API handlers and the task that watches the
/// rollout record.
#[derive(Clone)]
pub struct Rollouts {
    ledger: Arc<Ledger>,
    board: Arc<Board>,
    kube: Arc<Kube>,
    /// This control plane's cached copy of the rollout's release.
    pub kept: Kept,
    wake: Wake,
    /// Whether the last rollout record that was read is being ignored, because it has no valid
    /// seal.
    untrusted: Arc<AtomicBool>,
}

/// The in-memory state of the task that watches the rollout record. None of it has to survive a
/// restart.
#[derive(Default)]
struct Memory {
    follower: Follower,
    verifier: RecordVerifier,
    term: Option<Term>,
    fetching: JoinSet<Result<(), String>>,
    /// The error of the last attempt to fetch the release from another control plane.
    unfetched: Option<String>,
}

impl Rollouts {
    /// Creates the controller without contacting the cluster.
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

    /// Polls the rollout record, and leads the rollout when necessary. Does nothing on a worker.
    /// Never returns.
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
                // Log failures only during a known rollout. Otherwise the cause is a missing API
                // server, which the stages already report.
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
        // Lock the cache before reading the record, because a new rollout stores its release before
        // it writes its record.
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
                        format!("{name} took over as rollout leader, because {gone} stopped responding"),
                    );
                    self.wake.wake();
                })
        } else {
            Ok(())
        };
        match written {
            // A user or a new leader changed the record. The next pass reads the change.
            Err(RecordError::Changed) => Ok(()),
            written => written.map_err(|e| e.to_string()),
        }
    }

    /// Fetches the release in the background while a rollout needs it, and deletes it afterwards.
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
                    tracing::warn!("cannot remove the cached release of the last rollout: {error}");
                }
            }
        }
    }
}

/// Downloads the rollout's release from the first other control plane that has it.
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
            Err(why) => whys.push(format!("; cannot fetch the release from {}: {why}", other.name)),
        }
    }
    Err(format!(
        "run machinectl rollout start with the same file to upload the release again{}",
        whys.concat()
    ))
}
