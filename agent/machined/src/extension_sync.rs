//! Keeps the machine's store of extensions complete and small. Every machine fetches the extensions
//! that it lacks from the control planes, and control planes copy all extensions from each other.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use machine_node::extensions::{ExtensionStore, Receipt, build_from_proto};
use machine_node::ledger::{ConfigEntry, Ledger};
use machine_node::paths;
use machine_node::upgrade::release::InstalledVersions;
use machine_plan::extensions::ExtensionState;

use crate::identity;
use crate::status::StatusBoard;
use crate::wake::WakeSignal;

/// The interval between two syncs on a machine that has received an extension.
const COPY_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between two syncs on a machine that has never received an extension.
const IDLE_INTERVAL: Duration = Duration::from_secs(300);

/// The first and the longest pause between two runs while an extension is missing.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The task that fetches and deletes extensions.
pub struct ExtensionSync {
    pub store: ExtensionStore,
    pub ledger: Arc<Ledger>,
    pub board: Arc<StatusBoard>,
    /// Wakes the reconciler, which merges an extension that has arrived.
    pub wake: WakeSignal,
}

impl ExtensionSync {
    /// Runs on request and at intervals. Never returns.
    pub async fn run(self) {
        let (mut delay, mut last_errors) = (RETRY_DELAYS.0, Vec::new());
        loop {
            let interval = if self.store.exists() {
                COPY_INTERVAL
            } else {
                IDLE_INTERVAL
            };
            let _ = tokio::time::timeout(interval, self.store.wait_for_sync_request()).await;
            let Some(entry) = self.ledger.active_config() else {
                continue;
            };
            let errors = Box::pin(self.fetch_from_control_planes(&entry)).await;
            for error in errors.iter().filter(|error| !last_errors.contains(*error)) {
                self.board.emit_event("extension", "fetch", error);
            }
            last_errors = errors;
            if let Err(error) = self.delete_unused(&entry).await {
                tracing::warn!("cannot delete an unused extension: {error}");
            }
            if self.observe().1.missing_names().is_empty() {
                delay = RETRY_DELAYS.0;
            } else {
                tokio::time::sleep(delay).await;
                delay = RETRY_DELAYS.1.min(delay * 2);
            }
        }
    }

    fn observe(&self) -> (InstalledVersions, ExtensionState) {
        let system = InstalledVersions::observe();
        let state = system.extension_state(&self.store, &self.ledger);
        (system, state)
    }

    /// Returns the errors of the downloads that failed. An unreachable control plane is not an error.
    async fn fetch_from_control_planes(&self, entry: &Arc<ConfigEntry>) -> Vec<String> {
        let (config, mut errors) = (&entry.bundle.config, Vec::new());
        let is_control_plane = config.role().is_control_plane();
        for host in identity::other_control_plane_hosts(entry, &self.ledger) {
            let (system, state) = self.observe();
            if !is_control_plane
                && state.missing_names().is_empty()
                && state.lost_ids().next().is_none()
            {
                break;
            }
            let connected =
                identity::connect_extension_peer(entry, Path::new(paths::IDENTITY_FILE), &host);
            let Ok(mut peer) = connected.await else {
                continue;
            };
            let Ok(listed) = peer.list().await else {
                continue;
            };
            let offered: Vec<_> = listed.files.into_iter().map(build_from_proto).collect();
            let inactive_level = system.inactive_extension_level(&state);
            for build in state.builds_to_fetch(&offered, inactive_level, is_control_plane) {
                let fetched = match self.store.find(&build.id) {
                    Some(own) => {
                        let receipt = Receipt::Fetched {
                            received_ms: build.received_ms,
                        };
                        self.store.record_receipt(own, receipt).map_err(Into::into)
                    }
                    None => {
                        Box::pin(peer.fetch(build, &self.store, &system.trusted_keys(config))).await
                    }
                };
                match fetched {
                    Ok(()) => drop(self.board.emit_event(
                        "extension",
                        &build.name,
                        format!("fetched version {} from {host}", build.version),
                    )),
                    Err(error) => errors.push(format!(
                        "cannot fetch the extension {} from {host}: {error}",
                        build.name
                    )),
                }
                self.wake.wake();
            }
        }
        errors
    }

    async fn delete_unused(&self, entry: &ConfigEntry) -> std::io::Result<()> {
        let (system, state) = self.observe();
        // Until the extensions are activated, it is unknown which builds this boot needs.
        if state.report.is_none_or(|report| !report.is_finished) || system.on_trial {
            return Ok(());
        }
        // While a release is staged, the inactive slot has no version.
        let is_gone = |version| {
            system
                .inactive
                .is_some_and(|inactive| ![system.running, inactive].contains(version))
        };
        for version in state.working_sets.keys().filter(|version| is_gone(version)) {
            self.store.save_working_set(*version, None)?;
        }
        let is_control_plane = entry.bundle.config.role().is_control_plane();
        let unused = || {
            let (system, state) = self.observe();
            let unused =
                state.unused_builds(system.inactive_extension_level(&state), is_control_plane);
            unused.into_iter().map(|build| build.id.clone()).collect()
        };
        self.store.delete_selected(unused).await
    }
}
