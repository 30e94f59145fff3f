//! Generates `docs/crash-matrix.md` from the rows of the matrix.

use std::fmt::Write;
use std::path::Path;

use super::rows;

/// The matrix row of one effect.
pub(super) struct Row {
    pub(super) object: &'static str,
    pub(super) cells: [Cell; 6],
    pub(super) tests: Vec<Test>,
}

impl Row {
    pub(super) fn new(object: &'static str, cells: [Cell; 6], tests: &[Test]) -> Self {
        Self {
            object,
            cells,
            tests: tests.to_vec(),
        }
    }
}

/// The evidence that the agent recovers from a crash at one point of an effect.
#[derive(Clone, Copy)]
pub(super) enum Cell {
    /// The row's tests crash the agent at this point.
    Green,
    /// Recovery is argued instead of tested.
    Rule(&'static Why),
}

/// The argument why a crash point needs no test of its own.
pub(super) struct Why {
    word: &'static str,
    text: &'static str,
    tests: &'static [Test],
}

/// The file and function name of a test.
#[derive(Clone, Copy)]
pub(super) struct Test {
    file: &'static str,
    name: &'static str,
}

const fn test(file: &'static str, name: &'static str) -> Test {
    Test { file, name }
}

const KILLS: Test = test(
    "qemu-tests/tests/netns_long_kills.rs",
    "joins_survive_kills_and_power_cuts",
);
const THREE: Test = test(
    "agent/node/src/etcd/cluster/real.rs",
    "three_members_come_together_under_kills_and_a_wiped_one_comes_back",
);

pub(super) const ONE_STEP: &Why = &Why {
    word: "atomic",
    text: "The change is a single system call or request. It either happens or does not, and the neighboring cells cover both cases.",
    tests: &[],
};

pub(super) const API: &Why = &Why {
    word: "API server",
    text: "The API server acknowledges a change only after etcd has synced it to its log. This machine \
     stores nothing about the change, and the next reconcile pass queries the API. A power cut is \
     therefore equivalent to killing the agent. Acknowledged changes survive even if this \
     machine runs the only etcd member.",
    tests: &[KILLS],
};

pub(super) const CLUSTER: &Why = &Why {
    word: "etcd membership",
    text: "A membership change is one entry in etcd's log, which a quorum syncs before it is \
     acknowledged. This machine stores nothing about the change, and the next reconcile pass \
     queries a voting member. A power cut is therefore equivalent to killing the agent.",
    tests: &[KILLS, THREE],
};

pub(super) const TURN: &Why = &Why {
    word: "lock key",
    text: "The maintenance lock is one etcd key. It is changed by a compare-and-swap transaction, which \
     a quorum syncs before it is acknowledged. This machine stores nothing about the lock, and \
     the next reconcile pass reads it with a quorum read. A power cut is therefore equivalent to \
     killing the agent, and a delayed request cannot change a lock that was acquired since.",
    tests: &[],
};

pub(super) const LEASE: &Why = &Why {
    word: "lease",
    text: "One request changes the node, between two requests that acquire and release the controller \
     manager's lease. A crash between them leaves this machine holding the lease. The next run of \
     the agent acquires it again; otherwise it expires after 15 s.",
    tests: &[test(
        "agent/node/src/kube/leases/tests.rs",
        "a_lease_is_taken_from_nobody",
    )],
};

pub(super) const ELECTION: &Why = &Why {
    word: "election",
    text: "The leader is elected by the voters and is not stored. A transfer that does not finish \
     within etcd's election timeout leaves the leader unchanged. A power cut during the effect is \
     therefore an ordinary power cut of the leader or of a follower.",
    tests: &[],
};

pub(super) const NOBODY: &Why = &Why {
    word: "not planned",
    text: "No stage currently plans this effect. systemd can reload its unit files any number of times, and a reload leaves nothing that survives a reboot.",
    tests: RELOADS,
};

pub(super) const LINK: &Why = &Why {
    word: "file removed last",
    text: "The interface is deleted before the file that created it. As long as the file exists, the next run removes both. After a reboot, neither exists.",
    tests: LINKS,
};

pub(super) const LINKS: &[Test] = &[
    test(
        "agent/node/src/network/links.rs",
        "an_interface_that_was_made_goes_and_may_be_gone_already",
    ),
    test(
        "agent/plan/src/stages/host/tests.rs",
        "an_interface_that_was_made_goes_before_the_file_that_makes_it",
    ),
];

pub(super) const MEMORY: &Why = &Why {
    word: "memory",
    text: "The effect only adds an event, which the agent keeps in memory. The next run reports the event again.",
    tests: SERVING,
};

pub(super) const WHOLE: &Why = &Why {
    word: "all or nothing",
    text: "The agent only starts the backup, and a systemd unit does the work. An incomplete backup has \
     a temporary name, and the next run deletes it. A backup counts only once it is verified, \
     and its metadata is written last. If the machine that was due to take the backup is gone, it \
     does not block the others.",
    tests: BACKUPS,
};

pub(super) const BACKUPS: &[Test] = &[
    test(
        "agent/node/src/etcd/backup/tests.rs",
        "what_was_cut_short_is_no_copy",
    ),
    test(
        "agent/plan/src/backup/tests.rs",
        "only_one_takes_it_at_a_time",
    ),
];

pub(super) const LEAVE: &Why = &Why {
    word: "repeated",
    text: "The drain precedes a kubelet restart, which stays planned until it has happened. The next run evicts the remaining pods and removes the cordon.",
    tests: DRAINS,
};

pub(super) const ORDER: &Why = &Why {
    word: "operation",
    text: "The steps of an operation are not stored. The next run of the agent finds the operation's \
     record and repeats all steps. The steps are tested together; see the table of operations.",
    tests: &[],
};

const fn of_order(name: &'static str) -> Test {
    test("agent/node/src/crash_matrix/operations.rs", name)
}

pub(super) const GOING_DOWN: &[Test] = &[
    of_order("reboot_resumes_after_kill_but_not_after_power_cut"),
    of_order("shutdown_resumes_after_kill_but_not_after_power_cut"),
    of_order("upgrade_or_rollback_resumes_after_kill_but_not_after_power_cut"),
    of_order("reset_resumes_after_kill_or_power_cut"),
];

pub(super) const DRAINS: &[Test] = &[
    test(
        "agent/plan/src/stages/node/tests.rs",
        "pods_leave_before_processors_are_given_out_anew",
    ),
    test(
        "agent/node/src/kube/drain/tests.rs",
        "pods_are_evicted_until_none_is_left",
    ),
];

pub(super) const SERVING: &[Test] = &[test(
    "agent/node/src/kube/tests/real/serving.rs",
    "a_kubelet_is_given_its_own_names_and_no_others",
)];

pub(super) const RELOADS: &[Test] = &[test(
    "agent/node/src/host/systemd/tests/scenarios.rs",
    "changed_unit_files_count_after_one_reload",
)];
pub(super) const OBJECTS: &[Test] = &[real("objects")];
pub(super) const NODES: &[Test] = &[real("this_machines_node")];
pub(super) const MEMBERS: &[Test] = &[test(
    "agent/node/src/etcd/cluster/real/matrix.rs",
    "what_is_asked_of_the_cluster_ends_at_any_step",
)];

/// The membership test with three members.
pub(super) const LEADER: &[Test] = &[THREE];

/// Refers to a scenario's test against the scripted systemd.
pub(super) const fn scripted(name: &'static str) -> Test {
    test("agent/node/src/crash_matrix/scenes.rs", name)
}

/// Refers to a test against real programs.
pub(super) const fn real(name: &'static str) -> Test {
    test("agent/node/src/crash_matrix/real.rs", name)
}

const INTRODUCTION: &str = "\
# Crash matrix

<!-- Made from the rows in agent/node/src/crash_matrix.rs; a test compares it.
     To rewrite it: UPDATE=1 cargo nextest run -p machine-node -->

Every effect that the agent can have, ended at any moment: its process killed, or the power cut, before
it, in the middle of it, and after it when nothing has been said of it yet. What has to hold: the next
run of the agent looks, plans, acts, and the end is what it would have been; before it, the same effect
is planned again; what was acknowledged as lasting is not done a second time after a power cut.

*green*: the tests named in the last column have ended the effect there and compared the end: all files
and their modes below `/etc`, `/run` and `/var/lib`, the hostname, our routes, the units' states, and
what the stage says. Left out is a note in `/run/machined` that was being written: nothing reads it, and
it goes with the boot. Other words are rules, below.
";

const HOW: &str = "
## How it is tried

- The real planner comes to the effect by itself, from a real look; the real adapter carries it out, in
  a mount, network and hostname namespace of its own. systemd is a script that is held to systemd's own
  behaviour by the same scenarios on both; the rows of units are tried on systemd itself as well. What
  other machines would say is played. The rows of etcd and of the API are tried on real etcd and on a
  real API server.
- *Killed*: the effect is really carried out up to each of its steps on the disk, one after the other,
  and nothing after it. Steps are those of `agent/node/src/durable.rs`, through which the agent does
  all that it does to files; that none is missing is checked against the folders themselves.
- *Power cut*: from the same steps, all that the disk may have then. Each name that was made, renamed or
  removed is there or not, each for itself, unless its folder was synced later; bytes are there, half
  there or missing, unless their file was synced later. `/run` is empty, units are stopped, routes and
  the hostname are gone; `/etc` is tried both as lasting and as empty, which it is on a machine of ours.

What this does not show: a disk that says it has synced and has not; bytes that change later by
themselves; a file system that does half of a rename, or loses a name although its folder was synced.
Two crashes in a row are tried only by chance, in the tests that kill at random.
";

const STARTS: Test = test(
    "agent/node/src/upgrade/boot_loader.rs",
    "whenever_the_power_goes_one_whole_system_starts",
);
const TWICE: Test = test(
    "agent/node/src/upgrade/boot_loader.rs",
    "one_that_is_there_by_two_names_is_written_anew",
);

/// The operations and boot changes, each with what must hold after a crash at any step, and its
/// tests.
const ORDERS: [(&str, &str, &[Test]); 13] = [
    (
        "reboot, shutdown",
        "killed: the operation resumes; power cut: the operation ends, and the machine does not reboot twice",
        &[of_order("reboot_resumes_after_kill_but_not_after_power_cut"), of_order("shutdown_resumes_after_kill_but_not_after_power_cut")],
    ),
    (
        "upgrade, rollback",
        "as for reboot; the boot loader is updated last",
        &[of_order("upgrade_or_rollback_resumes_after_kill_but_not_after_power_cut")],
    ),
    (
        "reset",
        "killed or power cut: an acknowledged reset resumes",
        &[of_order("reset_resumes_after_kill_or_power_cut")],
    ),
    (
        "cancel an operation",
        "the operation runs completely or not at all; once the cancellation is acknowledged, it does not run",
        GOING_DOWN,
    ),
    (
        "wipe after a reset",
        "the next boot repeats the whole wipe before it mounts anything",
        &[
            test(
                "agent/node/src/provision/reset/wipe/tests.rs",
                "whenever_the_power_goes_the_next_start_wipes_all_before_anything_is_mounted",
            ),
            test(
                "agent/node/src/upgrade/release/write.rs",
                "a_reset_leaves_one_entry_without_arguments_wherever_it_is_cut_short",
            ),
        ],
    ),
    (
        "reinstall from an installer image, keeping data",
        "the old system boots, or the new system, or the installer, which starts over; the disk never appears unused",
        &[test(
            "agent/node/src/provision/install/tests.rs",
            "a_renewal_that_is_cut_short_begins_anew_and_touches_no_data",
        )],
    ),
    (
        "stage a release in the inactive slot",
        "the running version boots from a complete image",
        &[test(
            "agent/node/src/upgrade/release/write.rs",
            "whenever_the_power_goes_the_running_system_starts",
        )],
    ),
    (
        "boot another version, or roll back to the previous version",
        "one of the two versions boots, and both remain installed",
        &[STARTS],
    ),
    (
        "mark the new version as good",
        "as above; the version is marked as good, or repeats its trial boot",
        &[STARTS, TWICE],
    ),
    (
        "mark the new version as failed",
        "as above; the version is marked as failed, or is tried once more",
        &[STARTS, TWICE],
    ),
    (
        "cache a rollout's release for other machines",
        "killed: the cache holds one complete release or none, and the next run receives the release again",
        &[test(
            "agent/node/src/upgrade/rollout/kept.rs",
            "whoever_is_ended_while_it_is_replaced_leaves_a_whole_release_or_none",
        )],
    ),
    (
        "upgrade a minor version, revert an API server's minor version, or restore missing minor versions from etcd's data",
        "killed or power cut: the minor versions are either the old or the new ones; once the change is acknowledged, the new ones",
        &[test(
            "agent/node/src/crash_matrix/minors.rs",
            "whenever_the_power_goes_minors_are_whole_and_the_next_run_has_them_twice",
        )],
    ),
    (
        "boot with different kernel arguments",
        "the next run of the agent completes the change",
        &[test(
            "agent/node/src/upgrade/kernel_arguments.rs",
            "whoever_is_ended_in_the_middle_is_completed_by_the_next_run",
        )],
    ),
];

fn page() -> String {
    let mut out = INTRODUCTION.to_owned();
    out.push_str("\n| effect | object | killed before | during | after | power cut before | during | after | tests |\n");
    out.push_str("|---|---|---|---|---|---|---|---|---|\n");
    let mut whys: Vec<&Why> = Vec::new();
    for (kind, row) in rows() {
        let _ = write!(out, "| `{kind}` | {} |", row.object);
        for cell in row.cells {
            match cell {
                Cell::Green => out.push_str(" green |"),
                Cell::Rule(why) => {
                    let _ = write!(out, " *{}* |", why.word);
                    if !whys.iter().any(|known| known.word == why.word) {
                        whys.push(why);
                    }
                }
            }
        }
        let _ = writeln!(out, " {} |", named(&row.tests));
    }
    out.push_str("\n## Operations and boot changes\n\n| operation | after a crash at any step | tests |\n|---|---|---|\n");
    for (order, holds, tests) in ORDERS {
        let _ = writeln!(out, "| {order} | {holds} | {} |", named(tests));
    }
    out.push_str("\n## Rules\n\n");
    for why in whys {
        let _ = write!(out, "- *{}*: {}", why.word, why.text);
        match why.tests {
            [] => out.push('\n'),
            tests => {
                let _ = writeln!(out, " See {}.", named(tests));
            }
        }
    }
    out.push_str(HOW);
    out
}

fn named(tests: &[Test]) -> String {
    let short = |test: &Test| {
        let file = test.file.trim_end_matches(".rs");
        let tested = file.trim_end_matches("/tests");
        let which = match tested.rsplit_once('/').unwrap().1 {
            "scenes" => "scripted",
            which => which,
        };
        format!("`{which}::{}`", test.name)
    };
    tests.iter().map(short).collect::<Vec<_>>().join(", ")
}

#[test]
fn the_page_is_as_written_down_and_its_tests_are_there() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (kind, row) in rows() {
        let rules = row.cells.iter().filter_map(|cell| match cell {
            Cell::Rule(why) => Some(why.tests),
            Cell::Green => None,
        });
        for test in row.tests.iter().chain(rules.flatten()) {
            let text = std::fs::read_to_string(root.join(test.file)).unwrap();
            let there = text.contains(&format!("fn {}(", test.name));
            assert!(there, "{kind}: {} has no test named {}", test.file, test.name);
        }
    }
    for test in ORDERS.iter().flat_map(|(.., tests)| *tests) {
        let text = std::fs::read_to_string(root.join(test.file)).unwrap();
        assert!(
            text.contains(&format!("fn {}(", test.name)),
            "{}",
            test.name
        );
    }
    let path = root.join("docs/crash-matrix.md");
    let page = page();
    if std::env::var_os("UPDATE").is_some() {
        crate::durable::replace(&path, page.as_bytes(), 0o644).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == page,
        "docs/crash-matrix.md is out of date; run with UPDATE=1 to regenerate it:\n{page}"
    );
}
