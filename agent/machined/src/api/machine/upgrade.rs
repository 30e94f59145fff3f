//! Handlers for the OS upgrade and rollback RPCs. The agent receives and verifies a release; a
//! separate systemd unit writes it to the inactive slot (see `machine_node::upgrade::release`).

use anyhow::anyhow;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use machine_config::Architecture;
use machine_node::upgrade::release::{self, InstalledVersions};
use machine_pki::SignedManifest;
use machine_plan::formats::api_states::OsUpgradeState;
use machine_plan::formats::os_version::OsVersion;
use machine_plan::operation::MachineOperationKind;
use machine_plan::upgrade::minor_versions::BundledMinorVersions;
use machine_plan::upgrade::release::{
    PreflightContext, ReleaseManifest, SlotBootContext, preflight_failures,
};
use machined_proto::v1;
use machined_proto::v1::prepare_upgrade_request::Part as RequestPart;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::MachineHandler;
use super::power;
use crate::api::audit::AuditRecord;
use crate::api::etcd::operations::UPLOAD_IDLE_TIMEOUT;
use crate::api::peer::Peer;

/// The stream of progress updates that the `PrepareUpgrade` RPC returns.
pub(super) type PrepareUpgradeProgress =
    BoxStream<'static, Result<v1::PrepareUpgradeResponse, Status>>;

/// The share of the overall progress, in percent, that receiving the release accounts for. Writing
/// it to disk is the rest.
const RECEIVE_PROGRESS_PERCENT: u32 = 40;

/// The maximum size in bytes of a release's manifest, and of its list of signing keys.
const MAX_RELEASE_HEADER_BYTES: usize = 256 << 10;

impl MachineHandler {
    /// Verifies a release and runs the preflight checks. Unless the request is a dry run, then
    /// stages the release in the inactive slot.
    pub(super) async fn stage_release(
        &self,
        peer: Peer,
        parts: impl Stream<Item = Result<v1::PrepareUpgradeRequest, Status>> + Send + Unpin + 'static,
    ) -> Result<PrepareUpgradeProgress, Status> {
        let mut parts = parts;
        let record = AuditRecord::new(&peer, "PrepareUpgrade");
        let first = timeout(UPLOAD_IDLE_TIMEOUT, parts.next()).await;
        let first = first.map_err(|_| {
            Status::deadline_exceeded("timed out waiting for the release manifest from the client")
        })?;
        let Some(RequestPart::Wish(options)) = first.transpose()?.and_then(|first| first.part)
        else {
            return Err(Status::invalid_argument(
                "the first message of the release upload stream must contain the release manifest",
            ));
        };
        let dry_run = options.dry_run;
        let system = self.parts.control.installed_versions();
        let verified = self.verify_release(options, &system).await;
        let object = verified.as_ref().map_or_else(
            |_| "unverified release".to_owned(),
            |(manifest, _)| manifest.version.to_string(),
        );
        let record = record.with_object(object);
        let (manifest, refused) = match verified {
            verified if dry_run => verified?,
            Ok((manifest, refused)) if !refused.is_empty() => {
                let refusal = Status::failed_precondition(refused.join("; "));
                self.parts
                    .audit
                    .log_best_effort(record.with_error(&refusal))
                    .await;
                (manifest, refused)
            }
            verified => {
                self.write_result_to_audit_log(record, verified, |_| None)
                    .await?
            }
        };
        if dry_run || !refused.is_empty() {
            let response = v1::PrepareUpgradeResponse {
                refused,
                ..Default::default()
            };
            return Ok(futures_util::stream::iter([Ok(response)]).boxed());
        }
        let Ok(staging_lock) = self.staging_lock.clone().try_lock_owned() else {
            return Err(Status::failed_precondition(
                "another release is being staged on this machine: try again when it has finished",
            ));
        };
        let (sender, responses) = mpsc::channel(16);
        let (control, board) = (self.parts.control.clone(), self.parts.board.clone());
        tokio::spawn(async move {
            let _staging_lock = staging_lock;
            let object = format!("version {}", manifest.version);
            let prepared = async {
                let blobs = parts.map(|part| part.map(release::extract_release_chunk));
                // A client that reads too slowly misses this progress update.
                let on_progress = |percent| {
                    drop(sender.try_send(Ok(progress_response(
                        "receiving",
                        percent * RECEIVE_PROGRESS_PERCENT / 100,
                    ))))
                };
                release::receive_release(&system.staging_dir, &manifest, blobs, on_progress)
                    .await?;
                let mut progress = control.write_release();
                while let Some(step) = progress.next().await {
                    let step = step.map_err(|e| Status::failed_precondition(e.to_string()))?;
                    let percent = RECEIVE_PROGRESS_PERCENT
                        + step.percent * (100 - RECEIVE_PROGRESS_PERCENT) / 100;
                    // Staging continues if the client has disconnected.
                    let _ = sender
                        .send(Ok(progress_response(&step.step, percent)))
                        .await;
                }
                Ok::<_, Status>(())
            };
            match prepared.await {
                Ok(()) => drop(board.emit_event(
                    "upgrade",
                    object,
                    "release staged; boot it with machinectl upgrade",
                )),
                Err(status) => {
                    board.emit_event(
                        "upgrade",
                        object,
                        format!("cannot stage the release: {}", status.message()),
                    );
                    // The send fails only if the client has disconnected.
                    let _ = sender.send(Err(status)).await;
                }
            }
        });
        Ok(ReceiverStream::new(responses).boxed())
    }

