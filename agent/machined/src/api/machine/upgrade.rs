//! Another version of this system: received and judged here, written by what systemd starts for that (`machine_node::upgrade::release`).

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use machine_node::upgrade::release::{self, System};
use machine_pki::{PublicKeys, Signed};
use machine_plan::api_states::UpgradeState;
use machine_plan::machine_order::MachineVerb;
use machine_plan::minors::Has;
use machine_plan::release::{BootPreflight, Here, Manifest, Version, refusals};
use machined_proto::v1;
use machined_proto::v1::prepare_upgrade_request::Part as Sent;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::Machine;
use super::power;
use crate::api::audit::Record;
use crate::api::etcd::orders::SILENCE;
use crate::api::peer::Peer;

/// What a caller hears.
pub(super) type Answers = BoxStream<'static, Result<v1::PrepareUpgradeResponse, Status>>;

/// Of all the work, in per cent: until it has come, and until it is written.
const RECEIVED: u32 = 40;

/// Manifests and keys are short.
const HEAD: usize = 256 << 10;

impl Machine {
    /// Judges a release and, unless that is all that was asked for, puts it beside the system that runs.
    pub(super) async fn prepare(
        &self,
        peer: Peer,
        parts: impl Stream<Item = Result<v1::PrepareUpgradeRequest, Status>> + Send + Unpin + 'static,
    ) -> Result<Answers, Status> {
        let mut parts = parts;
        let record = Record::new(&peer, "PrepareUpgrade");
        let first = timeout(SILENCE, parts.next()).await;
        let first =
            first.map_err(|_| Status::deadline_exceeded("nothing was said of the release"))?;
        let Some(Sent::Wish(wish)) = first.transpose()?.and_then(|first| first.part) else {
            return Err(Status::invalid_argument(
                "the first message says what the release is",
            ));
        };
        let dry_run = wish.dry_run;
        let system = self.parts.control.system();
        let judged = self.judged(wish, &system).await;
        let object = judged.as_ref().map_or_else(
            |_| "no release".to_owned(),
            |(manifest, _)| manifest.version.to_string(),
        );
        let record = record.object(object);
        let (manifest, refused) = match judged {
            judged if dry_run => judged?,
            Ok((manifest, refused)) if !refused.is_empty() => {
                let refusal = Status::failed_precondition(refused.join("; "));
                self.parts.audit.note(record.refused(&refusal)).await;
                (manifest, refused)
            }
            judged => self.written_down(record, judged, |_| None).await?,
        };
        if dry_run || !refused.is_empty() {
            let answer = v1::PrepareUpgradeResponse {
                refused,
                ..Default::default()
            };
            return Ok(futures_util::stream::iter([Ok(answer)]).boxed());
        }
        let Ok(turn) = self.upgrades.clone().try_lock_owned() else {
            return Err(Status::failed_precondition(
                "another release is being prepared here: ask again when it is done",
            ));
        };
        let (tell, answers) = mpsc::channel(16);
        let (control, board) = (self.parts.control.clone(), self.parts.board.clone());
        tokio::spawn(async move {
            let _turn = turn;
            let object = format!("version {}", manifest.version);
            let prepared = async {
                let blobs = parts.map(|part| part.map(release::blob));
                // Whoever does not keep up misses a line.
                let came = |percent| {
                    drop(tell.try_send(Ok(answer("receiving", percent * RECEIVED / 100))))
                };
                release::receive(&system.folder, &manifest, blobs, came).await?;
                let mut progress = control.write_release();
                while let Some(step) = progress.next().await {
                    let step = step.map_err(Status::failed_precondition)?;
                    let percent = RECEIVED + step.percent * (100 - RECEIVED) / 100;
                    // It goes on, whether anybody listens or not.
                    let _ = tell.send(Ok(answer(&step.step, percent))).await;
                }
                Ok::<_, Status>(())
            };
            match prepared.await {
                Ok(()) => drop(board.emit(
                    "upgrade",
                    object,
                    "is prepared: it starts with machinectl upgrade",
                )),
                Err(status) => {
                    board.emit(
                        "upgrade",
                        object,
                        format!("was not prepared: {}", status.message()),
                    );
                    // Whoever has gone does not hear it.
                    let _ = tell.send(Err(status)).await;
                }
            }
        });
        Ok(ReceiverStream::new(answers).boxed())
    }

