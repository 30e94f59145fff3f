//! Handlers that report and upgrade the minor versions of Kubernetes and etcd. An upgrade is stored
//! in the ledger and carried out by the reconciler.

use anyhow::{Context, anyhow, bail, ensure};
use machine_config::{KubernetesVersion, Role, minor_upgrade_problems};
use machine_node::boot;
use machine_node::ledger::ConfigEntry;
use machine_node::settings_check::needed_checks;
use machine_node::upgrade::release::InstalledVersions;
use machine_plan::formats::os_version::OsVersion;
use machine_plan::operation::MachineOperationKind;
use machine_plan::upgrade::minor_versions::{MinorUpgrade, OsImageVersions, VersionedComponent};
use machined_proto::v1;
use tonic::Status;

use super::{MachineHandler, power};
use crate::api::audit::AuditRecord;
use crate::api::peer::Peer;
use crate::api::{convert, document};

impl MachineHandler {
    pub(super) async fn handle_get_minors(&self) -> v1::GetMinorsResponse {
        let ledger = &self.parts.ledger;
        let bundled = ledger
            .running_image_versions()
            .map(OsImageVersions::bundled_minors)
            .unwrap_or_default();
        let (current, mut parts) = (ledger.active_config(), Vec::new());
        for part in VersionedComponent::ALL {
            if let Some(desired) = current
                .as_ref()
                .and_then(|entry| part.desired_minor(&entry.bundle.config))
            {
                let running = self.parts.control.running_minor(part).await;
                parts.push(v1::PartMinor {
                    part: part.as_str().to_owned(),
                    desired: desired.into(),
                    answers: running.map_or(0, Into::into),
                });
            }
        }
        v1::GetMinorsResponse {
            kubernetes: bundled.kubernetes.into_iter().map(Into::into).collect(),
            etcd: bundled.etcd.into_iter().map(Into::into).collect(),
            parts,
            // Versions are not pinned in a trial boot, or on an image that lists none. The addresses come
            // from the API server.
            has_joined: Some(
                ledger.pinned_versions().is_kubernetes_pinned()
                    || !ledger.control_plane_addresses().is_empty(),
            ),
            went_back: ledger.pinned_versions().went_back.unwrap_or_default(),
        }
    }

    pub(super) async fn handle_raise_minor(
        &self,
        peer: &Peer,
        request: v1::RaiseMinorRequest,
    ) -> Result<v1::RaiseMinorResponse, Status> {
        let (upgrade, mode) =
            parse_request(&request).map_err(|e| Status::invalid_argument(e.to_string()))?;
        let (ledger, control) = (&self.parts.ledger, &self.parts.control);
        let entry = ledger.active_config().ok_or_else(|| {
            Status::failed_precondition(
                "cannot upgrade the Kubernetes or etcd minor version: this machine has no config",
            )
        })?;
        let (config, mut response) = (&entry.bundle.config, v1::RaiseMinorResponse::default());
        // There is nothing to do if the component already has this minor version or does not run on
        // this machine.
        let Some(from) = upgrade
            .part
            .desired_minor(config)
            .filter(|from| *from < upgrade.minor)
        else {
            return Ok(response);
        };
        if let Some(refusal) = upgrade.takeover_refusal(config) {
            response.refused.push(refusal);
            return Ok(response);
        }
        if mode != v1::RaiseMode::Ask {
            response.refused.extend(
                upgrade.refusal(
                    config,
                    &ledger
                        .running_image_versions()
                        .map(OsImageVersions::bundled_minors)
                        .unwrap_or_default(),
                ),
            );
        }
        response
            .refused
            .extend(self.minor_preflight(&entry, upgrade, from).await?);
        if mode == v1::RaiseMode::Ask || !response.refused.is_empty() {
            return Ok(response);
        }
        self.check_no_pending_change()
            .map_err(Status::failed_precondition)?;
        if upgrade.needs_backup() && config.has_etcd_member() {
            match control
                .ensure_fresh_backup()
                .await
                .map_err(|e| Status::unavailable(e.to_string()))?
            {
                Ok(true) => {}
                Ok(false) => {
                    "waiting for the pre-upgrade etcd backup".clone_into(&mut response.waits)
                }
                Err(why) => response
                    .refused
                    .push(format!("the pre-upgrade etcd backup failed: {why}")),
            }
        }
        if mode == v1::RaiseMode::Raise && response == v1::RaiseMinorResponse::default() {
            self.start_minor_upgrade(peer, upgrade, from, &request)
                .await?;
        }
        Ok(response)
    }

    /// Stores the kubelet minor version that a worker is to run with the staged OS `version`. A
    /// `minor` of 0 withdraws an earlier request, so that an aborted rollout has no effect on a
    /// later OS upgrade.
    pub(super) async fn request_kubelet_with_os(
        &self,
        system: &InstalledVersions,
        version: OsVersion,
        minor: u32,
    ) -> anyhow::Result<()> {
        let ledger = self.parts.ledger.clone();
        let minor = u16::try_from(minor).context("kubelet_minor is out of range")?;
        let minor = Some(minor).filter(|minor| *minor > 0);
        // A rollback must not depend on a writable disk.
        if minor == ledger.pinned_versions().kubelet_requested_with_os(version) {
            return Ok(());
        }
        if let Some(minor) = minor {
            self.check_kubelet_with_os(system, version, minor).await?;
        }
        document::run_blocking(move || {
            ledger.update_pinned_versions(|pins| pins.with_kubelet_for_os_upgrade(minor, version))
        })
        .await??;
        Ok(())
    }

