//! Prints the failed link and gateway checks on the console, because an operator may not be able to
//! reach the machine API of a machine that cannot reach its gateway.

use std::sync::Arc;
use std::time::Duration;

use machine_node::boot;
use machine_node::diagnostics::check::{FAILED, check_links_and_gateways};
use machine_node::ledger::Ledger;
use machined_proto::v1::HostCheck;

use crate::status::StatusBoard;

/// The delay before each check. It allows for DHCP, and for a switch port that runs spanning tree.
const CHECK_DELAY: Duration = Duration::from_secs(45);

/// Checks after startup and after a config change, and then for as long as the machine is not
/// settled or a check fails. A healthy machine sends no probes. Never returns.
pub async fn report_failed_checks(ledger: Arc<Ledger>, board: Arc<StatusBoard>) {
    let check = || {
        let entry = ledger.active_config();
        async move {
            let interfaces = entry
                .as_ref()
                .map(|entry| &entry.bundle.config.network().interfaces[..]);
            check_links_and_gateways(interfaces.unwrap_or_default()).await
        }
    };
    report_changes(&board, check, boot::write_to_consoles).await;
}

async fn report_changes<F: Future<Output = Vec<HostCheck>>>(
    board: &StatusBoard,
    check: impl Fn() -> F,
    print: impl Fn(&str),
) {
    let mut printed = Vec::new();
    loop {
        let generation = board.status().generation;
        tokio::time::sleep(CHECK_DELAY).await;
        let mut failed = check().await;
        failed.retain(|check| check.result == FAILED);
        for HostCheck {
            kind,
            target,
            message,
            next_step,
            ..
        } in failed.iter().filter(|check| !printed.contains(*check))
        {
            print(&format!(
                "machined: network check failed: {kind} {target}: {message}\n  next: {next_step}"
            ));
        }
        if failed.is_empty() {
            if !printed.is_empty() {
                print("machined: the link and gateway checks pass again");
            }
            // The generation is 0 in maintenance mode, in which the machine is never settled.
            board
                .wait_for_status(|status| {
                    status.generation != generation || generation != 0 && !status.settled
                })
                .await;
        }
        printed = failed;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failure_is_printed_once_and_probes_stop_when_it_clears() {
        let (runs, lines) = (Cell::new(0), RefCell::new(Vec::new()));
        let check = || {
            runs.set(runs.get() + 1);
            let result = if runs.get() <= 3 { FAILED } else { "ok" }.to_owned();
            std::future::ready(vec![HostCheck {
                result,
                ..HostCheck::default()
            }])
        };
        let board = StatusBoard::default();
        let report = report_changes(&board, check, |line| {
            lines.borrow_mut().push(line.to_owned())
        });
        assert!(
            tokio::time::timeout(CHECK_DELAY * 100, report)
                .await
                .is_err()
        );
        let lines = lines.into_inner();
        assert_eq!((runs.get(), lines.len()), (4, 2), "{lines:?}");
        assert!(lines[0].contains("check failed") && lines[1].contains("pass again"));
    }
}
