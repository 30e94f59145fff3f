//! `docs/crash-matrix.md`, from the rows.

use std::fmt::Write;
use std::path::Path;

use super::rows;

/// One effect.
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

/// One moment at which it ends.
#[derive(Clone, Copy)]
pub(super) enum Cell {
    /// The row's tests have ended it there.
    Green,
    /// It holds for this reason.
    Rule(&'static Why),
}

/// Why a moment needs no trial of its own.
pub(super) struct Why {
    word: &'static str,
    text: &'static str,
    tests: &'static [Test],
}

/// Where a test is: its file, and its function there.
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
    word: "one step",
    text: "It is one call of the kernel or one request that changes something: it is done or it is not, \
           and the two are the cells beside this one.",
    tests: &[],
};

pub(super) const API: &Why = &Why {
    word: "the API",
    text: "What the API server has acknowledged is in etcd's log, which etcd syncs before it answers; this \
           machine keeps nothing of it, and the next look asks the API. So a power cut here is the agent's \
           end and no more; with the only member of etcd here, what was acknowledged is there after it.",
    tests: &[KILLS],
};

pub(super) const CLUSTER: &Why = &Why {
    word: "the members",
    text: "A change of members is one entry of etcd's log, synced by a quorum before it is acknowledged; this \
           machine keeps nothing of it, and the next look asks a member with a vote. So a power cut here is \
           the agent's end and no more.",
    tests: &[KILLS, THREE],
};

pub(super) const TURN: &Why = &Why {
    word: "the key",
    text: "The maintenance lock is one key of etcd, and one transaction that changes it only where it is as it was seen, \
           synced by a quorum before it is acknowledged; this machine keeps nothing of it, and the next look \
           reads it by the quorum's word. So a power cut here is the agent's end and no more, and a request that \
           arrives late changes nothing that was taken since.",
    tests: &[],
};

pub(super) const LEASE: &Why = &Why {
    word: "the lease",
    text: "The node is changed by one request, between two that take the controller manager's lease and give it \
           up. One that is cut short leaves the lease in this machine's name: its next run takes it again, and \
           without one it ends by itself after 15 s.",
    tests: &[test(
        "agent/node/src/kube/leases/tests.rs",
        "a_lease_is_taken_from_nobody",
    )],
};

pub(super) const ELECTION: &Why = &Why {
    word: "the election",
    text: "The leader is not stored: it is an election among voters, and one that is not done within etcd's \
           election timeout leaves the leader as it was. So a power cut here is that of a machine that leads, \
           or of one that does not.",
    tests: &[],
};

pub(super) const NOBODY: &Why = &Why {
    word: "no rule",
    text: "No stage plans it today. systemd reads its unit files again as often as it is asked, and \
           nothing of it stays beyond a boot.",
    tests: RELOADS,
};

pub(super) const LINK: &Why = &Why {
    word: "the file",
    text: "The interface goes before the file that has made it: as long as that is there, the next run takes both away. After a \
           boot neither is there.",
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
    text: "It is said in the events, which are the agent's own memory, and by its next run once more.",
    tests: SERVING,
};

pub(super) const WHOLE: &Why = &Why {
    word: "whole or not",
    text: "The agent only begins it, and a unit does the work. What is not whole has a name of its own and goes with the next \
           run; a copy counts once it is proven, and what is known of it is written last. A machine that was to take it and is gone keeps \
           no other from it.",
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
    word: "again",
    text: "It goes before a restart of kubelet, which is planned until it was done: the next run has those leave that are \
           still there, and takes back what keeps others away.",
    tests: DRAINS,
};

pub(super) const ORDER: &Why = &Why {
    word: "the order",
    text: "No step of an order is stored: the next run of the agent finds its record and takes all steps again. They are tried together, \
           as the table of orders says.",
    tests: &[],
};

const fn of_order(name: &'static str) -> Test {
    test("agent/node/src/crash_matrix/orders.rs", name)
}

