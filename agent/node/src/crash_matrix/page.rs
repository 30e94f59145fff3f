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
    Tested,
    /// Recovery is argued instead of tested.
    Rule(&'static Argument),
}

/// The argument why a crash point needs no test of its own.
pub(super) struct Argument {
    label: &'static str,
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
    "qemu-tests/tests/container_long_kills.rs",
    "joins_survive_kills_and_power_cuts",
);
const THREE: Test = test(
    "agent/node/src/etcd/cluster/real.rs",
    "three_members_join_despite_kills_and_a_wiped_member_rejoins",
);

pub(super) const ONE_STEP: &Argument = &Argument {
    label: "atomic",
    text: "The change is a single system call or request. It either happens or does not, and the neighboring cells cover both cases.",
    tests: &[],
};

pub(super) const API: &Argument = &Argument {
    label: "API server",
    text: "The API server acknowledges a change only after etcd has synced it to its log. This machine \
     stores nothing about the change, and the next reconcile pass queries the API. A power cut is \
     therefore equivalent to killing the agent. Acknowledged changes survive even if this \
     machine runs the only etcd member.",
    tests: &[KILLS],
};

pub(super) const MEMBERSHIP: &Argument = &Argument {
    label: "etcd membership",
    text: "A membership change is one entry in etcd's log, which a quorum syncs before it is \
     acknowledged. This machine stores nothing about the change, and the next reconcile pass \
     queries a voting member. A power cut is therefore equivalent to killing the agent.",
    tests: &[KILLS, THREE],
};

pub(super) const LOCK: &Argument = &Argument {
    label: "lock key",
    text: "The maintenance lock is one etcd key. It is changed by a compare-and-swap transaction, which \
     a quorum syncs before it is acknowledged. This machine stores nothing about the lock, and \
     the next reconcile pass reads it with a quorum read. A power cut is therefore equivalent to \
     killing the agent, and a delayed request cannot change a lock that was acquired since.",
    tests: &[],
};

pub(super) const LEASE: &Argument = &Argument {
    label: "lease",
    text: "One request changes the node, between two requests that acquire and release the controller \
     manager's lease. A crash between them leaves this machine holding the lease. The next run of \
     the agent acquires it again; otherwise it expires after 15 s.",
    tests: &[test(
        "agent/node/src/kube/leases/tests.rs",
        "lease_is_acquired_if_missing_free_or_ours_and_refused_if_another_holds_it",
    )],
};

pub(super) const ELECTION: &Argument = &Argument {
    label: "election",
    text: "The leader is elected by the voters and is not stored. A transfer that does not finish \
     within etcd's election timeout leaves the leader unchanged. A power cut during the effect is \
     therefore an ordinary power cut of the leader or of a follower.",
    tests: &[],
};

pub(super) const NOT_PLANNED: &Argument = &Argument {
    label: "not planned",
    text: "No stage currently plans this effect. systemd can reload its unit files any number of \
           times, and a reload leaves nothing that survives a reboot.",
    tests: RELOADS,
};

pub(super) const LINK: &Argument = &Argument {
    label: "file removed last",
    text: "The interface is deleted before the file that created it. As long as the file exists, \
           the next run removes both. After a reboot, neither exists.",
    tests: LINKS,
};

pub(super) const LINKS: &[Test] = &[
    test(
        "agent/node/src/network/links.rs",
        "deleting_a_virtual_interface_is_idempotent",
    ),
    test(
        "agent/plan/src/reconcile/stages/host/tests.rs",
        "bond_is_deleted_before_its_netdev_file_is_changed_or_removed",
    ),
];

pub(super) const TUNNEL: &Argument = &Argument {
    label: "tunnel",
    text: "Only the private key is stored. The key is synced before the kernel receives it, and is \
     removed before the device. The next run reads the device and its peers from the kernel and \
     plans the remaining changes. After a reboot, the device is created again with the stored key. \
     A key file that the config no longer needs is removed even if the device is gone.",
    tests: TUNNEL_TESTS,
};

