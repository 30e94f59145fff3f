//! Tests the commands that act on several machines, mostly one at a time: reboot, shutdown,
//! apply-config, upgrade, rollback and reset.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    dead_code,
    reason = "tests report failures by panicking, and this file uses only part of the fake machine"
)]

mod common;
mod fake;

use std::path::Path;
use std::sync::{Arc, Mutex};

use fake::{FakeBehavior, FakeMode, FakeState, start_as};
use machine_pki::CaKind;
use machined_proto::v1::SystemVersions;
use serde_json::json;
use tempfile::TempDir;

/// A workstation with a context for a cluster of fake machines named `w1`, `w2`, and so on.
struct Workstation {
    home: TempDir,
    nodes: Vec<String>,
    /// The actions that the fake machines performed, in order.
    actions: Arc<Mutex<Vec<String>>>,
}

impl Workstation {
    fn new(moods: &[FakeBehavior]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let names: Vec<_> = (1..=moods.len()).map(|n| format!("w{n}")).collect();
        let workers = names.join(",");
        let name = ["gen", "config", "--name", "demo", "--endpoint", "10.0.2.15"];
        let nodes = ["--control-planes", "cp1", "--workers", &workers];
        let (exit, _, err) = run(home.path(), &[&name[..], &nodes].concat());
        assert_eq!(exit, 0, "{err}");
        let text = std::fs::read(home.path().join("demo/secrets.yaml")).unwrap();
        let secrets = machine_config::parse_secrets_file(&text).unwrap();
        let ca = secrets.signing_ca(CaKind::Machine).unwrap();
        let done = Arc::<Mutex<Vec<String>>>::default();
        let machine = |(name, mood): (&String, &FakeBehavior)| {
            let seen = FakeState {
                done: Arc::clone(&done),
                behavior: *mood,
                system: Arc::new(Mutex::new(SystemVersions {
                    running: "1.1.0".into(),
                    ..Default::default()
                })),
                ..FakeState::default()
            };
            let (port, _) = start_as(&ca, name, FakeMode::Configured, seen);
            format!("{name}=127.0.0.1:{port}")
        };
        let nodes = names.iter().zip(moods).map(machine).collect();
        Self {
            home,
            nodes,
            actions: done,
        }
    }

    /// Runs machinectl with all machines listed in `-n`, in order.
    fn run(&self, args: &[&str]) -> (i32, String, String) {
        let nodes = self.nodes.join(",");
        run(self.home.path(), &[args, &["-n", &nodes]].concat())
    }

    fn actions(&self) -> Vec<String> {
        self.actions.lock().unwrap().clone()
    }
}

fn run(home: &Path, args: &[&str]) -> (i32, String, String) {
    common::run_and_capture(common::at_home(home).args(args))
}

/// Splits a table into rows of cells, without the header.
fn rows(table: &str) -> Vec<Vec<&str>> {
    let rows = table.lines().skip(1);
    rows.map(|row| {
        row.split("  ")
            .filter(|w| !w.is_empty())
            .map(str::trim)
            .collect()
    })
    .collect()
}

#[test]
fn reboot_waits_for_each_machine_to_be_healthy_before_the_next() {
    let workstation = Workstation::new(&[FakeBehavior::Healthy; 3]);
    let (exit, out, err) = workstation.run(&["reboot"]);
    assert_eq!(exit, 0, "{out}{err}");
    assert_eq!(
        workstation.actions(),
        [
            "w1 reboot",
            "w1 well",
            "w2 reboot",
            "w2 well",
            "w3 reboot",
            "w3 well"
        ]
    );
    let rows = rows(&out);
    assert_eq!(rows.len(), 3, "{out}");
    for (row, name) in rows.iter().zip(["w1", "w2", "w3"]) {
        assert_eq!(row[..2], [name, "rebooted"]);
        assert!(row[2].starts_with("healthy again after"), "{out}");
    }
    assert!(err.contains("w2: boot: the machine has rebooted"), "{err}");
}

