//! After each look: a machine in a cluster keeps to the minors that it runs, and an API server that is never ready with a new one gets
//! the one of before.

use std::time::{Duration, Instant, SystemTime};

use machine_node::etcd::data::Data;
use machine_node::ledger::{Entry, Ledger, LedgerError};
use machine_plan::judge::{Evidence, Terms, Verdict};
use machine_plan::minors::{Pins, api_server_evidence};
use machine_plan::snapshot::DataVersions;

use crate::status::{Board, Intermediates};

/// What is known of it in this run.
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
        // A learner's database is being replaced by the cluster's, and the API server is asked instead.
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
        // Versions that would run anyway are stored by `note`, for which a full disk is no obstacle.
        let matters = followed.kubernetes_of_data.is_some()
            || followed.run(config.clone(), image).image_versions() != config.image_versions();
        if matters && ledger.change_pins(follow)? {
            let message =
                "this machine had no stored minor versions, and uses those of the etcd data";
            board.emit("upgrade", "etcd data", message);
        }
        Ok(())
    }

    /// Takes in what a look saw, and says whether anything has changed.
    pub fn note(
        &mut self,
        ledger: &Ledger,
        board: &Board,
        entry: &Entry,
        look: &Intermediates,
    ) -> bool {
        let (config, observed) = (&entry.bundle.config, &look.observed);
        // What this look was about has been raised since; a system that is tried may go back.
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
                board.emit("upgrade", "kube-apiserver", format!("goes back: {why}"));
                Some(Some(why))
            }
            Some(Verdict::CannotTell(_)) | None => None,
        };
        let changed = ledger.change_pins(|pins| {
            let pins = pins.holding(config, in_cluster, observed.etcd.data.seen().is_some());
            tried.into_iter().fold(pins, Pins::tried)
        });
        // The ledger remembers that it cannot be written, and the look says so.
        changed.unwrap_or(false)
    }
}

/// A database that cannot be read yields no versions. etcd reports the damage when it starts.
async fn scan(board: &Board) -> DataVersions {
    let scanned = tokio::task::spawn_blocking(|| Data::default().versions()).await;
    let scanned = scanned.unwrap_or_else(|error| Err(error.to_string()));
    scanned.unwrap_or_else(|error| {
        let message = format!("cannot read which versions wrote the etcd data: {error}");
        board.emit("upgrade", "etcd data", message);
        DataVersions::default()
    })
}
