//! Updates the stored Kubernetes and etcd minor versions around each reconcile pass.
//!
//! A machine in a cluster is pinned to the minor versions that it runs. If kube-apiserver does not
//! become ready on a new minor version, it is rolled back to the previous one.

use std::time::{Duration, Instant, SystemTime};

use machine_node::etcd::data::Data;
use machine_node::ledger::{Entry, Ledger, LedgerError};
use machine_plan::judge::{Evidence, Terms, Verdict};
use machine_plan::minors::{Pins, api_server_evidence};
use machine_plan::snapshot::DataVersions;

use crate::status::{Board, Intermediates};

/// In-memory state for pinning minor versions and for rolling back a failed kube-apiserver upgrade.
#[derive(Default)]
pub struct Minors {
    fails_since: Option<Instant>,
    /// The result of the last scan of etcd's database, and the database's modification time then.
    scanned: Option<(SystemTime, DataVersions)>,
}

impl Minors {
    /// Takes missing minor versions from etcd's data, before etcd starts on that data. This applies
    /// after the state partition was wiped, and after a snapshot was restored on a new machine.
    pub async fn follow_data(&mut self, ledger: &Ledger, board: &Board) -> Result<(), LedgerError> {
        let (Some(entry), Some(image)) = (ledger.current(), ledger.image()) else {
            return Ok(());
        };
        let config = &entry.bundle.config;
        // A learner's database is being replaced by the cluster's, so a learner queries the API
        // server instead.
        let joins = || matches!(ledger.membership(), Ok(Some(member)) if !member.voter);
        if !ledger.pins().needs_data_versions(config) || joins() {
            return Ok(());
        }
        let Some(modified) = Data::default().idle_since() else {
            return Ok(());
        };
        let versions = match self.scanned {
            Some((scanned, versions)) if scanned == modified => versions,
            _ => self.scanned.insert((modified, scan(board).await)).1,
        };
        let follow = |pins: Pins| pins.following_data(versions, config, image);
        let followed = follow(ledger.pins());
        // Versions that would run anyway are left for `update` to store, because `update` tolerates
        // a full disk.
        let matters = followed.kubernetes_of_data.is_some()
            || followed.run(config.clone(), image).image_versions() != config.image_versions();
        if matters && ledger.change_pins(follow)? {
            let message =
                "this machine had no stored Kubernetes and etcd minor versions, so it uses the versions that wrote the etcd data";
            board.emit("upgrade", "etcd data", message);
        }
        Ok(())
    }

    /// Updates the pinned minor versions from a reconcile pass. Returns whether they changed.
    pub fn note(
        &mut self,
        ledger: &Ledger,
        board: &Board,
        entry: &Entry,
        look: &Intermediates,
    ) -> bool {
        let (config, observed) = (&entry.bundle.config, &look.observed);
        // Pin nothing during a trial boot, which may be rolled back, or if a minor version was
        // upgraded after this pass began.
        if observed.host.on_trial
            || ledger.as_run(config.clone()).image_versions() != config.image_versions()
        {
            return false;
        }
        let in_cluster = if config.role().is_control_plane() {
            observed.kube.api_server.seen().is_some()
        } else {
            observed.kube.node.seen().is_some()
        };
        let evidence = ledger
            .pins()
            .tries_api_server()
            .then(|| api_server_evidence(&look.desired, observed, &look.plan));
        let fails = matches!(evidence, Some(Evidence::Fails(_)));
        self.fails_since = fails.then(|| self.fails_since.unwrap_or_else(Instant::now));
        let failing = self
            .fails_since
            .map_or(Duration::ZERO, |since| since.elapsed());
        let terms = Terms::api_server(config.start_timeout());
        let tried = match evidence.and_then(|evidence| terms.judge(&evidence, failing)) {
            Some(Verdict::Well) => Some(None),
            Some(Verdict::Sick(why)) => {
                let why = format!(
                    "kube-apiserver {} was not ready within {} s: {why}",
                    config.api_server_version(),
                    failing.as_secs()
                );
                board.emit("upgrade", "kube-apiserver", format!("rolling back to the previous minor version: {why}"));
                Some(Some(why))
            }
            Some(Verdict::CannotTell(_)) | None => None,
        };
        let changed = ledger.change_pins(|pins| {
            let pins = pins.holding(config, in_cluster, observed.etcd.data.seen().is_some());
            tried.into_iter().fold(pins, Pins::tried)
        });
        // The ledger records a write failure itself, and the next reconcile pass reports it.
        changed.unwrap_or(false)
    }
}

/// Reads from etcd's database which versions wrote it. An unreadable database yields no versions;
/// etcd reports the damage when it starts.
async fn scan(board: &Board) -> DataVersions {
    let scanned = tokio::task::spawn_blocking(|| Data::default().versions()).await;
    let scanned = scanned.unwrap_or_else(|error| Err(error.to_string()));
    scanned.unwrap_or_else(|error| {
        let message = format!("cannot read which versions wrote the etcd data: {error}");
        board.emit("upgrade", "etcd data", message);
        DataVersions::default()
    })
}