    async fn check_kubelet_with_os(
        &self,
        system: &InstalledVersions,
        version: OsVersion,
        minor: u16,
    ) -> anyhow::Result<()> {
        let part = VersionedComponent::Kubelet;
        let upgrade = MinorUpgrade { part, minor };
        let entry = self.parts.ledger.active_config();
        ensure!(
            entry.is_some_and(|entry| entry.bundle.config.role() == Role::Worker),
            "only a worker can upgrade its kubelet together with the OS"
        );
        let bundled = system.inactive_minors.as_ref();
        ensure!(
            bundled.is_some_and(|bundled| bundled.kubernetes.contains(&minor)),
            "version {version} does not include {upgrade}, or is not a staged release"
        );
        // Skip the version skew check if no API server responds. The rollout leader enforces the skew too.
        match self.parts.control.cluster_minor().await {
            Some(cluster) if cluster < minor => bail!(
                "{upgrade} would be newer than the cluster's API server {}",
                part.format_version(cluster)
            ),
            _ => Ok(()),
        }
    }

    /// Returns the preflight failures of the config and of the cluster. The config is not checked
    /// against a minor version that this agent does not know.
    async fn minor_preflight(
        &self,
        entry: &ConfigEntry,
        upgrade: MinorUpgrade,
        from: u16,
    ) -> Result<Vec<String>, Status> {
        let parse_known =
            |minor| KubernetesVersion::parse_without_patch(&upgrade.part.format_version(minor));
        let mut found = match parse_known(from).zip(parse_known(upgrade.minor)) {
            Some((from, to)) => {
                let text = entry.text.clone();
                document::run_blocking(move || {
                    minor_upgrade_problems(text.expose().as_bytes(), from, to)
                })
                .await?
            }
            None => Vec::new(),
        };
        let image = self.parts.ledger.running_image_versions();
        let config = &entry.bundle.config;
        if let Some(upgraded) = image.and_then(|image| image.config_after_upgrade(config, upgrade))
        {
            let checks = needed_checks(&upgraded, Some(config), entry.bundle.secrets.as_ref());
            let refused = self.parts.control.check_settings(checks).await.refused;
            found.extend(
                refused
                    .iter()
                    .map(|refusal| format!("with {upgrade}: {refusal}")),
            );
        }
        if upgrade.part == VersionedComponent::ApiServer {
            found.extend(
                self.parts
                    .control
                    .minor_upgrade_blockers(from, upgrade.minor)
                    .await
                    .map_err(|e| Status::unavailable(e.to_string()))?,
            );
        }
        Ok(found)
    }

    /// Fails while a trial or an operation is in progress, because an automatic rollback must not
    /// return to an OS version or config that lacks the new minor version.
    fn check_no_pending_change(&self) -> Result<(), &'static str> {
        let (ledger, system) = (&self.parts.ledger, self.parts.control.installed_versions());
        match () {
            () if system.on_trial || system.version_on_trial().is_some() => Err(
                "this machine is still waiting for its post-upgrade health checks, so a minor version upgrade cannot start yet",
            ),
            () if ledger.try_mode_generation_and_remaining_ms().is_some() => Err(
                "this machine has an unconfirmed config in try mode, so a minor version upgrade cannot start yet",
            ),
            () if self.parts.operations.current_operation().is_some() => Err(
                "this machine is about to reboot or shut down, so a minor version upgrade cannot start yet",
            ),
            () if ledger.pinned_versions().is_api_server_on_trial() => Err(
                "this machine's API server is not ready yet after its last minor version upgrade",
            ),
            () => Ok(()),
        }
    }

    async fn start_minor_upgrade(
        &self,
        peer: &Peer,
        upgrade: MinorUpgrade,
        from: u16,
        request: &v1::RaiseMinorRequest,
    ) -> Result<(), Status> {
        let mut reboot = power::build_operation(
            peer,
            MachineOperationKind::Reboot,
            power::DrainOptions {
                drain_seconds: request.drain_seconds,
                budget_seconds: request.budget_seconds,
                max_grace_seconds: request.max_grace_seconds,
                force: false,
            },
        )?;
        reboot.strict_drain = true;
        let (ledger, system) = (
            self.parts.ledger.clone(),
            self.parts.control.installed_versions().running,
        );
        let stored = document::run_blocking(move || {
            ledger.update_pinned_versions(|pins| {
                pins.with_upgrade(upgrade, from, system, &boot::boot_id())
            })
        })
        .await?;
        let record = AuditRecord::new(peer, "RaiseMinor").with_object(upgrade.to_string());
        self.write_result_to_audit_log(
            record,
            stored.map_err(|e| convert::ledger_error_status(&e)),
            |_| None,
        )
        .await?;
        self.parts.board.emit_event(
            "upgrade",
            upgrade.to_string(),
            format!("upgrade requested by {}", peer.audit_name()),
        );
        self.parts.wake.wake();
        if upgrade.part == VersionedComponent::Kubelet {
            self.submit_operation(AuditRecord::new(peer, "Reboot"), reboot)
                .await?;
        }
        Ok(())
    }
}

fn parse_request(request: &v1::RaiseMinorRequest) -> anyhow::Result<(MinorUpgrade, v1::RaiseMode)> {
    let part = request
        .part
        .parse()
        .map_err(|why| anyhow!("invalid value for part: {why}"))?;
    let minor = u8::try_from(request.minor).map_err(|_| {
        anyhow!(
            "the requested minor version is out of range: minor is {}, but the maximum is {}",
            request.minor,
            u8::MAX
        )
    })?;
    match request.mode() {
        v1::RaiseMode::Unspecified => Err(anyhow!(
            "invalid minor version upgrade request: mode must be ASK, PREPARE or RAISE"
        )),
        mode => Ok((
            MinorUpgrade {
                part,
                minor: minor.into(),
            },
            mode,
        )),
    }
}