#[test]
fn reboot_stops_at_first_refusal_and_prints_command_to_continue() {
    let workstation = Workstation::new(&[
        FakeBehavior::Healthy,
        FakeBehavior::Refuses,
        FakeBehavior::Healthy,
    ]);
    let (exit, out, err) = workstation.run(&["reboot", "--drain-timeout", "5s"]);
    assert_eq!(exit, 1, "{out}{err}");
    assert_eq!(workstation.actions(), ["w1 reboot", "w1 well"]);
    let rows = rows(&out);
    assert_eq!(rows[1][..2], ["w2", "not rebooted"], "{out}");
    assert!(rows[1][2].contains("etcd would lose its quorum"), "{out}");
    assert_eq!(rows[2], ["w3", "not started"], "{out}");
    let next = format!(
        "machines not started: w3\n  next: when the machine is healthy, continue with: machinectl reboot -n {},{} --drain-timeout 5s",
        workstation.nodes[1], workstation.nodes[2]
    );
    assert!(err.contains(&next), "{err}");
    // With --force, all machines reboot at once and machinectl does not wait for them.
    workstation.actions.lock().unwrap().clear();
    let (exit, out, err) = workstation.run(&["reboot", "--force"]);
    assert_eq!(exit, 0, "{out}{err}");
    let mut done = workstation.actions();
    done.sort();
    assert_eq!(done, ["w1 reboot", "w2 reboot", "w3 reboot"]);
    assert!(out.contains("rebooting"), "{out}");
}

#[test]
fn suggested_reboot_command_omits_machine_that_rebooted_but_is_unhealthy() {
    let workstation = Workstation::new(&[FakeBehavior::Unhealthy, FakeBehavior::Healthy]);
    let (exit, out, err) = workstation.run(&["reboot", "--timeout", "3s"]);
    assert_eq!(exit, 4, "{out}{err}");
    assert_eq!(workstation.actions(), ["w1 reboot"]);
    assert_eq!(rows(&out)[0][..2], ["w1", "not healthy"], "{out}");
    let next = format!(
        "continue with: machinectl reboot -n {}\n",
        workstation.nodes[1]
    );
    assert!(err.contains(&next), "{err}");
}

#[test]
fn reboot_of_single_machine_waits_only_with_wait_flag() {
    let workstation = Workstation::new(&[FakeBehavior::Healthy]);
    let (exit, out, _) = workstation.run(&["reboot"]);
    assert_eq!((exit, out.as_str()), (0, "w1: rebooting\n"));
    assert_eq!(workstation.actions(), ["w1 reboot"]);
    let (exit, out, err) = workstation.run(&["reboot", "--wait"]);
    assert_eq!(exit, 0, "{out}{err}");
    assert_eq!(workstation.actions(), ["w1 reboot", "w1 well"]);
}

#[test]
fn shutdown_is_sent_to_all_machines_and_reports_refusals() {
    let workstation = Workstation::new(&[
        FakeBehavior::Healthy,
        FakeBehavior::Refuses,
        FakeBehavior::Healthy,
    ]);
    let (exit, out, err) = workstation.run(&["shutdown"]);
    assert_eq!(exit, 1, "{out}{err}");
    let mut done = workstation.actions();
    done.sort();
    assert_eq!(done, ["w1 shutdown", "w3 shutdown"]);
    let rows = rows(&out);
    assert_eq!(rows[0], ["w1", "shutting down"]);
    assert_eq!(rows[1][..2], ["w2", "failed"]);
    assert!(rows[1][2].contains("etcd would lose its quorum"), "{out}");
    assert!(err.contains("1 of 3 nodes failed"), "{err}");
}

#[test]
fn apply_config_with_wait_goes_one_machine_at_a_time_and_stops_at_an_unhealthy_one() {
    let files = ["-f", "demo/w1.yaml", "demo/w2.yaml", "demo/w3.yaml"];
    let workstation = Workstation::new(&[
        FakeBehavior::Healthy,
        FakeBehavior::Unhealthy,
        FakeBehavior::Healthy,
    ]);
    let args = [&["apply-config", "--wait", "--timeout", "3s"][..], &files].concat();
    let (exit, out, err) = workstation.run(&args);
    assert_eq!(exit, 4, "{out}{err}");
    assert_eq!(workstation.actions(), ["w1 apply", "w1 well", "w2 apply"]);
    let rows = rows(&out);
    assert_eq!(rows[0], ["w1", "2", "yes", "config applied"]);
    assert_eq!(rows[1], ["w2", "-", "-", "failed"]);
    assert_eq!(rows[2], ["w3", "-", "-", "not started"]);
    assert!(err.contains("machines not started: w3"), "{err}");
    assert!(err.contains("the same command again"), "{err}");
    // With --at-once, or without --wait, all machines get their config at the same time.
    for extra_flags in [&["--wait", "--timeout", "3s", "--at-once"][..], &[]] {
        workstation.actions.lock().unwrap().clear();
        let args = [&["apply-config"][..], &files, extra_flags].concat();
        workstation.run(&args);
        let done = workstation.actions();
        for name in ["w1", "w2", "w3"] {
            assert!(done.contains(&format!("{name} apply")), "{done:?}");
        }
    }
}