pub(super) const GOING_DOWN: &[Test] = &[
    of_order("reboot"),
    of_order("shutdown"),
    of_order("upgrade_or_rollback"),
    of_order("reset"),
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

/// The same of three.
pub(super) const LEADER: &[Test] = &[THREE];

/// A scene's test.
pub(super) const fn scripted(name: &'static str) -> Test {
    test("agent/node/src/crash_matrix/scenes.rs", name)
}

/// A test with real programs.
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

/// What persons order, and what the next start makes of it.
const ORDERS: [(&str, &str, &[Test]); 13] = [
    (
        "reboot, shutdown",
        "killed: it goes on; power cut: it is over, and the machine does not restart twice",
        &[of_order("reboot"), of_order("shutdown")],
    ),
    (
        "upgrade, rollback",
        "the same; the boot loader is told last",
        &[of_order("upgrade_or_rollback")],
    ),
    (
        "reset",
        "killed or power cut: once it was answered, it goes on",
        &[of_order("reset")],
    ),
    (
        "call an order off",
        "it goes on whole or not at all; once that was answered, not at all",
        GOING_DOWN,
    ),
    (
        "wipe after a reset",
        "the next start wipes all again, and nothing is mounted before",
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
        "renew by a medium",
        "the old system starts, or the new one, or the medium, which begins anew; the disk is never free",
        &[test(
            "agent/node/src/provision/install/tests.rs",
            "a_renewal_that_is_cut_short_begins_anew_and_touches_no_data",
        )],
    ),
    (
        "put a release beside the running system",
        "the running one starts, by an image that is whole",
        &[test(
            "agent/node/src/upgrade/release/write.rs",
            "whenever_the_power_goes_the_running_system_starts",
        )],
    ),
    (
        "start another version, or go back to the one before",
        "one of the two starts, and both are there",
        &[STARTS],
    ),
    (
        "keep it",
        "the same; it is kept, or proves itself once more",
        &[STARTS, TWICE],
    ),
    (
        "leave it",
        "the same; it is left, or tried once more",
        &[STARTS, TWICE],
    ),
    (
        "keep a rollout's release for other machines",
        "killed: one whole release is there or none, and the next run receives it anew",
        &[test(
            "agent/node/src/upgrade/rollout/kept.rs",
            "whoever_is_ended_while_it_is_replaced_leaves_a_whole_release_or_none",
        )],
    ),
    (
        "raise a minor, take an API server's back, or take missing minors from etcd's data",
        "killed or power cut: the minors are those of before or of after; once it was answered, of after",
        &[test(
            "agent/node/src/crash_matrix/minors.rs",
            "whenever_the_power_goes_minors_are_whole_and_the_next_run_has_them_twice",
        )],
    ),
    (
        "start with other kernel arguments",
        "the next run completes it",
        &[test(
            "agent/node/src/upgrade/kernel_arguments.rs",
            "whoever_is_ended_in_the_middle_is_completed_by_the_next_run",
        )],
    ),
];

fn page() -> String {
    let mut out = INTRODUCTION.to_owned();
    out.push_str("\n| effect | on | killed before | during | after | power cut before | during | after | tests |\n");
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
    out.push_str("\n## Orders, and what starts next\n\n| order | ended after any step | tests |\n|---|---|---|\n");
    for (order, holds, tests) in ORDERS {
        let _ = writeln!(out, "| {order} | {holds} | {} |", named(tests));
    }
    out.push_str("\n## Rules\n\n");
    for why in whys {
        let _ = write!(out, "- *{}*: {}", why.word, why.text);
        match why.tests {
            [] => out.push('\n'),
            tests => {
                let _ = writeln!(out, " Seen in {}.", named(tests));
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
            assert!(there, "{kind}: {} has no {}", test.file, test.name);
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
        "docs/crash-matrix.md differs; UPDATE=1 writes it anew:\n{page}"
    );
}
