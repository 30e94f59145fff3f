//! After each look: a machine in a cluster keeps to the minors that it runs, and an API server that is never ready with a new one gets
//! the one of before.

use std::time::{Duration, Instant};

use machine_node::ledger::{Entry, Ledger};
use machine_plan::judge::{Evidence, Terms, Verdict};
use machine_plan::minors::api_server_evidence;

use crate::status::{Board, Intermediates};

/// What is known of it in this run.
#[derive(Default)]
pub struct Minors {
    fails_since: Option<Instant>,
}

impl Minors {
    /// Takes in what a look saw, and says whether anything has changed.
    pub fn note(
        &mut self,
        (ledger, board): (&Ledger, &Board),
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
        let in_cluster = match config.role().is_control_plane() {
            true => observed.kube.api_server.seen().is_some(),
            false => observed.kube.node.seen().is_some(),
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
            let pins = pins.holding(config, (in_cluster, observed.etcd.data.seen().is_some()));
            tried
                .into_iter()
                .fold(pins, machine_plan::minors::Pins::tried)
        });
        // The ledger remembers that it cannot be written, and the look says so.
        changed.unwrap_or(false)
    }
}
