//! Interrupts one action at every step, by a kill and by a power cut. The next agent run must reach
//! the same end state as an uninterrupted run.

use std::collections::BTreeSet;
use std::path::Path;

use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::verdict::Verdict;

use super::disk::{self, Inode, Tree};
use super::machine::{Agent, MachineSnapshot, STATE, SystemState, fail, units};
use super::scenarios::Scenario;
use super::{TestedCells, kind};
use crate::durable::steps;
use crate::host::systemd::tests::bench::Bench;
use crate::testing::cluster;

/// The state after the stage has settled.
#[derive(Debug, PartialEq)]
struct EndState {
    disk: Tree,
    outside: SystemState,
    verdict: Verdict,
}

/// Runs all crash cases of a scenario and returns the matrix cells that they cover.
pub(super) async fn run(scenario: &Scenario, bench: &Bench) -> TestedCells {
    let (start, action) = advance_to_action(scenario, bench).await;
    // An uninterrupted run records every step and the expected end state.
    let agent = Agent::start(bench);
    steps::record(usize::MAX);
    agent.execute(&action).await;
    let recorded = steps::recorded();
    let parts = partial_actions(&action);
    assert_eq!(
        scenario.has_steps,
        !recorded.is_empty() || parts.len() > 1,
        "{recorded:?}"
    );
    let done = MachineSnapshot::capture(bench, units(scenario.stage)).await;
    assert_same_tree(
        scenario,
        &done.disk,
        &disk::after_kill(&start.disk, &recorded),
    );
    let expected = settle_to_end_state(scenario, bench, &agent).await;
    drop(agent);

    // Killed before the action.
    start.restore(bench, units(scenario.stage)).await;
    assert_eq!(
        next_action(scenario, &Agent::start(bench)).await,
        Some(action.clone())
    );
    assert_same_end_state(
        &after_restart(scenario, bench).await,
        &expected,
        "killed before the action",
    );
    // Killed during and after the action.
    for count in 0..=recorded.len() {
        start.restore(bench, units(scenario.stage)).await;
        let agent = Agent::start(bench);
        steps::record(count);
        let _ = agent.node.execute(&agent.entry, &action).await;
        let recorded = steps::recorded();
        drop(agent);
        assert_same_tree(
            scenario,
            &disk::read(&disk::roots()),
            &disk::after_kill(&start.disk, &recorded),
        );
        let when = format!("killed after step {count}, {:?}", recorded.last());
        assert_same_end_state(&after_restart(scenario, bench).await, &expected, &when);
    }
    for part in &parts {
        start.restore(bench, units(scenario.stage)).await;
        Agent::start(bench).execute(part).await;
        assert_same_end_state(
            &after_restart(scenario, bench).await,
            &expected,
            &format!("killed after {part}"),
        );
    }

    // A power cut clears `/run`. On a machined image it also clears `/etc`.
    let last = disk::after_power_cut(&start.disk, &recorded);
    if matches!(scenario.kind, "WriteFile" | "IssueLeaf") {
        assert_eq!(last.len(), 1, "a written file must survive a power cut");
    }
    let mut crash_states: BTreeSet<Tree> = last.clone();
    for count in 0..recorded.len() {
        crash_states.extend(disk::after_power_cut(&start.disk, &recorded[..count]));
    }
    let mut tried = BTreeSet::new();
    for cleared in [&["/run"][..], &["/run", "/etc"]] {
        let booted = |tree: &Tree| {
            let stays = |path: &Path| !cleared.iter().any(|folder| path.starts_with(folder));
            let left = tree.iter().filter(|(path, _)| stays(path));
            left.map(|(path, entry)| (path.clone(), entry.clone()))
                .collect::<Tree>()
        };
        let last: BTreeSet<Tree> = last.iter().map(booted).collect();
        let (expected, _) = after_boot(scenario, bench, booted(&start.disk)).await;
        let trees: BTreeSet<Tree> = crash_states.iter().map(booted).collect();
        for tree in trees.into_iter().filter(|tree| tried.insert(tree.clone())) {
            let must_survive = scenario.survives_power_cut && last.contains(&tree);
            let (end, planned_again) = after_boot(scenario, bench, tree.clone()).await;
            assert_same_end_state(
                &end,
                &expected,
                &format!("power cut with this disk state: {:#?}", listing(&tree)),
            );
            if must_survive && cleared.len() == 1 {
                assert!(
                    !planned_again,
                    "{} did not survive the power cut: {:?}",
                    scenario.kind,
                    listing(&tree)
                );
            }
        }
    }
    [
        true,
        scenario.has_steps,
        true,
        true,
        scenario.has_steps,
        true,
    ]
}

