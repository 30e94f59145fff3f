//! Interrupts one action at every step, by a kill and by a power cut. The next agent run must reach
//! the same end state as an uninterrupted run.

use std::collections::BTreeSet;
use std::path::Path;

use machine_plan::action::Action;
use machine_plan::verdict::Verdict;

use super::disk::{self, AtPath, Tree};
use super::machine::{Agent, Moment, Outside, STATE, fail, units};
use super::scenes::Scene;
use super::{Proven, kind};
use crate::durable::steps;
use crate::host::systemd::tests::bench::Bench;
use crate::testing::cluster;

/// The state after the stage has settled.
#[derive(Debug, PartialEq)]
struct End {
    disk: Tree,
    outside: Outside,
    verdict: Verdict,
}

/// Runs all crash cases of a scenario and returns the matrix cells that they cover.
pub(super) async fn run(scene: &Scene, bench: &Bench) -> Proven {
    let (start, action) = come_to(scene, bench).await;
    // An uninterrupted run records every step and the expected end state.
    let agent = Agent::start(bench);
    steps::record(usize::MAX);
    agent.execute(&action).await;
    let taken = steps::recorded();
    let parts = parts(&action);
    assert_eq!(
        scene.steps,
        !taken.is_empty() || parts.len() > 1,
        "{taken:?}"
    );
    let done = Moment::look(bench, units(scene.stage)).await;
    same(scene, &done.disk, &disk::killed(&start.disk, &taken));
    let right = end(scene, bench, &agent).await;
    drop(agent);

    // Killed before the action.
    start.put(bench, units(scene.stage)).await;
    assert_eq!(
        next(scene, &Agent::start(bench)).await,
        Some(action.clone())
    );
    alike(&after(scene, bench).await, &right, "killed before the action");
    // Killed during and after the action.
    for count in 0..=taken.len() {
        start.put(bench, units(scene.stage)).await;
        let agent = Agent::start(bench);
        steps::record(count);
        let _ = agent.node.execute(&agent.entry, &action).await;
        let taken = steps::recorded();
        drop(agent);
        same(
            scene,
            &disk::read(&disk::roots()),
            &disk::killed(&start.disk, &taken),
        );
        let when = format!("killed after step {count}, {:?}", taken.last());
        alike(&after(scene, bench).await, &right, &when);
    }
    for part in &parts {
        start.put(bench, units(scene.stage)).await;
        Agent::start(bench).execute(part).await;
        alike(
            &after(scene, bench).await,
            &right,
            &format!("killed after {part}"),
        );
    }

    // A power cut clears `/run`. On a machined image it also clears `/etc`.
    let last = disk::cut(&start.disk, &taken);
    if matches!(scene.kind, "WriteFile" | "IssueLeaf") {
        assert_eq!(last.len(), 1, "a written file must survive a power cut");
    }
    let mut ways: BTreeSet<Tree> = last.clone();
    for count in 0..taken.len() {
        ways.extend(disk::cut(&start.disk, &taken[..count]));
    }
    let mut tried = BTreeSet::new();
    for gone in [&["/run"][..], &["/run", "/etc"]] {
        let booted = |tree: &Tree| {
            let stays = |path: &Path| !gone.iter().any(|folder| path.starts_with(folder));
            let left = tree.iter().filter(|(path, _)| stays(path));
            left.map(|(path, kept)| (path.clone(), kept.clone()))
                .collect::<Tree>()
        };
        let last: BTreeSet<Tree> = last.iter().map(booted).collect();
        let (right, _) = after_boot(scene, bench, booted(&start.disk)).await;
        let trees: BTreeSet<Tree> = ways.iter().map(booted).collect();
        for tree in trees.into_iter().filter(|tree| tried.insert(tree.clone())) {
            let lasts = scene.lasts && last.contains(&tree);
            let (end, again) = after_boot(scene, bench, tree.clone()).await;
            alike(
                &end,
                &right,
                &format!("power cut with this disk state: {:#?}", names(&tree)),
            );
            if lasts && gone.len() == 1 {
                assert!(!again, "{} did not survive the power cut: {:?}", scene.kind, names(&tree));
            }
        }
    }
    [true, scene.steps, true, true, scene.steps, true]
}