    /// What it is, and what speaks against it.
    async fn judged(
        &self,
        wish: v1::UpgradeWish,
        system: &System,
    ) -> Result<(Manifest, Vec<String>), Status> {
        let refused = |why: String| Status::failed_precondition(why);
        if wish.manifest.len().max(wish.keys.len()) > HEAD {
            return Err(Status::invalid_argument(
                "the head of the release is too long: is it one?",
            ));
        }
        let entry = self
            .parts
            .ledger
            .current()
            .ok_or_else(|| refused("there is no config".to_owned()))?;
        let own = entry.bundle.config.release_keys().join("\n");
        let own = PublicKeys::read(own.as_bytes()).unwrap_or_default();
        let roots = std::fs::read(&system.roots).unwrap_or_default();
        let roots = PublicKeys::read(&roots).unwrap_or_default();
        let signed = Signed {
            message: wish.manifest,
            signatures: wish.manifest_signatures,
            keys: wish.keys,
            keys_signatures: wish.keys_signatures,
        };
        let believed = signed
            .by(&roots, system.min_keys_serial, &own)
            .map_err(|e| refused(e.to_string()))?;
        let manifest = Manifest::read(believed).map_err(refused)?;
        let pins = self.parts.ledger.pins();
        let here = Here {
            version: system.running,
            floor: system.floor,
            started_from_outside: !system.own_disk,
            trying: system.trying(),
            pins: &pins,
            api_server: self.cluster_minor(&manifest.has()).await,
            free: system.free,
            config: &entry.bundle.config,
        };
        let mut found = refusals(&manifest, &here);
        // It would be written over the version that is about to start, or be cut short.
        let open = self.parts.orders.open();
        found.extend(open.map(|open| {
            format!(
                "{} is being carried out: wait for it, or call it off with machinectl cancel",
                open.id
            )
        }));
        Ok((manifest, found))
    }

    /// Asked only where it matters to a system with these minors.
    async fn cluster_minor(&self, has: &Has) -> Option<u16> {
        let entry = self.parts.ledger.current()?;
        self.parts
            .ledger
            .pins()
            .lacking(&entry.bundle.config, has, None)
            .first()?;
        self.parts.control.cluster_minor().await
    }

    /// Why the version beside the running one may not start, as far as minors go. Of the one that ran before they are not known.
    async fn lacks_minors(&self, system: &System) -> Option<String> {
        let (pins, other, entry) = (
            self.parts.ledger.pins(),
            system.other?,
            self.parts.ledger.current()?,
        );
        match &system.other_has {
            Some(has) => {
                let lacking = pins.lacking(&entry.bundle.config, has, self.cluster_minor(has).await);
                lacking.first().map(|why| format!("version {other} {why}"))
            }
            None => pins.were_raised_on(system.running).then(|| {
                format!(
                    "a minor of Kubernetes or etcd was raised since version {other} ran here: machinectl upgrade with its release goes \
                     back, if that has the minor"
                )
            }),
        }
    }

    /// Returns the reason why the machine cannot boot `version` from its inactive slot now.
    async fn refusal_to_boot(&self, system: &System, version: Version) -> Option<String> {
        let preflight = BootPreflight {
            running: system.running,
            inactive: system.other,
            floor: system.floor,
            external_kernel: !system.own_disk,
            on_trial: system.on_trial || system.trying().is_some(),
            staging: self.upgrades.try_lock().is_err(),
        };
        match preflight.check(version) {
            Ok(()) => self.lacks_minors(system).await,
            Err(refusal) => Some(refusal.to_string()),
        }
    }