#[test]
fn new_encryption_key_is_applied_nowhere_if_one_control_plane_refuses() {
    for (second, expected) in [(FakeBehavior::Refuses, 1), (FakeBehavior::Healthy, 0)] {
        let workstation = Workstation::new(&[FakeBehavior::Healthy, second]);
        let gen_config = "gen config --name keys --endpoint 10.0.0.9 --control-planes w1=10.0.0.1,w2=10.0.0.2 --no-context";
        for line in [
            gen_config,
            "rotate encryption-key keys",
            "rotate encryption-key keys",
        ] {
            let (exit, _, err) = run(
                workstation.home.path(),
                &line.split(' ').collect::<Vec<_>>(),
            );
            assert_eq!(exit, 0, "{err}");
        }
        let files = ["-f", "keys/w1.yaml", "keys/w2.yaml"];
        let args = [&["apply-config", "--wait", "--timeout", "3s"][..], &files].concat();
        let (exit, out, err) = workstation.run(&args);
        assert_eq!(exit, expected, "{out}{err}");
        let applied = workstation
            .actions()
            .iter()
            .filter(|done| done.ends_with("apply"))
            .count();
        assert_eq!(applied, if expected == 0 { 2 } else { 0 });
        assert_eq!(
            err.contains("nothing was changed on any machine"),
            expected != 0,
            "{err}"
        );
    }
}

#[test]
fn reboot_fails_without_waiting_when_disruption_budget_blocks_drain() {
    let workstation = Workstation::new(&[FakeBehavior::DrainBlocked, FakeBehavior::Healthy]);
    let (exit, out, err) = workstation.run(&["reboot"]);
    assert_eq!(exit, 1, "{out}{err}");
    assert!(
        out.contains("default/web") && !out.contains("another day"),
        "{out}"
    );
    assert!(err.contains("drain: cannot evict default/web"), "{err}");
    assert!(out.contains("not started"), "{out}");
}

#[test]
fn reboot_shutdown_and_upgrade_dry_runs_warn_of_emptydir_data_loss_and_change_nothing() {
    let workstation = Workstation::new(&[FakeBehavior::Healthy]);
    write_release_file(workstation.home.path());
    for command in [&["reboot"][..], &["shutdown"], &["upgrade", "new release"]] {
        let (exit, out, err) = workstation.run(&[command, &["--dry-run"]].concat());
        assert_eq!(exit, 0, "{out}{err}");
        let warning = "w1: warning: pods that lose their emptyDir data: default/cache";
        assert!((out + &err).contains(warning), "{command:?}: {err}");
    }
    assert_eq!(workstation.actions(), [""; 0]);
}

#[test]
fn control_characters_from_machines_and_files_do_not_reach_the_terminal() {
    let workstation = Workstation::new(&[FakeBehavior::Healthy]);
    let (_, out, _) = workstation.run(&["reboot", "--dry-run"]);
    assert!(out.contains("default/web\u{fffd}[2J\u{fffd}x\n"), "{out:?}");
    let (_, _, err) = workstation.run(&["upgrade", "missing\u{1b}[2J"]);
    assert!(
        err.contains("missing") && !err.contains('\u{1b}'),
        "{err:?}"
    );
}

#[test]
fn drain_timeout_without_budget_timeout_warns_that_it_is_a_hard_limit() {
    let workstation = Workstation::new(&[FakeBehavior::Healthy]);
    let warns = |flags: &[&str]| {
        let (_, _, err) = workstation.run(&[&["reboot", "--dry-run"], flags].concat());
        err.contains("is a hard limit")
    };
    assert!(warns(&["--drain-timeout=90s"]));
    assert!(!warns(&[]) && !warns(&["--drain-timeout=90s", "--budget-timeout=5m"]));
}

