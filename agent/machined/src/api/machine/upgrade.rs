//! Handlers for the OS upgrade and rollback RPCs. The agent receives and verifies a release; a
//! separate systemd unit writes it to the inactive slot (see `machine_node::upgrade::release`).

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

/// The stream of progress updates that the `PrepareUpgrade` RPC returns.
pub(super) type Answers = BoxStream<'static, Result<v1::PrepareUpgradeResponse, Status>>;

/// The share of the overall progress, in percent, that receiving the release accounts for. Writing
/// it to disk is the rest.
const RECEIVED: u32 = 40;

/// The maximum size in bytes of a release's manifest, and of its list of signing keys.
const HEAD: usize = 256 << 10;

impl Machine {
    /// Verifies a release and runs the preflight checks. Unless the request is a dry run, then
    /// stages the release in the inactive slot.
    pub(super) async fn prepare(
        &self,
        peer: Peer,
        parts: impl Stream<Item = Result<v1::PrepareUpgradeRequest, Status>> + Send + Unpin + 'static,
    ) -> Result<Answers, Status> {
        let mut parts = parts;
        let record = Record::new(&peer, "PrepareUpgrade");
        let first = timeout(SILENCE, parts.next()).await;
        let first =
            first.map_err(|_| Status::deadline_exceeded("timed out waiting for the release manifest"))?;
        let Some(Sent::Wish(wish)) = first.transpose()?.and_then(|first| first.part) else {
            return Err(Status::invalid_argument(
                "the first message of the stream must contain the release manifest",
            ));
        };
        let dry_run = wish.dry_run;
        let system = self.parts.control.system();
        let judged = self.judged(wish, &system).await;
        let object = judged.as_ref().map_or_else(
            |_| "unverified release".to_owned(),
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
                "another release is being staged on this machine: try again when it has finished",
            ));
        };
        let (tell, answers) = mpsc::channel(16);
        let (control, board) = (self.parts.control.clone(), self.parts.board.clone());
        tokio::spawn(async move {
            let _turn = turn;
            let object = format!("version {}", manifest.version);
            let prepared = async {
                let blobs = parts.map(|part| part.map(release::blob));
                // A client that reads too slowly misses this progress update.
                let came = |percent| {
                    drop(tell.try_send(Ok(answer("receiving", percent * RECEIVED / 100))))
                };
                release::receive(&system.folder, &manifest, blobs, came).await?;
                let mut progress = control.write_release();
                while let Some(step) = progress.next().await {
                    let step = step.map_err(Status::failed_precondition)?;
                    let percent = RECEIVED + step.percent * (100 - RECEIVED) / 100;
                    // Staging continues if the client has disconnected.
                    let _ = tell.send(Ok(answer(&step.step, percent))).await;
                }
                Ok::<_, Status>(())
            };
            match prepared.await {
                Ok(()) => drop(board.emit(
                    "upgrade",
                    object,
                    "release staged; boot it with machinectl upgrade",
                )),
                Err(status) => {
                    board.emit(
                        "upgrade",
                        object,
                        format!("cannot stage the release: {}", status.message()),
                    );
                    // The send fails only if the client has disconnected.
                    let _ = tell.send(Err(status)).await;
                }
            }
        });
        Ok(ReceiverStream::new(answers).boxed())
    }

    /// Verifies the release's signatures. Returns its manifest and the messages of the preflight
    /// checks that failed.
    async fn judged(
        &self,
        wish: v1::UpgradeWish,
        system: &System,
    ) -> Result<(Manifest, Vec<String>), Status> {
        let refused = |why: String| Status::failed_precondition(why);
        if wish.manifest.len().max(wish.keys.len()) > HEAD {
            return Err(Status::invalid_argument(
                "the release's manifest or key list is too large: is the file a machined release?",
            ));
        }
        let entry = self
            .parts
            .ledger
            .current()
            .ok_or_else(|| refused("this machine has no config".to_owned()))?;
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
        // During an open operation, staging could overwrite the version that is about to boot, or
        // be interrupted by the reboot.
        let open = self.parts.orders.open();
        found.extend(open.map(|open| {
            format!(
                "operation {} is in progress: wait for it to finish, or cancel it with machinectl cancel",
                open.id
            )
        }));
        Ok((manifest, found))
    }

    /// Returns the minor version of the cluster's API server. Queries the cluster only if a release
    /// with these bundled minor versions lacks a version that this machine runs.
    async fn cluster_minor(&self, has: &Has) -> Option<u16> {
        let entry = self.parts.ledger.current()?;
        self.parts
            .ledger
            .pins()
            .lacking(&entry.bundle.config, has, None)
            .first()?;
        self.parts.control.cluster_minor().await
    }

    /// Returns an error message if the OS version in the inactive slot lacks a Kubernetes or etcd
    /// minor version that this machine needs. If the slot holds the previous OS version, its
    /// bundled minor versions are unknown, so any minor upgrade since then is an error.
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
                    "Kubernetes or etcd was upgraded to a new minor version since OS version \
                     {other} ran on this machine. To roll back, run machinectl upgrade with the \
                     release file of {other}, which must include that minor version"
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

    /// Submits an operation that reboots the machine into the OS version in the inactive slot.
    /// Returns the operation's ID.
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

/// Builds the OS version section of the machine's status: the versions in both slots and the result
/// of the last upgrade.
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