    /// Returns the reason why `version` cannot run with this machine's config.
    async fn refusal_of_config(&self, version: Version) -> Option<String> {
        match self
            .parts
            .control
            .config_problems_of_inactive_version()
            .await
        {
            Ok(problems) if problems.is_empty() => None,
            Ok(problems) => Some(format!(
                "version {version} does not accept this machine's config: {}. Apply a config without these settings first",
                problems.join("; ")
            )),
            // A rollback has to work on a damaged machine too. A version that does not boot is left automatically.
            Err(error) => {
                let message = format!("could not check the config: {error}");
                self.parts
                    .board
                    .emit("upgrade", format!("version {version}"), message);
                None
            }
        }
    }

    /// Runs a rollback's preflight checks, and changes nothing.
    pub(super) async fn rollback_preflight(&self, force: bool) -> v1::CheckRollbackResponse {
        let system = self.parts.control.system();
        let mut answer = v1::CheckRollbackResponse::default();
        match system.previous_version() {
            Err(reason) => answer.unavailable = reason,
            Ok(version) => {
                answer.version = version.to_string();
                if system
                    .trial
                    .as_ref()
                    .is_some_and(|trial| trial.started_by_older_agent())
                {
                    answer.warnings.push(format!(
                        "version {version} keeps /opt, /mnt, /srv and /home in memory, so pods will find them empty. Their files stay in /var/host, and reappear with the next upgrade"
                    ));
                }
                answer
                    .refused
                    .extend(self.refusal_to_boot(&system, version).await);
                if answer.refused.is_empty() && !force {
                    answer.refused.extend(self.refusal_of_config(version).await);
                }
            }
        }
        answer
    }

    /// Restarts the machine with the other version that is here.
    pub(super) async fn start_other(
        &self,
        peer: &Peer,
        request: v1::UpgradeRequest,
    ) -> Result<String, Status> {
        let wrong = |why: String| Status::invalid_argument(why);
        let version: Version = request.version.parse().map_err(wrong)?;
        let system = self.parts.control.system();
        let refused = match system.previous_version() {
            Err(reason) if request.rollback => Some(reason),
            _ => self.refusal_to_boot(&system, version).await,
        };
        // A rollout stages its release again after every config change, which repeats this check.
        let checks_config = !request.force && !request.strict_drain;
        let refused = match refused {
            None if checks_config => self.refusal_of_config(version).await,
            refused => refused,
        };
        let record = Record::new(peer, "Upgrade");
        if let Some(why) = refused {
            return self.noted(record, Err(why)).await;
        }
        let works = self.parts.control.works().await;
        let how = power::DrainOptions {
            drain_seconds: request.drain_seconds,
            budget_seconds: request.budget_seconds,
            max_grace_seconds: request.max_grace_seconds,
            force: request.force,
        };
        let mut order = power::order(peer, MachineVerb::Upgrade { version, works }, how)?;
        order.strict_drain = request.strict_drain;
        self.give(record, order).await
    }
}

/// Of this machine's status.
pub(super) fn versions(system: &System) -> v1::SystemVersions {
    let trial = system.trial.as_ref().filter(|trial| trial.to.is_some());
    let outcome = trial.and_then(|trial| trial.outcome.as_ref());
    let state = match (trial, outcome) {
        (None, _) => "",
        (_, None) => UpgradeState::Trying.as_str(),
        (_, Some(outcome)) if outcome.kept => UpgradeState::Kept.as_str(),
        _ => UpgradeState::RolledBack.as_str(),
    };
    let text = |version: Option<Version>| {
        version
            .map(|version| version.to_string())
            .unwrap_or_default()
    };
    v1::SystemVersions {
        running: system.running.to_string(),
        other: text(system.other),
        tried: text(trial.and_then(|trial| trial.to)),
        state: state.to_owned(),
        message: match (trial, outcome) {
            (_, Some(outcome)) => outcome.why.clone(),
            (trial, None) => trial.map(|trial| trial.waits.clone()).unwrap_or_default(),
        },
        since_ms: outcome.map_or(0, |outcome| outcome.at_ms),
    }
}

fn answer(step: &str, percent: u32) -> v1::PrepareUpgradeResponse {
    v1::PrepareUpgradeResponse {
        refused: Vec::new(),
        step: step.to_owned(),
        percent,
    }
}
