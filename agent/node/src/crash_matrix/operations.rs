//! Tests a crash after every disk step of a machine operation, from writing its record to calling
//! logind, and of cancelling it.

use std::path::Path;

use machine_plan::operation::{MachineOperation, MachineOperationKind};
use machine_plan::provision::reset::ExtraWipeTargets;
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::stage::Stage;

use super::disk::{self, Tree};
use super::machine::{self, Agent, STATE};
use crate::durable::steps;
use crate::host::systemd::tests::bench::{Behaviour, Bench};
use crate::testing::cluster;

const UNITS: [&str; 4] = [
    "machined-release@start.service",
    "machined-release@stay.service",
    "machined-reset@start.service",
    "machined-reset@stay.service",
];

/// Submits the operation, if one is given, and executes its actions until one fails. Stops before
/// the first action that matches `until`.
async fn run_operation(
    agent: &Agent,
    operation: Option<&MachineOperation>,
    until: fn(&Action) -> bool,
) {
    if let Some(operation) = operation {
        agent.node.operations.submit(operation.clone()).unwrap();
    }
    for _ in 0..10 {
        for action in agent.plan(Stage::Order, |_, _| {}).await {
            if until(&action) || agent.node.execute(&agent.entry, &action).await.is_err() {
                return;
            }
        }
    }
}

/// Restores this disk state, runs a new agent, and returns its requests to systemd.
async fn requests_after_restart(bench: &Bench, tree: &Tree) -> Vec<String> {
    disk::restore(&disk::roots(), tree);
    bench.take_requests();
    let agent = Agent::start(bench);
    if agent.node.operations.has_open_or_pending_operation() {
        run_operation(&agent, None, |_| false).await;
    }
    bench.take_requests()
}

fn after_reboot(tree: &Tree) -> Tree {
    let mut tree = tree.clone();
    tree.retain(|path, _| !path.starts_with("/run") && !path.starts_with("/etc"));
    tree
}

fn test_crash_at_every_step(kind: MachineOperationKind, expected: &'static [&'static str]) {
    machine::run_isolated(Bench::scripted, async move |bench| {
        bench.write(&UNITS.map(|unit| (unit, Behaviour::Works)));
        drop(cluster::enrolled(Path::new(STATE), &machine::document()));
        crate::durable::make_directories(Path::new(crate::paths::PER_BOOT_NOTES_DIR)).unwrap();
        let survives_reboot = matches!(kind, MachineOperationKind::Reset(_));
        let operation = MachineOperation {
            id: "o".to_owned(),
            verb: kind,
            drain_seconds: 60,
            ..MachineOperation::default()
        };
        let start = disk::read(&disk::roots());
        let assert_all_or_nothing = |requests: &[String], must: Option<bool>, when: &str| {
            assert!(
                requests == expected || requests.is_empty(),
                "{when}: {requests:?}"
            );
            assert!(
                must.is_none_or(|must| must != requests.is_empty()),
                "{when}: {requests:?}"
            );
        };

        // The request is acknowledged once its record is written.
        steps::record(usize::MAX);
        Agent::start(&bench)
            .node
            .operations
            .submit(operation.clone())
            .unwrap();
        let written = steps::recorded().len();
        disk::restore(&disk::roots(), &start);
        steps::record(usize::MAX);
        run_operation(&Agent::start(&bench), Some(&operation), |_| false).await;
        let taken = steps::recorded();
        assert_eq!(bench.take_requests(), expected);
        let mut seen = std::collections::BTreeSet::new();
        for count in 0..=taken.len() {
            let (acknowledged, when) =
                (count >= written, format!("after step {count} of {taken:?}"));
            assert_all_or_nothing(
                &requests_after_restart(&bench, &disk::after_kill(&start, &taken[..count])).await,
                acknowledged.then_some(true),
                &when,
            );
            for tree in disk::after_power_cut(&start, &taken[..count])
                .iter()
                .map(after_reboot)
            {
                if seen.insert((acknowledged, tree.clone())) {
                    assert_all_or_nothing(
                        &requests_after_restart(&bench, &tree).await,
                        (acknowledged || !survives_reboot).then_some(survives_reboot),
                        &when,
                    );
                }
            }
        }

        // Cancel the operation before its last step.
        disk::restore(&disk::roots(), &start);
        let agent = Agent::start(&bench);
        run_operation(&agent, Some(&operation), |action| {
            matches!(action, Action::GoDown { .. })
        })
        .await;
        let before = disk::read(&disk::roots());
        steps::record(usize::MAX);
        agent.node.cancel_operation("o", "by a test").await.unwrap();
        let taken = steps::recorded();
        let undone: Vec<_> = expected[..expected.len() - 1]
            .iter()
            .map(|unit| unit.replace("@start", "@stay"))
            .collect();
        assert_eq!(bench.take_requests(), undone);
        assert!(
            agent
                .node
                .execute(
                    &agent.entry,
                    &Action::GoDown {
                        order: "o".to_owned()
                    }
                )
                .await
                .is_err()
        );
        for count in 0..=taken.len() {
            let (must, when) = (
                (count == taken.len()).then_some(false),
                format!("cancelled, after step {count} of {taken:?}"),
            );
            assert_all_or_nothing(
                &requests_after_restart(&bench, &disk::after_kill(&before, &taken[..count])).await,
                must,
                &when,
            );
            for tree in disk::after_power_cut(&before, &taken[..count]) {
                assert_all_or_nothing(
                    &requests_after_restart(&bench, &after_reboot(&tree)).await,
                    must,
                    &when,
                );
            }
        }
    });
}

fn upgrade_to(number: &str) -> MachineOperationKind {
    MachineOperationKind::Upgrade {
        version: number.parse().unwrap(),
        works: Default::default(),
    }
}

#[test]
fn reboot_resumes_after_kill_but_not_after_power_cut() {
    test_crash_at_every_step(MachineOperationKind::Reboot, &["reboot"]);
}

#[test]
fn shutdown_resumes_after_kill_but_not_after_power_cut() {
    test_crash_at_every_step(MachineOperationKind::Shutdown, &["power off"]);
}

#[test]
fn upgrade_or_rollback_resumes_after_kill_but_not_after_power_cut() {
    test_crash_at_every_step(
        upgrade_to("1.2.0"),
        &["machined-release@start.service", "reboot"],
    );
}

#[test]
fn reset_resumes_after_kill_or_power_cut() {
    test_crash_at_every_step(
        MachineOperationKind::Reset(ExtraWipeTargets {
            etcd: true,
            ..ExtraWipeTargets::default()
        }),
        &["machined-reset@start.service", "reboot"],
    );
}

#[test]
fn upgrade_is_cancelled_without_reboot_if_next_boot_cannot_be_prepared() {
    machine::run_isolated(Bench::scripted, async move |bench| {
        bench.write(&[(UNITS[0], Behaviour::Fails), (UNITS[1], Behaviour::Works)]);
        drop(cluster::enrolled(Path::new(STATE), &machine::document()));
        let agent = Agent::start(&bench);
        let operation = MachineOperation {
            verb: upgrade_to("1.2.0"),
            drain_seconds: 60,
            ..MachineOperation::default()
        };
        run_operation(&agent, Some(&operation), |_| false).await;
        assert_eq!(bench.take_requests(), UNITS[..2]);
        assert!(
            !agent.node.operations.has_open_or_pending_operation()
                && !Agent::start(&bench)
                    .node
                    .operations
                    .has_open_or_pending_operation()
        );
    });
}