pub(super) const TUNNEL_TESTS: &[Test] = &[
    test(
        "agent/node/src/crash_matrix/tunnel_key.rs",
        "tunnel_key_is_complete_or_missing_after_a_crash_at_any_step",
    ),
    test(
        "agent/node/src/network/tunnel/link.rs",
        "tunnel_addresses_and_routes_converge_from_earlier_settings",
    ),
];

pub(super) const MEMORY: &Argument = &Argument {
    label: "memory",
    text: "The effect only adds an event, which the agent keeps in memory. The next run reports the event again.",
    tests: SERVING,
};

pub(super) const ALL_OR_NOTHING: &Argument = &Argument {
    label: "all or nothing",
    text: "The agent only starts the backup, and a systemd unit does the work. An incomplete backup has \
     a temporary name, and the next run deletes it. A backup counts only once it is verified, \
     and its metadata is written last. If the machine that was due to take the backup is gone, it \
     does not block the others.",
    tests: BACKUPS,
};

pub(super) const BACKUPS: &[Test] = &[
    test(
        "agent/node/src/etcd/backup/tests.rs",
        "incomplete_backups_are_not_listed_and_are_cleaned_up",
    ),
    test(
        "agent/plan/src/etcd/backup/tests.rs",
        "backup_in_progress_blocks_other_members_until_it_times_out_or_its_member_is_gone",
    ),
];

pub(super) const DRAIN_REPEATS: &Argument = &Argument {
    label: "repeated",
    text: "The drain precedes a kubelet restart, which stays planned until it has happened. The \
           next run evicts the remaining pods and removes the cordon.",
    tests: DRAINS,
};

pub(super) const POD_STOP_REPEATS: &Argument = &Argument {
    label: "still listed",
    text: "The stop stays planned while containerd lists the pod's sandbox as ready. If the agent \
           is killed before the following kubelet restart, the missing pod causes that restart. A \
           power cut stops all pods.",
    tests: OUTDATED_PODS,
};

pub(super) const OUTDATED_PODS: &[Test] = &[
    test(
        "agent/plan/src/reconcile/stages/static_pods/tests.rs",
        "outdated_pod_is_stopped_and_kubelet_restarted_after_two_minutes",
    ),
    test(
        "agent/plan/src/reconcile/stages/static_pods/tests.rs",
        "missing_pod_causes_one_kubelet_restart_after_five_minutes",
    ),
];

pub(super) const OPERATION: &Argument = &Argument {
    label: "operation",
    text: "The steps of an operation are not stored. The next run of the agent finds the operation's \
     record and repeats all steps. The steps are tested together; see the table of operations.",
    tests: &[],
};

const fn operation_test(name: &'static str) -> Test {
    test("agent/node/src/crash_matrix/operations.rs", name)
}

pub(super) const GOING_DOWN: &[Test] = &[
    operation_test("reboot_resumes_after_kill_but_not_after_power_cut"),
    operation_test("shutdown_resumes_after_kill_but_not_after_power_cut"),
    operation_test("upgrade_or_rollback_resumes_after_kill_but_not_after_power_cut"),
    operation_test("reset_resumes_after_kill_or_power_cut"),
];

pub(super) const DRAINS: &[Test] = &[
    test(
        "agent/plan/src/reconcile/stages/node/tests.rs",
        "node_is_drained_before_the_cpu_manager_policy_changes",
    ),
    test(
        "agent/node/src/kube/drain/tests.rs",
        "pods_are_evicted_until_none_is_left",
    ),
];

pub(super) const SERVING: &[Test] = &[test(
    "agent/node/src/kube/tests/real/serving.rs",
    "serving_csr_is_approved_only_for_the_nodes_own_names_and_addresses",
)];

