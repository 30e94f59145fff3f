//! Restores missing minor versions from etcd's data before a reconcile pass, and times a failing
//! API server upgrade for the `versions` stage.

use std::time::{Duration, Instant, SystemTime};

use machine_node::etcd::data::EtcdDataDir;
use machine_node::ledger::{Ledger, LedgerError};
use machine_plan::etcd::snapshot::SnapshotMinorVersions;
use machine_plan::health::trial_rules::TrialCheckResult;
use machine_plan::reconcile::api_server_trial::upgraded_api_server_health;
use machine_plan::upgrade::minor_versions::PinnedVersions;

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
    pub async fn restore_minor_versions_from_etcd_data(
        &mut self,
        ledger: &Ledger,
        board: &StatusBoard,
    ) -> Result<(), LedgerError> {
        let (Some(entry), Some(image)) = (ledger.active_config(), ledger.running_image_versions())
        else {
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
        let Some(modified) = EtcdDataDir::default().last_write_time_if_unused() else {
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
        // Versions that would run anyway are left for the `versions` stage to store, because a
        // full disk then does not pause reconciliation.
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

    /// Returns how long an API server with a new minor version has been failing.
    pub fn api_server_failing_for(&self) -> Duration {
        self.api_server_failing_since
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Starts the timer if the pass found an upgraded API server failing, and otherwise resets it.
    pub fn finish_pass(&mut self, pass: &ReconcilePass) {
        let observed = &pass.observed;
        let pins = observed.version_pins.as_ref();
        let is_failing = pins.is_some_and(|pins| pins.stored.is_api_server_on_trial())
            && !observed.host.on_trial
            && matches!(
                upgraded_api_server_health(&pass.desired, observed, &pass.plan),
                TrialCheckResult::Failing(_)
            );
        self.api_server_failing_since =
            is_failing.then(|| self.api_server_failing_since.unwrap_or_else(Instant::now));
    }
}

/// Reads from etcd's database which versions wrote it. An unreadable database yields no versions;
/// etcd reports the damage when it starts.
async fn scan_etcd_data(board: &StatusBoard) -> SnapshotMinorVersions {
    let scanned =
        tokio::task::spawn_blocking(|| EtcdDataDir::default().read_database_versions()).await;
    let scanned = scanned
        .map_err(anyhow::Error::from)
        .and_then(|read| Ok(read?));
    scanned.unwrap_or_else(|error| {
        let message = format!(
            "cannot read which etcd versions wrote this machine's etcd data directory: {error}"
        );
        board.emit_event("upgrade", "etcd data", message);
        SnapshotMinorVersions::default()
    })
}
