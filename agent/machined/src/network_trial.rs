//! Reverts a config whose network settings cut the machine off.
//!
//! The peers and gateways that responded before the change must also respond after it. Otherwise
//! the previous config is restored automatically, because no operator could reach the machine to do
//! that.

use std::sync::Arc;
use std::time::{Duration, Instant};

use machine_node::boot;
use machine_node::ledger::{Ledger, Witnesses};
use machine_node::network::reachability;
use machine_plan::judge::{Evidence, Terms, Verdict};

use crate::status::Board;
use crate::wake::Wake;

/// How often to check the ledger for a network change that has yet to be verified. A check takes
/// microseconds.
const LOOK: Duration = Duration::from_secs(10);

/// Verifies each network change, and confirms or reverts its config. Never returns.
pub async fn watch(ledger: Arc<Ledger>, board: Arc<Board>, wake: Wake) {
    let mut since: Option<(u64, Instant)> = None;
    loop {
        tokio::time::sleep(LOOK).await;
        let Some((number, before)) = ledger.unproven() else {
            since = None;
            continue;
        };
        let began = match since {
            Some((same, began)) if same == number => began,
            _ => since.insert((number, Instant::now())).1,
        };

        // Wait before probing: a reply over the old network would refresh the kernel's cached state
        // for that network.
        if !Terms::NETWORK
            .left(&Evidence::Works, began.elapsed())
            .is_zero()
        {
            continue;
        }
        let now = reachability::witnesses(&ledger).await;
        if judge(&ledger, &board, number, before, now, began.elapsed()) {
            wake.wake();
        }
    }
}

/// Confirms or reverts the config generation once the trial has a result. Returns whether the
/// generation was reverted.
fn judge(
    ledger: &Ledger,
    board: &Board,
    number: u64,
    before: Witnesses,
    now: Witnesses,
    passed: Duration,
) -> bool {
    let object = format!("generation {number}");
    let missing = match Terms::NETWORK.judge(&now.evidence(before), passed) {
        None => return false,
        Some(Verdict::Sick(why) | Verdict::CannotTell(why)) => why,
        Some(Verdict::Well) => {
            let proven = "network change confirmed: the peers and gateways that responded before the change still respond";
            match ledger.confirm(Some(number)) {
                Ok(_) => drop(board.emit("config", object, proven)),
                Err(error) => tracing::warn!("cannot confirm config {object}: {error}"),
            }
            return false;
        }
    };
    match ledger.take_back(number) {
        Ok(back) => {
            let why =
                format!("{missing} after the network change: reverted to config generation {back}");
            boot::console(&format!("machined: {object}: {why}"));
            board.emit("config", object, why);
            true
        }
        Err(error) => {
            tracing::warn!("cannot revert config {object}: {error}");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use machine_node::ledger::Acceptance;
    use machine_node::testing::cluster::{cluster, configured};

    const PATIENCE: Duration = Duration::from_secs(240);

    const BOTH: Witnesses = Witnesses {
        ipv4: true,
        ipv6: false,
        control_plane: true,
    };

    fn changed(ledger: &Ledger, comment: &str, heard: Witnesses) -> u64 {
        let text = format!("{}# {comment}\n", cluster().control_plane);
        let bundle = machine_config::read(text.as_bytes()).unwrap();
        let accepted = Acceptance::new(text, bundle, "tester".to_owned());
        ledger.accept_if(accepted, heard).unwrap()
    }

    #[test]
    fn a_network_that_cuts_the_machine_off_goes_back_and_one_that_does_not_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let ledger = configured(directory.path());
        let board = Board::default();
        let judge = |now, passed| {
            let (number, before) = ledger.unproven().unwrap();
            judge(&ledger, &board, number, before, now, passed)
        };
        let in_force = || ledger.current().unwrap().generation.number;

        changed(&ledger, "good", BOTH);
        let alone = Witnesses {
            control_plane: false,
            ..BOTH
        };
        assert!(!judge(alone, Duration::from_secs(60)), "the trial has not timed out yet");
        assert!(!judge(BOTH, PATIENCE) && in_force() == 2);
        assert_eq!(ledger.unproven(), None);

        changed(&ledger, "bad", BOTH);
        assert!(judge(alone, PATIENCE) && in_force() == 2);
        let (events, _) = board.events_from(0);
        let last = &events.last().unwrap().message;
        assert!(
            last.starts_with("no other control plane is responding after the network change")
                && last.ends_with("generation 2"),
            "{last}"
        );

        changed(&ledger, "no peer or gateway responded", Witnesses::default());
        assert_eq!(ledger.unproven(), None, "no trial is possible without a peer or gateway to check");
        changed(&ledger, "confirmed manually", BOTH);
        assert_eq!(ledger.confirm(None).unwrap(), 5);
        assert_eq!(ledger.unproven(), None);
    }

    #[test]
    fn it_is_asked_for_after_a_power_cut_too() {
        let directory = tempfile::tempdir().unwrap();
        let ledger = configured(directory.path());
        changed(&ledger, "new", BOTH);
        drop(ledger);
        let again = machine_node::testing::cluster::ledger(directory.path());
        assert_eq!(again.unproven(), Some((2, BOTH)));
        assert_eq!(again.take_back(2).unwrap(), 1);
        let again = machine_node::testing::cluster::ledger(directory.path());
        assert_eq!(again.current().unwrap().generation.number, 1);
    }
}