pub(super) const RELOADS: &[Test] = &[test(
    "agent/node/src/host/systemd/tests/scenarios.rs",
    "changed_unit_files_take_effect_after_one_daemon_reload",
)];
pub(super) const OBJECTS: &[Test] = &[real("apply_objects_survives_a_crash_at_any_step")];
pub(super) const NODES: &[Test] = &[real(
    "node_mark_uncordon_pod_cidr_and_untaint_actions_are_idempotent",
)];
pub(super) const MEMBERS: &[Test] = &[test(
    "agent/node/src/etcd/cluster/real/matrix.rs",
    "etcd_cluster_actions_survive_a_crash_at_any_step",
)];

/// The membership test with three members.
pub(super) const LEADER: &[Test] = &[THREE];

/// Refers to a scenario's test against the scripted systemd.
pub(super) const fn scripted(name: &'static str) -> Test {
    test("agent/node/src/crash_matrix/scenarios.rs", name)
}

/// Refers to a test against real programs.
pub(super) const fn real(name: &'static str) -> Test {
    test("agent/node/src/crash_matrix/real.rs", name)
}

const INTRODUCTION: &str = "\
# Crash matrix

<!-- Generated from the rows in agent/node/src/crash_matrix.rs, and checked by a test.
     To regenerate: UPDATE=1 cargo nextest run -p machine-node -->

This page lists every effect (a change that the agent can make) and shows how the agent recovers from a
crash. There are six cases: the agent is killed or the power is cut, either before the effect, during it,
or after it but before the result is reported.

The following must hold:

- The next run of the agent observes, plans and acts, and reaches the same final state as without the crash.
- After a crash before the effect, the same effect is planned again.
- An effect that was acknowledged as durable is not repeated after a power cut.