/// Runs the agent until the scenario's action is the next one planned.
async fn come_to(scene: &Scene, bench: &Bench) -> (Moment, Action) {
    let empty = Moment {
        disk: Tree::new(),
        outside: Outside::fresh(),
    };
    empty.put(bench, units(scene.stage)).await;
    drop(cluster::enrolled(Path::new(STATE), &(scene.document)()));
    let agent = Agent::start(bench);
    (scene.prepare)(&agent);
    if let Some(unit) = scene.runs {
        bench.systemd.start(unit).await.unwrap();
    }
    if scene.fails.is_some() || scene.changes.is_some() {
        agent.settle(scene.stage, scene.played).await;
    }
    if let Some(unit) = scene.fails {
        fail(bench, unit).await;
    }
    if let Some(changes) = scene.changes {
        changes();
    }
    for _ in 0..40 {
        match next(scene, &agent).await {
            Some(action) if kind(&action) == scene.kind => {
                return (Moment::look(bench, units(scene.stage)).await, action);
            }
            Some(action) => agent.execute(&action).await,
            None => break,
        }
    }
    let last = agent.look(scene.stage, scene.played).await;
    panic!("{} is never planned: {last:?}", scene.kind);
}

async fn next(scene: &Scene, agent: &Agent) -> Option<Action> {
    let actions = agent.plan(scene.stage, scene.played).await;
    actions.into_iter().next()
}

async fn end(scene: &Scene, bench: &Bench, agent: &Agent) -> End {
    let verdict = agent.settle(scene.stage, scene.played).await;
    let moment = Moment::look(bench, units(scene.stage)).await;
    End {
        disk: shown(scene, moment.disk),
        outside: moment.outside,
        verdict,
    }
}

/// Starts a new agent on the current state and lets it settle.
async fn after(scene: &Scene, bench: &Bench) -> End {
    end(scene, bench, &Agent::start(bench)).await
}

/// Boots from `disk` and lets the agent settle. Also returns whether the action was planned again.
async fn after_boot(scene: &Scene, bench: &Bench, disk: Tree) -> (End, bool) {
    let outside = Outside::fresh();
    Moment { disk, outside }
        .put(bench, units(scene.stage))
        .await;
    let agent = Agent::start(bench);
    let planned = agent.plan(scene.stage, scene.played).await;
    let again = match scene.kind {
        // Other actions of the same kind may still be pending.
        "WriteFile" | "IssueLeaf" => false,
        kind_of => planned.iter().any(|action| kind(action) == kind_of),
    };
    (end(scene, bench, &agent).await, again)
}

/// Returns the partial forms of an action that has several steps but does not write to the disk.
fn parts(action: &Action) -> Vec<Action> {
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
fn alike(is: &End, right: &End, when: &str) {
    assert_eq!(names(&is.disk), names(&right.disk), "{when}");
    assert_eq!(is.outside, right.outside, "{when}");
    assert_eq!(is.verdict, right.verdict, "{when}");
    let differ = is
        .disk
        .iter()
        .filter(|one| !right.disk.iter().any(|r| r == *one));
    let differ: Vec<_> = differ.map(|(path, _)| path).collect();
    assert!(differ.is_empty(), "{differ:?} {when}");
}

fn same(scene: &Scene, is: &Tree, expected: &Tree) {
    let (is, expected) = (shown(scene, is.clone()), shown(scene, expected.clone()));
    assert_eq!(names(&is), names(&expected));
    assert!(is == expected, "file contents differ");
}

/// Removes what cannot be compared: random file contents, the restore job's input (read only
/// together with a job), and partly written marker files. Those have a temporary name, are never
/// read, and disappear at reboot.
fn shown(scene: &Scene, mut tree: Tree) -> Tree {
    tree.retain(|path, _| !(path.starts_with("/run/machined") && is_being_written(path)));
    for path in ["/run/machined/etcd-restore", "/run/machined"] {
        tree.remove(Path::new(path));
    }
    for kept in tree.values_mut().filter(|_| scene.random) {
        if let AtPath::File(_, bytes) = kept {
            bytes.clear();
        }
    }
    tree
}

fn is_being_written(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with('.') && name.ends_with(".new")
}

fn names(tree: &Tree) -> Vec<String> {
    let shown = |(path, kept): (&std::path::PathBuf, &AtPath)| match kept {
        AtPath::File(mode, bytes) => format!("{} {mode:o} {}", path.display(), bytes.len()),
        AtPath::Folder(mode) => format!("{}/ {mode:o}", path.display()),
        AtPath::Link(to) => format!("{} -> {}", path.display(), to.display()),
    };
    tree.iter().map(shown).collect()
}
