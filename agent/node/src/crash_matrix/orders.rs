//! Tests a crash after every disk step of a machine operation, from writing its record to calling
//! logind, and of canceling it.

use std::path::Path;

use machine_plan::action::Action;
use machine_plan::machine_order::{MachineOrder, MachineVerb};
use machine_plan::reset::Wipe;
use machine_plan::stages::Stage;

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
async fn carry_out(agent: &Agent, order: Option<&MachineOrder>, until: fn(&Action) -> bool) {
    if let Some(order) = order {
        agent.node.orders.give(order.clone()).unwrap();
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
async fn found(bench: &Bench, tree: &Tree) -> Vec<String> {
    disk::put(&disk::roots(), tree);
    bench.asked();
    let agent = Agent::start(bench);
    if agent.node.orders.in_progress() {
        carry_out(&agent, None, |_| false).await;
    }
    bench.asked()
}

fn booted(tree: &Tree) -> Tree {
    let mut tree = tree.clone();
    tree.retain(|path, _| !path.starts_with("/run") && !path.starts_with("/etc"));
    tree
}

fn tried(verb: MachineVerb, expected: &'static [&'static str]) {
    machine::alone(Bench::scripted, async move |bench| {
        bench.write(&UNITS.map(|unit| (unit, Behaviour::Works)));
        drop(cluster::enrolled(Path::new(STATE), &machine::document()));
        crate::durable::make_directories(Path::new(crate::paths::NOTES)).unwrap();
        let lasts = matches!(verb, MachineVerb::Reset(_));
        let order = MachineOrder {
            id: "o".to_owned(),
            verb,
            drain_seconds: 60,
            ..MachineOrder::default()
        };
        let start = disk::read(&disk::roots());
        let whole_or_not = |asked: &[String], must: Option<bool>, when: &str| {
            assert!(asked == expected || asked.is_empty(), "{when}: {asked:?}");
            assert!(
                must.is_none_or(|must| must != asked.is_empty()),
                "{when}: {asked:?}"
            );
        };

        // The request is acknowledged once its record is written.
        steps::record(usize::MAX);
        Agent::start(&bench)
            .node
            .orders
            .give(order.clone())
            .unwrap();
        let written = steps::recorded().len();
        disk::put(&disk::roots(), &start);
        steps::record(usize::MAX);
        carry_out(&Agent::start(&bench), Some(&order), |_| false).await;
        let taken = steps::recorded();
        assert_eq!(bench.asked(), expected);
        let mut seen = std::collections::BTreeSet::new();
        for count in 0..=taken.len() {
            let (answered, when) = (count >= written, format!("after step {count} of {taken:?}"));
            whole_or_not(
                &found(&bench, &disk::killed(&start, &taken[..count])).await,
                answered.then_some(true),
                &when,
            );
            for tree in disk::cut(&start, &taken[..count]).iter().map(booted) {
                if seen.insert((answered, tree.clone())) {
                    whole_or_not(
                        &found(&bench, &tree).await,
                        (answered || !lasts).then_some(lasts),
                        &when,
                    );
                }
            }
        }

        // Cancel the operation before its last step.
        disk::put(&disk::roots(), &start);
        let agent = Agent::start(&bench);
        carry_out(&agent, Some(&order), |action| {
            matches!(action, Action::GoDown { .. })
        })
        .await;
        let before = disk::read(&disk::roots());
        steps::record(usize::MAX);
        agent.node.call_off("o", "by a test").await.unwrap();
        let taken = steps::recorded();
        let undone: Vec<_> = expected[..expected.len() - 1]
            .iter()
            .map(|unit| unit.replace("@start", "@stay"))
            .collect();
        assert_eq!(bench.asked(), undone);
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
                format!("canceled, after step {count} of {taken:?}"),
            );
            whole_or_not(
                &found(&bench, &disk::killed(&before, &taken[..count])).await,
                must,
                &when,
            );
            for tree in disk::cut(&before, &taken[..count]) {
                whole_or_not(&found(&bench, &booted(&tree)).await, must, &when);
            }
        }
    });
}

fn version(number: &str) -> MachineVerb {
    MachineVerb::Upgrade {
        version: number.parse().unwrap(),
        works: Default::default(),
    }
}

#[test]
fn reboot() {
    tried(MachineVerb::Reboot, &["reboot"]);
}

#[test]
fn shutdown() {
    tried(MachineVerb::Shutdown, &["power off"]);
}

#[test]
fn upgrade_or_rollback() {
    tried(
        version("1.2.0"),
        &["machined-release@start.service", "reboot"],
    );
}

#[test]
fn reset() {
    tried(
        MachineVerb::Reset(Wipe {
            etcd: true,
            ..Wipe::default()
        }),
        &["machined-reset@start.service", "reboot"],
    );
}

#[test]
fn a_next_start_that_cannot_be_prepared_is_taken_back_and_the_machine_stays() {
    machine::alone(Bench::scripted, async move |bench| {
        bench.write(&[(UNITS[0], Behaviour::Fails), (UNITS[1], Behaviour::Works)]);
        drop(cluster::enrolled(Path::new(STATE), &machine::document()));
        let agent = Agent::start(&bench);
        let order = MachineOrder {
            verb: version("1.2.0"),
            drain_seconds: 60,
            ..MachineOrder::default()
        };
        carry_out(&agent, Some(&order), |_| false).await;
        assert_eq!(bench.asked(), UNITS[..2]);
        assert!(
            !agent.node.orders.in_progress() && !Agent::start(&bench).node.orders.in_progress()
        );
    });
}