A cell marked *green* is tested: the tests in the last column crash the effect at that point and compare
the final state. That state is all files and their modes below `/etc`, `/run` and `/var/lib`, the hostname,
the agent's routes, the unit states and the stage's verdict. The comparison ignores a partly written record
in `/run/machined`, because nothing reads it and it disappears at the next reboot. Any other label means
that the case is argued instead of tested; see [Rules](#rules).
";

const METHOD: &str = "
## Test method

- The real planner plans the effect from a real observation. The real adapter executes it in separate
  mount, network and hostname namespaces. systemd is replaced by a scripted mock, which is checked against
  real systemd by running the same scenarios on both. Effects on units are also tested against real
  systemd. Responses from other machines are mocked. Effects on etcd and the Kubernetes API are tested
  against a real etcd and a real API server.
- *Killed*: the effect is executed up to each of its disk steps in turn, and stopped there. The steps are
  those of `agent/node/src/durable.rs`, through which the agent makes all file changes. The tests compare
  the actual directories to check that no step is missing.
- *Power cut*: the tests compute every state that the disk can be in after the same steps. Each created,
  renamed or removed directory entry is independently kept or lost, unless its directory was synced
  afterwards. File contents are complete, half written or missing, unless the file was synced afterwards.
  `/run` is empty, units are stopped, and routes and the hostname are gone. `/etc` is tested both as
  persistent and as empty; on a real machine it is empty.

## What is not tested

- A disk that acknowledges a sync without performing it.
- Data that is corrupted later.
- A file system that performs half of a rename, or loses an entry although its directory was synced.
- Two crashes in a row, except by chance in the tests that kill the agent at random.
";

const BOOTS_AFTER_POWER_CUT: Test = test(
    "agent/node/src/upgrade/boot_loader.rs",
    "power_loss_while_changing_boot_entries_leaves_a_bootable_system",
);
const DUPLICATE_BOOT_ENTRY: Test = test(
    "agent/node/src/upgrade/boot_loader.rs",
    "boot_entry_stored_under_two_names_is_recreated_as_a_trial_entry",
);

/// The operations and boot changes, each with what must hold after a crash at any step, and its
/// tests.
const OPERATIONS: [(&str, &str, &[Test]); 20] = [
    (
        "reboot, shutdown",
        "killed: the operation resumes; power cut: the operation ends, and the machine does not reboot twice",
        &[
            operation_test("reboot_resumes_after_kill_but_not_after_power_cut"),
            operation_test("shutdown_resumes_after_kill_but_not_after_power_cut"),
        ],
    ),
    (
        "upgrade, rollback",
        "as for reboot; the boot loader is updated last",
        &[operation_test(
            "upgrade_or_rollback_resumes_after_kill_but_not_after_power_cut",
        )],
    ),
    (
        "reset",
        "killed or power cut: an acknowledged reset resumes",
        &[operation_test("reset_resumes_after_kill_or_power_cut")],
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
                "wipe_interrupted_at_any_step_is_completed_on_the_next_boot",
            ),
            test(
                "agent/node/src/upgrade/release/write.rs",
                "retried_reset_leaves_one_boot_entry_without_extra_kernel_arguments",
            ),
        ],
    ),
    (
        "reinstall from an installer image, keeping data",
        "the old system boots, or the new system, or the installer, which starts over; the disk never appears unused",
        &[test(
            "agent/node/src/provision/install/tests.rs",
            "interrupted_reinstall_can_be_retried_and_preserves_data",
        )],
    ),
    (
        "stage a release in the inactive slot",
        "the running version boots from a complete image",
        &[test(
            "agent/node/src/upgrade/release/write.rs",
            "running_system_stays_bootable_if_clearing_boot_entries_is_interrupted",
        )],
    ),
    (
        "store or delete an extension",
        "the build is complete or absent",
        &[test(
            "agent/node/src/extensions/tests.rs",
            "interrupted_transfer_or_deletion_leaves_a_build_complete_or_absent",
        )],
    ),
    (
        "boot another set of extensions",
        "the old or the new set boots, and the old boot entry remains",
        &[test(
            "agent/node/src/extensions/tests.rs",
            "interrupted_change_of_the_set_keeps_the_good_entry_and_its_kernel_arguments",
        )],
    ),
    (
        "boot another version, or roll back to the previous version",
        "one of the two versions boots, and both remain installed",
        &[BOOTS_AFTER_POWER_CUT],
    ),
    (
        "mark the new version as good",
        "as above; the version is marked as good, or repeats its trial boot",
        &[BOOTS_AFTER_POWER_CUT, DUPLICATE_BOOT_ENTRY],
    ),
    (
        "mark the new version as failed",
        "as above; the version is marked as failed, or is tried once more",
        &[BOOTS_AFTER_POWER_CUT, DUPLICATE_BOOT_ENTRY],
    ),
    (
        "upgrade or roll back on a mirror",
        "either disk boots a complete version; after the next boot both disks have the same \
         entries, a version that was marked as good stays, and a failed version has no boot \
         attempts left on either disk",
        &[test(
            "agent/node/src/upgrade/boot_loader/mirror/tests.rs",
            "upgrade_on_two_disks_ends_with_the_same_version_on_both_after_any_power_cut",
        )],
    ),
    (
        "wipe a mirror after a reset",
        "the mark on either current disk makes the next boot repeat the whole wipe",
        &[test(
            "agent/node/src/provision/reset/wipe/tests.rs",
            "mark_on_either_disk_wipes_a_mirror_and_its_outdated_disk_despite_a_power_cut",
        )],
    ),
    (
        "copy the OS to a mirror's second disk",
        "the second disk does not boot until the copy is complete, and the copy starts over",
        &[test(
            "agent/node/src/storage/mirror/copy/tests.rs",
            "disks_with_the_same_image_get_distinct_boot_ids_and_the_same_os",
        )],
    ),
    (
        "rebuild a mirror",
        "a partly rebuilt disk is never used as the source of the data, and its rebuild starts over",
        &[test(
            "agent/plan/src/storage/mirror/tests/rebuild.rs",
            "interrupted_rebuild_is_resumed_and_its_disk_is_never_trusted",
        )],
    ),
    (
        "cache a rollout's release for other machines",
        "killed: the cache holds one complete release or none, and the next run receives the release again",
        &[test(
            "agent/node/src/upgrade/rollout/release_cache.rs",
            "interrupted_cache_update_leaves_a_complete_release_or_none",
        )],
    ),
    (
        "upgrade a minor version, revert an API server's minor version, or restore missing minor versions from etcd's data",
        "killed or power cut: the minor versions are either the old or the new ones; once the change is acknowledged, the new ones",
        &[test(
            "agent/node/src/crash_matrix/minors.rs",
            "pinned_minor_versions_and_their_backup_survive_a_crash_at_any_step",
        )],
    ),
    (
        "stage new CAs and keys, or enter a pass of their rotation",
        "killed or power cut: the machine is in the old pass or in the new pass; once the request \
         is acknowledged, in the new pass. The files and restarts of a pass are planned actions",
        &[test(
            "agent/node/src/crash_matrix/key_rotation.rs",
            "key_rotation_state_and_its_copy_survive_a_crash_at_any_step",
        )],
    ),
    (
        "boot with different kernel arguments",
        "the next run of the agent completes the change",
        &[test(
            "agent/node/src/upgrade/kernel_arguments.rs",
            "interrupted_kernel_argument_change_is_completed_by_the_next_run",
        )],
    ),
];