    /// Verifies the release's signatures. Returns its manifest and the messages of the preflight
    /// checks that failed.
    async fn verify_release(
        &self,
        options: v1::UpgradeWish,
        system: &InstalledVersions,
    ) -> Result<(ReleaseManifest, Vec<String>), Status> {
        let refused = |why: String| Status::failed_precondition(why);
        if options.manifest.len().max(options.keys.len()) > MAX_RELEASE_HEADER_BYTES {
            return Err(Status::invalid_argument(
                "the release's manifest or key list is too large: is the file a machined release?",
            ));
        }
        let entry = self.parts.ledger.active_config().ok_or_else(|| {
            refused("cannot verify the release: this machine has no config".to_owned())
        })?;
        let keys = system.trusted_keys(&entry.bundle.config);
        let signed = SignedManifest {
            message: options.manifest,
            signatures: options.manifest_signatures,
            keys: options.keys,
            keys_signatures: options.keys_signatures,
        };
        let verified_manifest = keys
            .verify_signature(&signed)
            .map_err(|e| refused(e.to_string()))?;
        let manifest =
            ReleaseManifest::parse(verified_manifest).map_err(|e| refused(e.to_string()))?;
        let pins = self.parts.ledger.pinned_versions();
        let context = PreflightContext {
            architecture: Architecture::NATIVE,
            version: system.running,
            min_version: system.min_version,
            external_kernel: !system.boots_from_disk,
            disk_layout: system.disk_layout,
            version_on_trial: system.version_on_trial(),
            pins: &pins,
            api_server: self.cluster_minor(&manifest.bundled_minors()).await,
            free_bytes: system.free_bytes,
            config: &entry.bundle.config,
        };
        let mut problems = preflight_failures(&manifest, &context);
        if manifest.architecture != context.architecture {
            return Ok((manifest, problems));
        }
        let coming = if options.dry_run {
            options.coming_extensions
        } else {
            Vec::new()
        };
        problems.extend(self.extension_preflight(system, &manifest, &entry.bundle.config, coming));
        // During an open operation, staging could overwrite the version that is about to boot, or
        // be interrupted by the reboot.
        let open = self.parts.operations.current_operation();
        problems.extend(open.map(|open| {
            format!(
                "operation {} is in progress: wait for it to finish, or cancel it with machinectl \
                 cancel",
                open.id
            )
        }));
        Ok((manifest, problems))
    }