/// Writes a release file for version 1.2.0 whose parts total seven bytes.
fn write_release_file(home: &Path) {
    let (zeros, id) = ("00".repeat(32), "8484680c-9521-48c6-9c11-b0720656f69e");
    let manifest = json!({
        "format": 1, "product": "machined", "architecture": "x86-64", "version": "1.2.0", "kubernetes": "v1.37.3", "etcd": "v3.7.4",
        "parts": [
            { "name": "usr", "bytes": 3, "sha256": zeros, "to": { "partition": { "type": id, "name": "usr-1.2.0", "id": id } } },
            { "name": "kernel.efi", "bytes": 4, "sha256": zeros, "to": { "file": "EFI/machined/1.2.0.efi" } },
        ],
        "start": { "image": "EFI/machined/1.2.0.efi", "arguments": "quiet" },
    });
    let mut archive = tar::Builder::new(std::fs::File::create(home.join("new release")).unwrap());
    let manifest = manifest.to_string();
    for (name, content) in [
        ("manifest.json", manifest.as_bytes()),
        ("usr", b"usr"),
        ("kernel.efi", b"MZ12"),
    ] {
        let mut header = tar::Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_cksum();
        archive.append_data(&mut header, name, content).unwrap();
    }
    archive.finish().unwrap();
}

#[test]
fn upgrade_stages_release_on_all_machines_before_the_first_reboot() {
    let workstation = Workstation::new(&[FakeBehavior::Healthy; 2]);
    write_release_file(workstation.home.path());
    let (exit, out, err) = workstation.run(&["upgrade", "new release", "--dry-run"]);
    assert_eq!(exit, 0, "{out}{err}");
    assert_eq!(
        rows(&out),
        [["w1", "would be upgraded"], ["w2", "would be upgraded"]]
    );
    assert_eq!(workstation.actions(), Vec::<String>::new());

    let (exit, out, err) = workstation.run(&["upgrade", "new release"]);
    assert_eq!(exit, 0, "{out}{err}");
    let mut done = workstation.actions();
    done.retain(|what| !what.ends_with("well"));
    done[..2].sort();
    assert_eq!(
        done,
        [
            "w1 has 7 bytes",
            "w2 has 7 bytes",
            "w1 starts 1.2.0",
            "w2 starts 1.2.0"
        ]
    );
    for (row, name) in rows(&out).iter().zip(["w1", "w2"]) {
        assert_eq!(row[..2], [name, "upgraded"], "{out}");
    }
    let (exit, out, _) = workstation.run(&["upgrade", "new release"]);
    assert_eq!(
        (exit, out.as_str()),
        (0, "all selected machines already run version 1.2.0\n")
    );
    let (exit, out, err) = workstation.run(&["rollback"]);
    assert_eq!(exit, 0, "{out}{err}");
    assert_eq!(
        workstation
            .actions()
            .iter()
            .filter(|done| done.ends_with("starts 1.1.0"))
            .count(),
        2
    );
}

#[test]
fn rollback_skips_a_version_that_failed_is_only_staged_or_was_just_rolled_back_from() {
    // w2 fails the upgrade, so w3 has 1.2.0 only staged.
    let workstation = Workstation::new(&[
        FakeBehavior::Healthy,
        FakeBehavior::RollsBack,
        FakeBehavior::Healthy,
    ]);
    write_release_file(workstation.home.path());
    assert_eq!(workstation.run(&["upgrade", "new release"]).0, 1);
    let starts = || {
        workstation
            .actions()
            .into_iter()
            .filter(|done| done.contains("starts"))
            .collect::<Vec<_>>()
    };
    let before = starts().len();

    let (exit, out, err) = workstation.run(&["rollback", "--dry-run"]);
    assert_eq!(
        (exit, rows(&out)),
        (0, vec![vec!["w1", "1.2.0", "1.1.0"]]),
        "{err}"
    );
    assert_eq!(starts().len(), before);
    let (exit, out, err) = workstation.run(&["rollback"]);
    assert!(
        exit == 0 && out.contains("rolled back  healthy on version 1.1.0"),
        "{out}{err}"
    );
    assert!(
        err.contains(
            "skipping w2: OS version 1.2.0 is not a rollback target, because it already failed"
        ) && err.contains("skipping w3"),
        "{err}"
    );
    let (exit, _, err) = workstation.run(&["rollback"]);
    assert!(
        exit == 3 && err.contains("no version to roll back to"),
        "{err}"
    );
    assert_eq!(starts()[before..], ["w1 starts 1.1.0"]);
}

