//! The checks that keep an upgrade from dropping an extension, and the reboot that changes the set.

use machine_config::MachineConfig;
use machine_node::extensions::{RebootRequest, build_from_proto};
use machine_node::upgrade::extension_boot::describe_unusable_set;
use machine_node::upgrade::release::InstalledVersions;
use machine_plan::extensions::{ExtensionSet, ExtensionState};
use machine_plan::operation::{MachineOperation, MachineOperationKind};
use machine_plan::upgrade::release::ReleaseManifest;
use machined_proto::v1;
use tonic::Status;

use super::{MachineHandler, power};
use crate::api::audit::AuditRecord;
use crate::api::peer::Peer;

impl MachineHandler {
    pub(super) fn extension_state(&self, system: &InstalledVersions) -> ExtensionState {
        system.extension_state(&self.parts.extensions, &self.parts.ledger)
    }

    /// Returns why the machine's extensions forbid a release. `coming` lists the builds that the client
    /// has yet to send.
    pub(super) fn extension_preflight(
        &self,
        system: &InstalledVersions,
        release: &ReleaseManifest,
        config: &MachineConfig,
        coming: Vec<v1::ExtensionFile>,
    ) -> Option<String> {
        let (store, mut state) = (&self.parts.extensions, self.extension_state(system));
        if state.is_set_on_trial() && system.version_on_trial().is_none() {
            return Some(
                "the machine's extensions have not passed their health checks yet: retry in a few \
                 minutes"
                    .to_owned(),
            );
        }
        for mut build in coming.into_iter().map(build_from_proto) {
            build.requested_ms = Some(i64::MAX);
            state.stored.push(build);
        }
        let set = match state.set_for_upgrade(&release.extension_level) {
            Ok(set) => set,
            Err(missing) => {
                return Some(missing.refusal_for(format!("version {}", release.version)));
            }
        };
        let is_stored = |id: &String| store.find(id).is_some();
        let to_store = state
            .stored
            .iter()
            .filter(|build| set.0.get(&build.name) == Some(&build.id) && !is_stored(&build.id));
        let bytes = to_store
            .map(|build| build.bytes)
            .fold(0, u64::saturating_add);
        let stored: ExtensionSet = set.0.iter().filter(|(_, id)| is_stored(id)).collect();
        // The release is on the state partition too until it has been written to its slot.
        let needed = (bytes > 0).then(|| bytes.saturating_add(release.total_bytes()));
        needed
            .and_then(|needed| store.describe_insufficient_space(needed))
            .or_else(|| describe_unusable_set(store, &stored, &system.trusted_keys(config)))
    }

    /// Submits a reboot or shutdown. If the set of extensions has changed, the next boot tries it.
    pub(super) async fn submit_with_pending_extensions(
        &self,
        record: AuditRecord,
        operation: MachineOperation,
    ) -> Result<String, Status> {
        let state = self.extension_state(&self.parts.control.installed_versions());
        if let Some(set) = state
            .pending_set()
            .filter(|_| !state.on_trial && !state.external_kernel)
            && let Err(status) = self.request_set(&operation, set, false).await
        {
            self.parts
                .board
                .emit_event("extension", "reboot", status.message());
        }
        self.submit_operation(record, operation).await
    }

    /// Submits a reboot whose only purpose is to try the next set, even if that set has failed before.
    pub(super) async fn submit_reboot_with_next_set(
        &self,
        peer: &Peer,
        state: &ExtensionState,
        set: ExtensionSet,
        (options, strict_drain): (power::DrainOptions, bool),
    ) -> Result<String, Status> {
        let record = AuditRecord::new(peer, "Upgrade");
        if state.on_trial {
            let why = machine_plan::upgrade::release::BootRefusal::OnTrial;
            return self.audit_operation(record, Err(why.into())).await;
        }
        let operation = power::build_operation(peer, MachineOperationKind::Reboot, options)?;
        let operation = MachineOperation {
            strict_drain,
            ..operation
        };
        if state.external_kernel {
            let forgotten = self.parts.extensions.save_trial(None);
            forgotten.map_err(|error| {
                Status::internal(format!("cannot retry the extensions: {error}"))
            })?;
        } else {
            self.request_set(&operation, set, true).await?;
        }
        self.submit_operation(record, operation).await
    }

    async fn request_set(
        &self,
        operation: &MachineOperation,
        set: ExtensionSet,
        is_required: bool,
    ) -> Result<(), Status> {
        // The open operation keeps its own request, and this one will be refused.
        if self.parts.operations.current_operation().is_some() && !operation.force {
            return Ok(());
        }
        let request = RebootRequest {
            operation: operation.id.clone(),
            set,
            before: self.parts.control.health_snapshot().await,
            is_required,
        };
        let saved = self.parts.extensions.save_reboot_request(&request);
        saved.map_err(|error| {
            Status::internal(format!("cannot request the changed extensions: {error}"))
        })
    }
}