    /// Returns the minor version of the cluster's API server. Queries the cluster only if a release
    /// with these bundled minor versions lacks a version that this machine runs.
    async fn cluster_minor(&self, bundled: &BundledMinorVersions) -> Option<u16> {
        let entry = self.parts.ledger.active_config()?;
        self.parts
            .ledger
            .pinned_versions()
            .describe_unbundled_versions(&entry.bundle.config, bundled, None)
            .first()?;
        self.parts.control.cluster_minor().await
    }

    /// Returns an error message if the OS version in the inactive slot lacks a Kubernetes or etcd
    /// minor version that this machine needs. If the slot holds the previous OS version, its
    /// bundled minor versions are unknown, so any minor upgrade since then is an error.
    async fn missing_minor_version(&self, system: &InstalledVersions) -> Option<String> {
        let (pins, other, entry) = (
            self.parts.ledger.pinned_versions(),
            system.inactive?,
            self.parts.ledger.active_config()?,
        );
        match &system.inactive_minors {
            Some(bundled) => {
                let missing = pins.describe_unbundled_versions(
                    &entry.bundle.config,
                    bundled,
                    self.cluster_minor(bundled).await,
                );
                missing.first().map(|why| format!("version {other} {why}"))
            }
            None => pins.was_upgraded_on_os_version(system.running).then(|| {
                format!(
                    "Kubernetes or etcd was upgraded to a new minor version since OS version \
                     {other} ran on this machine. To roll back, run machinectl upgrade with the \
                     release file of {other}, which must include that minor version"
                )
            }),
        }
    }

    /// Returns the reason why the machine cannot boot `version` from its inactive slot now.
    async fn refusal_to_boot(
        &self,
        system: &InstalledVersions,
        version: OsVersion,
    ) -> Option<String> {
        let preflight = SlotBootContext {
            running: system.running,
            inactive: system.inactive,
            min_version: system.min_version,
            external_kernel: !system.boots_from_disk,
            on_trial: system.on_trial || system.version_on_trial().is_some(),
            staging: self.staging_lock.try_lock().is_err(),
        };
        match preflight.check_can_boot_version(version) {
            Ok(()) => {
                let set =
                    system.set_for_inactive_version(&self.parts.extensions, &self.parts.ledger);
                self.missing_minor_version(system).await.or(set.err())
            }
            Err(refusal) => Some(refusal.to_string()),
        }
    }

    /// Returns the reason why `version` cannot run with this machine's config.
    async fn config_incompatibility(&self, version: OsVersion) -> Option<String> {
        match self
            .parts
            .control
            .config_problems_of_inactive_version()
            .await
        {
            Ok(problems) if problems.is_empty() => None,
            Ok(problems) => Some(format!(
                "OS version {version} does not accept this machine's config: {}. Apply a config without these settings first",
                problems.join("; ")
            )),
            // A rollback must work on a damaged machine too. If that version fails to boot, the
            // machine returns to the current version automatically.
            Err(error) => {
                let message = format!(
                    "could not check the config against the OS version in the inactive slot, \
                     which does not block booting that version: {error}"
                );
                self.parts
                    .board
                    .emit_event("upgrade", format!("version {version}"), message);
                None
            }
        }
    }

    /// Runs a rollback's preflight checks, and changes nothing.
    pub(super) async fn rollback_preflight(&self, force: bool) -> v1::CheckRollbackResponse {
        let system = self.parts.control.installed_versions();
        let mut response = v1::CheckRollbackResponse::default();
        match system.rollback_target_version() {
            Err(reason) => response.unavailable = reason.to_string(),
            Ok(version) => {
                response.version = version.to_string();
                if system
                    .trial
                    .as_ref()
                    .is_some_and(|trial| trial.started_by_older_agent())
                {
                    response.warnings.push(format!(
                        "after the rollback, OS version {version} keeps /opt, /mnt, /srv and \
                         /home in memory, so pods will find them empty. Their files stay in \
                         /var/host, and reappear with the next upgrade"
                    ));
                }
                response
                    .refused
                    .extend(self.refusal_to_boot(&system, version).await);
                if response.refused.is_empty() && !force {
                    response
                        .refused
                        .extend(self.config_incompatibility(version).await);
                }
            }
        }
        response
    }

