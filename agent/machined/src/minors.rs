//! Updates the stored Kubernetes and etcd minor versions around each reconcile pass.
//!
//! A machine in a cluster is pinned to the minor versions that it runs. If kube-apiserver does not
//! become ready on a new minor version, it is rolled back to the previous one.

use std::time::{Duration, Instant, SystemTime};

use machine_node::etcd::data::EtcdDataDir;
use machine_node::ledger::{ConfigEntry, Ledger, LedgerError};
use machine_plan::minor_versions::{PinnedVersions, upgraded_api_server_health};
use machine_plan::snapshot::SnapshotMinorVersions;
use machine_plan::trial_rules::{TrialEvidence, TrialResult, TrialTimeouts};

use crate::status::{ReconcilePass, StatusBoard};

/// In-memory state for pinning minor versions and for rolling back a failed kube-apiserver upgrade.
#[derive(Default)]
pub struct MinorVersionTracker {
    api_server_failing_since: Option<Instant>,
    /// The result of the last scan of etcd's database, and the database's modification time then.
    scanned: Option<(SystemTime, SnapshotMinorVersions)>,
}

impl MinorVersionTracker {
    /// Takes missing minor versions from etcd's data, before etcd starts on that data. This applies
    /// after the state partition was wiped, and after a snapshot was restored on a new machine.
    pub async fn adopt_etcd_data_versions(
        &mut self,
        ledger: &Ledger,
        board: &StatusBoard,
    ) -> Result<(), LedgerError> {
        let (Some(entry), Some(image)) = (ledger.active_config(), ledger.image()) else {
            return Ok(());
        };
        let config = &entry.bundle.config;
        // A learner's database is being replaced by the cluster's, so a learner queries the API
        // server instead.
        let is_learner = || matches!(ledger.etcd_membership(), Ok(Some(member)) if !member.voter);
        if !ledger
            .pinned_versions()
            .needs_versions_from_etcd_data(config)
            || is_learner()
        {
            return Ok(());
        }
        let Some(modified) = EtcdDataDir::default().idle_since() else {
            return Ok(());
        };
        let versions = match self.scanned {
            Some((scanned, versions)) if scanned == modified => versions,
            _ => {
                self.scanned
                    .insert((modified, scan_etcd_data(board).await))
                    .1
            }
        };
        let adopt =
            |pins: PinnedVersions| pins.with_versions_from_etcd_data(versions, config, image);
        let adopted = adopt(ledger.pinned_versions());
        // Versions that would run anyway are left for `update` to store, because `update` tolerates
        // a full disk.
        let matters = adopted.kubernetes_of_data.is_some()
            || adopted
                .resolve_versions(config.clone(), image)
                .running_component_versions()
                != config.running_component_versions();
        if matters && ledger.update_pinned_versions(adopt)? {
            let message = "this machine had no stored Kubernetes and etcd minor versions, so it uses the versions that wrote the etcd data";
            board.emit_event("upgrade", "etcd data", message);
        }
        Ok(())
    }

    /// Updates the pinned minor versions from a reconcile pass. Returns whether they changed.
    pub fn update_pinned_minor_versions(
        &mut self,
        ledger: &Ledger,
        board: &StatusBoard,
        entry: &ConfigEntry,
        pass: &ReconcilePass,
    ) -> bool {
        let (config, observed) = (&entry.bundle.config, &pass.observed);
        // Pin nothing during a trial boot, which may be rolled back, or if a minor version was
        // upgraded after this pass began.
        if observed.host.on_trial
            || ledger
                .resolve_config_versions(config.clone())
                .running_component_versions()
                != config.running_component_versions()
        {
            return false;
        }
        let in_cluster = if config.role().is_control_plane() {
            observed.kube.api_server.seen().is_some()
        } else {
            observed.kube.node.seen().is_some()
        };
        let evidence = ledger
            .pinned_versions()
            .is_api_server_on_trial()
            .then(|| upgraded_api_server_health(&pass.desired, observed, &pass.plan));
        let fails = matches!(evidence, Some(TrialEvidence::Failing(_)));
        self.api_server_failing_since =
            fails.then(|| self.api_server_failing_since.unwrap_or_else(Instant::now));
        let failing = self
            .api_server_failing_since
            .map_or(Duration::ZERO, |since| since.elapsed());
        let timeouts =
            TrialTimeouts::api_server_upgrade_timeouts(config.control_plane_start_timeout());
        let trial_result =
            match evidence.and_then(|evidence| timeouts.result_if_decided(&evidence, failing)) {
                Some(TrialResult::Healthy) => Some(None),
                Some(TrialResult::Unhealthy(why)) => {
                    let why = format!(
                        "kube-apiserver {} was not ready within {} s: {why}",
                        config.api_server_version(),
                        failing.as_secs()
                    );
                    board.emit_event(
                        "upgrade",
                        "kube-apiserver",
                        format!("rolling back to the previous Kubernetes minor version: {why}"),
                    );
                    Some(Some(why))
                }
                Some(TrialResult::Inconclusive(_)) | None => None,
            };
        let changed = ledger.update_pinned_versions(|pins| {
            let pins =
                pins.pin_running_versions(config, in_cluster, observed.etcd.data.seen().is_some());
            trial_result
                .into_iter()
                .fold(pins, PinnedVersions::finish_api_server_trial)
        });
        // The ledger records a write failure itself, and the next reconcile pass reports it.
        changed.unwrap_or(false)
    }
}

/// Reads from etcd's database which versions wrote it. An unreadable database yields no versions;
/// etcd reports the damage when it starts.
async fn scan_etcd_data(board: &StatusBoard) -> SnapshotMinorVersions {
    let scanned =
        tokio::task::spawn_blocking(|| EtcdDataDir::default().read_database_versions()).await;
    let scanned = scanned.unwrap_or_else(|error| Err(error.to_string()));
    scanned.unwrap_or_else(|error| {
        let message = format!(
            "cannot read which etcd versions wrote this machine's etcd data directory: {error}"
        );
        board.emit_event("upgrade", "etcd data", message);
        SnapshotMinorVersions::default()
    })
}