#[test]
fn upgrade_stops_at_first_machine_that_rolls_back() {
    let workstation = Workstation::new(&[FakeBehavior::RollsBack, FakeBehavior::Healthy]);
    write_release_file(workstation.home.path());
    let (exit, out, err) = workstation.run(&["upgrade", "new release", "--drain-timeout", "5s"]);
    assert_eq!(exit, 1, "{out}{err}");
    assert!(
        !workstation
            .actions()
            .contains(&"w2 starts 1.2.0".to_owned())
    );
    assert!(
        rows(&out)[0][2].contains("rolled back to version 1.1.0: kubelet.service does not run"),
        "{out}"
    );
    assert_eq!(rows(&out)[1], ["w2", "not started"], "{out}");
    let next = format!(
        "continue with the remaining machines: machinectl upgrade 'new release' -n {} --drain-timeout 5s",
        workstation.nodes[1]
    );
    assert!(err.contains(&next), "{err}");
}

#[test]
fn upgrade_reports_a_machine_that_lost_power_before_the_switch() {
    let workstation = Workstation::new(&[FakeBehavior::LosesPower]);
    write_release_file(workstation.home.path());
    let (exit, out, err) = workstation.run(&["upgrade", "new release", "--timeout", "20s"]);
    let expected = "rebooted before it had switched to version 1.2.0, and still runs 1.1.0";
    assert!(exit == 1 && err.contains(expected), "{out}{err}");
}

#[test]
fn upgrade_reports_all_preflight_failures_before_sending_the_release() {
    let workstation = Workstation::new(&[FakeBehavior::Healthy, FakeBehavior::Refuses]);
    write_release_file(workstation.home.path());
    for extra_flags in [&[][..], &["--dry-run"]] {
        let (exit, out, err) =
            workstation.run(&[&["upgrade", "new release"], extra_flags].concat());
        assert_eq!(exit, 3, "{out}{err}");
        assert!(
            err.contains("w2: its disk is full\n  w2: it is old"),
            "{err}"
        );
    }
    assert_eq!(workstation.actions(), Vec::<String>::new());
}

#[test]
fn reset_needs_yes_flag_and_resets_no_machine_if_one_refuses_unless_forced() {
    let workstation = Workstation::new(&[FakeBehavior::Healthy, FakeBehavior::Refuses]);
    for (flags, code, expected) in [
        (&["--yes"][..], 1, "the last member\n  no such disk"),
        (&["--force"], 2, "--yes"),
        (
            &["--force", "--yes", "--dry-run"],
            0,
            "w2 loses all of /dev/sdb (serial S1)",
        ),
        (&["--force", "--yes", "--wipe", "etcd"], 2, "etcd leave"),
    ] {
        let (exit, out, err) = workstation.run(&[&["reset"], flags].concat());
        assert!(
            exit == code && format!("{out}{err}").contains(expected),
            "{flags:?}: {exit} {out}{err}"
        );
        assert_eq!(workstation.actions(), [""; 0]);
    }
    assert_eq!(
        run(workstation.home.path(), &["reset", "--yes"]).0,
        2,
        "reset must fail when no machine is named"
    );
    let (exit, out, err) = workstation.run(&["reset", "--force", "--yes", "--disk", "S1"]);
    assert_eq!(exit, 0, "{out}{err}");
    assert_eq!(
        workstation.actions(),
        ["w1 reset Etcd [\"S1\"]", "w2 reset Etcd [\"S1\"]"]
    );
}

#[test]
fn reset_cancelled_by_a_blocked_drain_does_not_start_on_the_remaining_machines() {
    let workstation = Workstation::new(&[FakeBehavior::DrainBlocked, FakeBehavior::Healthy]);
    let (exit, _, err) = workstation.run(&["reset", "--yes", "--wipe", "state"]);
    assert!(
        exit == 1 && err.contains("called off") && err.contains("machines not started: w2"),
        "{err}"
    );
    assert_eq!(workstation.actions(), ["w1 reset State []"]);
}