    /// Submits an operation that reboots the machine into the OS version in the inactive slot.
    /// Returns the operation's ID.
    pub(super) async fn submit_reboot_into_inactive_slot(
        &self,
        peer: &Peer,
        request: v1::UpgradeRequest,
    ) -> Result<String, Status> {
        let invalid = |why: String| Status::invalid_argument(why);
        let version = request
            .version
            .parse::<OsVersion>()
            .map_err(|e| invalid(e.to_string()))?;
        let system = self.parts.control.installed_versions();
        let drain_options = power::DrainOptions {
            drain_seconds: request.drain_seconds,
            budget_seconds: request.budget_seconds,
            max_grace_seconds: request.max_grace_seconds,
            force: request.force,
        };
        let extensions = self.extension_state(&system);
        if let Ok(set) = extensions.next_set()
            && version == system.running
            && !request.rollback
            && set != extensions.active_set()
        {
            let drain = (drain_options, request.strict_drain);
            return self
                .submit_reboot_with_next_set(peer, &extensions, set, drain)
                .await;
        }
        let refused = match system.rollback_target_version() {
            Err(reason) if request.rollback => Some(reason.to_string()),
            _ => self.refusal_to_boot(&system, version).await,
        };
        // A rollout stages its release again after every config change, which repeats this check.
        // Staging does not check the settings with a kubelet that is upgraded too.
        let checks_config = !request.force && (!request.strict_drain || request.kubelet_minor > 0);
        let record = AuditRecord::new(peer, "Upgrade");
        if let Some(why) = refused {
            return self.audit_operation(record, Err(anyhow!(why))).await;
        }
        let kubelet = self.request_kubelet_with_os(&system, version, request.kubelet_minor);
        if let Err(error) = kubelet.await {
            return self.audit_operation(record, Err(error)).await;
        }
        if checks_config && let Some(why) = self.config_incompatibility(version).await {
            let withdrawn = self.request_kubelet_with_os(&system, version, 0).await;
            let refusal = withdrawn.and(Err(anyhow!(why)));
            return self.audit_operation(record, refusal).await;
        }
        let health = self.parts.control.health_snapshot().await;
        let mut operation = power::build_operation(
            peer,
            MachineOperationKind::Upgrade {
                version,
                works: health,
            },
            drain_options,
        )?;
        operation.strict_drain = request.strict_drain;
        self.submit_operation(record, operation).await
    }
}

/// Builds the OS version section of the machine's status: the versions in both slots and the result
/// of the last upgrade.
pub(super) fn os_versions_and_upgrade_status(system: &InstalledVersions) -> v1::SystemVersions {
    let trial = system.trial.as_ref().filter(|trial| trial.to.is_some());
    let outcome = trial.and_then(|trial| trial.outcome.as_ref());
    let state = match (trial, outcome) {
        (None, _) => "",
        (_, None) => OsUpgradeState::Trying.as_str(),
        (_, Some(outcome)) if outcome.kept => OsUpgradeState::Kept.as_str(),
        _ => OsUpgradeState::RolledBack.as_str(),
    };
    let text = |version: Option<OsVersion>| {
        version
            .map(|version| version.to_string())
            .unwrap_or_default()
    };
    v1::SystemVersions {
        running: system.running.to_string(),
        other: text(system.inactive),
        tried: text(trial.and_then(|trial| trial.to)),
        state: state.to_owned(),
        message: match (trial, outcome) {
            (_, Some(outcome)) => outcome.why.clone(),
            (trial, None) => trial.map(|trial| trial.waits.clone()).unwrap_or_default(),
        },
        since_ms: outcome.map_or(0, |outcome| outcome.at_ms),
    }
}

fn progress_response(step: &str, percent: u32) -> v1::PrepareUpgradeResponse {
    v1::PrepareUpgradeResponse {
        refused: Vec::new(),
        step: step.to_owned(),
        percent,
    }
}