/// Runs the agent until the scenario's action is the next one planned.
async fn advance_to_action(scenario: &Scenario, bench: &Bench) -> (MachineSnapshot, Action) {
    let empty = MachineSnapshot {
        disk: Tree::new(),
        system: SystemState::fresh(),
    };
    empty.restore(bench, units(scenario.stage)).await;
    drop(cluster::enrolled(Path::new(STATE), &(scenario.document)()));
    let agent = Agent::start(bench);
    (scenario.prepare)(&agent);
    if let Some(unit) = scenario.running_unit {
        bench.systemd.start(unit).await.unwrap();
    }
    if scenario.failing_unit.is_some() || scenario.change_after_settling.is_some() {
        agent
            .settle(scenario.stage, scenario.mock_observations)
            .await;
    }
    if let Some(unit) = scenario.failing_unit {
        fail(bench, unit).await;
    }
    if let Some(changes) = scenario.change_after_settling {
        changes();
    }
    for _ in 0..40 {
        match next_action(scenario, &agent).await {
            Some(action) if kind(&action) == scenario.kind => {
                return (
                    MachineSnapshot::capture(bench, units(scenario.stage)).await,
                    action,
                );
            }
            Some(action) => agent.execute(&action).await,
            None => break,
        }
    }
    let last = agent
        .stage_verdict(scenario.stage, scenario.mock_observations)
        .await;
    panic!("{} is never planned: {last:?}", scenario.kind);
}

async fn next_action(scenario: &Scenario, agent: &Agent) -> Option<Action> {
    let actions = agent.plan(scenario.stage, scenario.mock_observations).await;
    actions.into_iter().next()
}

async fn settle_to_end_state(scenario: &Scenario, bench: &Bench, agent: &Agent) -> EndState {
    let verdict = agent
        .settle(scenario.stage, scenario.mock_observations)
        .await;
    let moment = MachineSnapshot::capture(bench, units(scenario.stage)).await;
    EndState {
        disk: comparable(scenario, moment.disk),
        outside: moment.system,
        verdict,
    }
}

/// Starts a new agent on the current state and lets it settle.
async fn after_restart(scenario: &Scenario, bench: &Bench) -> EndState {
    settle_to_end_state(scenario, bench, &Agent::start(bench)).await
}

/// Boots from `disk` and lets the agent settle. Also returns whether the action was planned again.
async fn after_boot(scenario: &Scenario, bench: &Bench, disk: Tree) -> (EndState, bool) {
    let outside = SystemState::fresh();
    MachineSnapshot {
        disk,
        system: outside,
    }
    .restore(bench, units(scenario.stage))
    .await;
    let agent = Agent::start(bench);
    let planned = agent.plan(scenario.stage, scenario.mock_observations).await;
    let planned_again = match scenario.kind {
        // Other actions of the same kind may still be pending.
        "WriteFile" | "IssueLeaf" => false,
        kind_of => planned.iter().any(|action| kind(action) == kind_of),
    };
    (
        settle_to_end_state(scenario, bench, &agent).await,
        planned_again,
    )
}

/// Returns the partial forms of an action that has several steps but does not write to the disk.
fn partial_actions(action: &Action) -> Vec<Action> {
    let Action::SetRoutes { add, remove } = action else {
        return Vec::new();
    };
    let upto = |count: usize| Action::SetRoutes {
        add: add[..count].to_vec(),
        remove: remove.clone(),
    };
    (1..=add.len()).map(upto).collect()
}

// Trees are large, so only the differences are printed.
fn assert_same_end_state(actual: &EndState, expected: &EndState, when: &str) {
    assert_eq!(listing(&actual.disk), listing(&expected.disk), "{when}");
    assert_eq!(actual.outside, expected.outside, "{when}");
    assert_eq!(actual.verdict, expected.verdict, "{when}");
    let differ = actual
        .disk
        .iter()
        .filter(|one| !expected.disk.iter().any(|r| r == *one));
    let differ: Vec<_> = differ.map(|(path, _)| path).collect();
    assert!(differ.is_empty(), "{differ:?} {when}");
}

fn assert_same_tree(scenario: &Scenario, actual: &Tree, expected: &Tree) {
    let (actual, expected) = (
        comparable(scenario, actual.clone()),
        comparable(scenario, expected.clone()),
    );
    assert_eq!(listing(&actual), listing(&expected));
    assert!(actual == expected, "file contents differ");
}

/// Removes what cannot be compared: random file contents, the restore job's input (read only
/// together with a job), and partly written marker files. Those have a temporary name, are never
/// read, and disappear at reboot.
fn comparable(scenario: &Scenario, mut tree: Tree) -> Tree {
    tree.retain(|path, _| !(path.starts_with("/run/machined") && is_temporary_file(path)));
    // This record contains the time of each manifest change.
    tree.remove(Path::new("/run/machined/static-pod-changes"));
    for path in ["/run/machined/etcd-restore", "/run/machined"] {
        tree.remove(Path::new(path));
    }
    for entry in tree.values_mut().filter(|_| scenario.random_output) {
        if let Inode::File(_, bytes) = entry {
            bytes.clear();
        }
    }
    tree
}

fn is_temporary_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with('.') && name.ends_with(".new")
}

fn listing(tree: &Tree) -> Vec<String> {
    let describe = |(path, entry): (&std::path::PathBuf, &Inode)| match entry {
        Inode::File(mode, bytes) => format!("{} {mode:o} {}", path.display(), bytes.len()),
        Inode::Directory(mode) => format!("{}/ {mode:o}", path.display()),
        Inode::Link(to) => format!("{} -> {}", path.display(), to.display()),
    };
    tree.iter().map(describe).collect()
}