fn page() -> String {
    let mut out = INTRODUCTION.to_owned();
    out.push_str(
        "\n| effect | object | killed before | during | after | power cut before | during | after \
         | tests |\n",
    );
    out.push_str("|---|---|---|---|---|---|---|---|---|\n");
    let mut arguments: Vec<&Argument> = Vec::new();
    for (kind, row) in rows() {
        let _ = write!(out, "| `{kind}` | {} |", row.object);
        for cell in row.cells {
            match cell {
                Cell::Tested => out.push_str(" green |"),
                Cell::Rule(argument) => {
                    let _ = write!(out, " *{}* |", argument.label);
                    if !arguments.iter().any(|known| known.label == argument.label) {
                        arguments.push(argument);
                    }
                }
            }
        }
        let _ = writeln!(out, " {} |", format_test_names(&row.tests));
    }
    out.push_str(
        "\n## Operations and boot changes\n\n| operation | after a crash at any step | tests \
         |\n|---|---|---|\n",
    );
    for (operation, holds, tests) in OPERATIONS {
        let _ = writeln!(
            out,
            "| {operation} | {holds} | {} |",
            format_test_names(tests)
        );
    }
    out.push_str("\n## Rules\n\n");
    for argument in arguments {
        let _ = write!(out, "- *{}*: {}", argument.label, argument.text);
        match argument.tests {
            [] => out.push('\n'),
            tests => {
                let _ = writeln!(out, " See {}.", format_test_names(tests));
            }
        }
    }
    out.push_str(METHOD);
    out
}

fn format_test_names(tests: &[Test]) -> String {
    let short = |test: &Test| {
        let file = test.file.trim_end_matches(".rs");
        let tested = file.trim_end_matches("/tests");
        let which = match tested.rsplit_once('/').unwrap().1 {
            "scenes" => "recovers_from_crash_during",
            which => which,
        };
        format!("`{which}::{}`", test.name)
    };
    tests.iter().map(short).collect::<Vec<_>>().join(", ")
}

#[test]
fn crash_matrix_doc_is_up_to_date_and_its_tests_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (kind, row) in rows() {
        let rules = row.cells.iter().filter_map(|cell| match cell {
            Cell::Rule(argument) => Some(argument.tests),
            Cell::Tested => None,
        });
        for test in row.tests.iter().chain(rules.flatten()) {
            let text = std::fs::read_to_string(root.join(test.file)).unwrap();
            let exists = text.contains(&format!("fn {}(", test.name));
            assert!(
                exists,
                "{kind}: {} has no test named {}",
                test.file, test.name
            );
        }
    }
    for test in OPERATIONS.iter().flat_map(|(.., tests)| *tests) {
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
        crate::durable::write_atomically(&path, page.as_bytes(), 0o644).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == page,
        "docs/crash-matrix.md is out of date; run with UPDATE=1 to regenerate it:\n{page}"
    );
}
