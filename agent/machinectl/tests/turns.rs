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

use fake::{Manner, Mood, Seen, start_as};
use machine_pki::AuthorityKind;
use machined_proto::v1::SystemVersions;
use serde_json::json;
use tempfile::TempDir;

/// A workstation with a context for a cluster of fake machines named `w1`, `w2`, and so on.
struct Desk {
    home: TempDir,
    nodes: Vec<String>,
    /// The actions that the fake machines performed, in order.
    done: Arc<Mutex<Vec<String>>>,
}

impl Desk {
    fn new(moods: &[Mood]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let names: Vec<_> = (1..=moods.len()).map(|n| format!("w{n}")).collect();
        let workers = names.join(",");
        let name = ["gen", "config", "--name", "demo", "--endpoint", "10.0.2.15"];
        let nodes = ["--control-planes", "cp1", "--workers", &workers];
        let (exit, _, err) = run(home.path(), &[&name[..], &nodes].concat());
        assert_eq!(exit, 0, "{err}");
        let text = std::fs::read(home.path().join("demo/secrets.yaml")).unwrap();
        let secrets = machine_config::read_secrets(&text).unwrap();
        let authority = secrets.authority(AuthorityKind::Machine).unwrap();
        let done = Arc::<Mutex<Vec<String>>>::default();
        let machine = |(name, mood): (&String, &Mood)| {
            let seen = Seen {
                done: Arc::clone(&done),
                mood: *mood,
                system: Arc::new(Mutex::new(SystemVersions {
                    running: "1.1.0".into(),
                    ..Default::default()
                })),
                ..Seen::default()
            };
            let (port, _) = start_as(&authority, name, Manner::Configured, seen);
            format!("{name}=127.0.0.1:{port}")
        };
        let nodes = names.iter().zip(moods).map(machine).collect();
        Self { home, nodes, done }
    }

    /// Runs machinectl with all machines listed in `-n`, in order.
    fn run(&self, args: &[&str]) -> (i32, String, String) {
        let nodes = self.nodes.join(",");
        run(self.home.path(), &[args, &["-n", &nodes]].concat())
    }

    fn done(&self) -> Vec<String> {
        self.done.lock().unwrap().clone()
    }
}

fn run(home: &Path, args: &[&str]) -> (i32, String, String) {
    common::ran(common::at_home(home).args(args))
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
fn each_is_well_again_before_the_next_reboots() {
    let desk = Desk::new(&[Mood::Well; 3]);
    let (exit, out, err) = desk.run(&["reboot"]);
    assert_eq!(exit, 0, "{out}{err}");
    assert_eq!(
        desk.done(),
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
fn the_first_that_refuses_ends_it_and_is_told_with_how_to_go_on() {
    let desk = Desk::new(&[Mood::Well, Mood::Refuses, Mood::Well]);
    let (exit, out, err) = desk.run(&["reboot", "--drain-timeout", "5s"]);
    assert_eq!(exit, 1, "{out}{err}");
    assert_eq!(desk.done(), ["w1 reboot", "w1 well"]);
    let rows = rows(&out);
    assert_eq!(rows[1][..2], ["w2", "not rebooted"], "{out}");
    assert!(rows[1][2].contains("etcd would lose its quorum"), "{out}");
    assert_eq!(rows[2], ["w3", "not started"], "{out}");
    let next = format!(
        "machines not started: w3\n  next: when the machine is healthy, continue with: machinectl reboot -n {},{} --drain-timeout 5s",
        desk.nodes[1], desk.nodes[2]
    );
    assert!(err.contains(&next), "{err}");
    // With --force, all machines reboot at once and machinectl does not wait for them.
    desk.done.lock().unwrap().clear();
    let (exit, out, err) = desk.run(&["reboot", "--force"]);
    assert_eq!(exit, 0, "{out}{err}");
    let mut done = desk.done();
    done.sort();
    assert_eq!(done, ["w1 reboot", "w2 reboot", "w3 reboot"]);
    assert!(out.contains("reboots"), "{out}");
}

#[test]
fn one_that_does_not_come_back_is_not_rebooted_again() {
    let desk = Desk::new(&[Mood::Sick, Mood::Well]);
    let (exit, out, err) = desk.run(&["reboot", "--timeout", "3s"]);
    assert_eq!(exit, 4, "{out}{err}");
    assert_eq!(desk.done(), ["w1 reboot"]);
    assert_eq!(rows(&out)[0][..2], ["w1", "not healthy"], "{out}");
    let next = format!("continue with: machinectl reboot -n {}\n", desk.nodes[1]);
    assert!(err.contains(&next), "{err}");
}

#[test]
fn one_machine_is_waited_for_where_it_is_said() {
    let desk = Desk::new(&[Mood::Well]);
    let (exit, out, _) = desk.run(&["reboot"]);
    assert_eq!((exit, out.as_str()), (0, "w1: reboots\n"));
    assert_eq!(desk.done(), ["w1 reboot"]);
    let (exit, out, err) = desk.run(&["reboot", "--wait"]);
    assert_eq!(exit, 0, "{out}{err}");
    assert_eq!(desk.done(), ["w1 reboot", "w1 well"]);
}

#[test]
fn all_are_asked_to_shut_down_and_who_refuses_is_told() {
    let desk = Desk::new(&[Mood::Well, Mood::Refuses, Mood::Well]);
    let (exit, out, err) = desk.run(&["shutdown"]);
    assert_eq!(exit, 1, "{out}{err}");
    let mut done = desk.done();
    done.sort();
    assert_eq!(done, ["w1 shutdown", "w3 shutdown"]);
    let rows = rows(&out);
    assert_eq!(rows[0], ["w1", "shutting down"]);
    assert_eq!(rows[1][..2], ["w2", "failed"]);
    assert!(rows[1][2].contains("etcd would lose its quorum"), "{out}");
    assert!(err.contains("1 of 3 nodes failed"), "{err}");
}

#[test]
fn a_config_is_in_effect_on_one_before_the_next_has_it() {
    let files = ["-f", "demo/w1.yaml", "demo/w2.yaml", "demo/w3.yaml"];
    let desk = Desk::new(&[Mood::Well, Mood::Sick, Mood::Well]);
    let args = [&["apply-config", "--wait", "--timeout", "3s"][..], &files].concat();
    let (exit, out, err) = desk.run(&args);
    assert_eq!(exit, 4, "{out}{err}");
    assert_eq!(desk.done(), ["w1 apply", "w1 well", "w2 apply"]);
    let rows = rows(&out);
    assert_eq!(rows[0], ["w1", "2", "yes", "config applied"]);
    assert_eq!(rows[1], ["w2", "-", "-", "failed"]);
    assert_eq!(rows[2], ["w3", "-", "-", "not started"]);
    assert!(err.contains("machines not started: w3"), "{err}");
    assert!(err.contains("the same command again"), "{err}");
    // With --at-once, or without --wait, all machines get their config at the same time.
    for more in [&["--wait", "--timeout", "3s", "--at-once"][..], &[]] {
        desk.done.lock().unwrap().clear();
        let args = [&["apply-config"][..], &files, more].concat();
        desk.run(&args);
        let done = desk.done();
        for name in ["w1", "w2", "w3"] {
            assert!(done.contains(&format!("{name} apply")), "{done:?}");
        }
    }
}

#[test]
fn a_key_that_one_cannot_read_with_is_used_by_none() {
    for (second, expected) in [(Mood::Refuses, 1), (Mood::Well, 0)] {
        let desk = Desk::new(&[Mood::Well, second]);
        let made = "gen config --name keys --endpoint 10.0.0.9 --control-planes w1=10.0.0.1,w2=10.0.0.2 --no-context";
        for line in [
            made,
            "rotate encryption-key keys",
            "rotate encryption-key keys",
        ] {
            let (exit, _, err) = run(desk.home.path(), &line.split(' ').collect::<Vec<_>>());
            assert_eq!(exit, 0, "{err}");
        }
        let files = ["-f", "keys/w1.yaml", "keys/w2.yaml"];
        let args = [&["apply-config", "--wait", "--timeout", "3s"][..], &files].concat();
        let (exit, out, err) = desk.run(&args);
        assert_eq!(exit, expected, "{out}{err}");
        let applied = desk
            .done()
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
fn a_machine_that_a_disruption_budget_holds_is_not_waited_for() {
    let desk = Desk::new(&[Mood::Held, Mood::Well]);
    let (exit, out, err) = desk.run(&["reboot"]);
    assert_eq!(exit, 1, "{out}{err}");
    assert!(
        out.contains("default/web") && !out.contains("another day"),
        "{out}"
    );
    assert!(err.contains("drain: cannot evict default/web"), "{err}");
    assert!(out.contains("not started"), "{out}");
}

#[test]
fn dry_runs_name_the_pods_that_lose_data_and_change_nothing() {
    let desk = Desk::new(&[Mood::Well]);
    release(desk.home.path());
    for command in [&["reboot"][..], &["shutdown"], &["upgrade", "new release"]] {
        let (exit, out, err) = desk.run(&[command, &["--dry-run"]].concat());
        assert_eq!(exit, 0, "{out}{err}");
        let warning = "w1: warning: pods that lose their emptyDir data: default/cache";
        assert!((out + &err).contains(warning), "{command:?}: {err}");
    }
    assert_eq!(desk.done(), [""; 0]);
}

#[test]
fn control_characters_from_machines_and_files_do_not_reach_the_terminal() {
    let desk = Desk::new(&[Mood::Well]);
    let (_, out, _) = desk.run(&["reboot", "--dry-run"]);
    assert!(out.contains("default/web\u{fffd}[2J\u{fffd}x\n"), "{out:?}");
    let (_, _, err) = desk.run(&["upgrade", "missing\u{1b}[2J"]);
    assert!(
        err.contains("missing") && !err.contains('\u{1b}'),
        "{err:?}"
    );
}

#[test]
fn a_drain_timeout_that_overrides_budgets_prints_a_warning() {
    let desk = Desk::new(&[Mood::Well]);
    let warns = |flags: &[&str]| {
        let (_, _, err) = desk.run(&[&["reboot", "--dry-run"], flags].concat());
        err.contains("is a hard limit")
    };
    assert!(warns(&["--drain-timeout=90s"]));
    assert!(!warns(&[]) && !warns(&["--drain-timeout=90s", "--budget-timeout=5m"]));
}

/// Writes a release file for version 1.2.0 whose parts total seven bytes.
fn release(home: &Path) {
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
fn a_release_is_everywhere_before_the_first_machine_restarts_with_it() {
    let desk = Desk::new(&[Mood::Well; 2]);
    release(desk.home.path());
    let (exit, out, err) = desk.run(&["upgrade", "new release", "--dry-run"]);
    assert_eq!(exit, 0, "{out}{err}");
    assert_eq!(rows(&out), [["w1", "would be upgraded"], ["w2", "would be upgraded"]]);
    assert_eq!(desk.done(), Vec::<String>::new());

    let (exit, out, err) = desk.run(&["upgrade", "new release"]);
    assert_eq!(exit, 0, "{out}{err}");
    let mut done = desk.done();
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
    let (exit, out, _) = desk.run(&["upgrade", "new release"]);
    assert_eq!(
        (exit, out.as_str()),
        (0, "all selected machines already run version 1.2.0\n")
    );
    let (exit, out, err) = desk.run(&["rollback"]);
    assert_eq!(exit, 0, "{out}{err}");
    assert_eq!(
        desk.done()
            .iter()
            .filter(|done| done.ends_with("starts 1.1.0"))
            .count(),
        2
    );
}

#[test]
fn rollback_never_boots_a_version_that_is_only_staged_or_was_just_left() {
    // w2 fails the upgrade, so w3 has 1.2.0 only staged.
    let desk = Desk::new(&[Mood::Well, Mood::GoesBack, Mood::Well]);
    release(desk.home.path());
    assert_eq!(desk.run(&["upgrade", "new release"]).0, 1);
    let starts = || {
        desk.done()
            .into_iter()
            .filter(|done| done.contains("starts"))
            .collect::<Vec<_>>()
    };
    let before = starts().len();

    let (exit, out, err) = desk.run(&["rollback", "--dry-run"]);
    assert_eq!(
        (exit, rows(&out)),
        (0, vec![vec!["w1", "1.2.0", "1.1.0"]]),
        "{err}"
    );
    assert_eq!(starts().len(), before);
    let (exit, out, err) = desk.run(&["rollback"]);
    assert!(
        exit == 0 && out.contains("rolled back  healthy on version 1.1.0"),
        "{out}{err}"
    );
    assert!(
        err.contains("skipping w2: version 1.2.0 failed") && err.contains("skipping w3"),
        "{err}"
    );
    let (exit, _, err) = desk.run(&["rollback"]);
    assert!(
        exit == 3 && err.contains("no version to roll back to"),
        "{err}"
    );
    assert_eq!(starts()[before..], ["w1 starts 1.1.0"]);
}

#[test]
fn the_first_machine_that_comes_back_old_ends_an_upgrade() {
    let desk = Desk::new(&[Mood::GoesBack, Mood::Well]);
    release(desk.home.path());
    let (exit, out, err) = desk.run(&["upgrade", "new release", "--drain-timeout", "5s"]);
    assert_eq!(exit, 1, "{out}{err}");
    assert!(!desk.done().contains(&"w2 starts 1.2.0".to_owned()));
    assert!(
        rows(&out)[0][2].contains("rolled back to version 1.1.0: kubelet.service does not run"),
        "{out}"
    );
    assert_eq!(rows(&out)[1], ["w2", "not started"], "{out}");
    let next = format!(
        "continue with: machinectl upgrade 'new release' -n {} --drain-timeout 5s",
        desk.nodes[1]
    );
    assert!(err.contains(&next), "{err}");
}

#[test]
fn all_that_speaks_against_a_release_is_told_before_anything_is_sent() {
    let desk = Desk::new(&[Mood::Well, Mood::Refuses]);
    release(desk.home.path());
    for more in [&[][..], &["--dry-run"]] {
        let (exit, out, err) = desk.run(&[&["upgrade", "new release"], more].concat());
        assert_eq!(exit, 3, "{out}{err}");
        assert!(
            err.contains("w2: its disk is full\n  w2: it is old"),
            "{err}"
        );
    }
    assert_eq!(desk.done(), Vec::<String>::new());
}

#[test]
fn nothing_is_reset_before_all_were_asked_and_a_person_has_agreed() {
    let desk = Desk::new(&[Mood::Well, Mood::Refuses]);
    for (words, code, said) in [
        (&["--yes"][..], 1, "the last member\n  no such disk"),
        (&["--force"], 2, "--yes"),
        (
            &["--force", "--yes", "--dry-run"],
            0,
            "w2 loses all of /dev/sdb (serial S1)",
        ),
        (&["--force", "--yes", "--wipe", "etcd"], 2, "etcd leave"),
    ] {
        let (exit, out, err) = desk.run(&[&["reset"], words].concat());
        assert!(
            exit == code && format!("{out}{err}").contains(said),
            "{words:?}: {exit} {out}{err}"
        );
        assert_eq!(desk.done(), [""; 0]);
    }
    assert_eq!(
        run(desk.home.path(), &["reset", "--yes"]).0,
        2,
        "reset must fail when no machine is named"
    );
    let (exit, out, err) = desk.run(&["reset", "--force", "--yes", "--disk", "S1"]);
    assert_eq!(exit, 0, "{out}{err}");
    assert_eq!(
        desk.done(),
        ["w1 reset Etcd [\"S1\"]", "w2 reset Etcd [\"S1\"]"]
    );
}

#[test]
fn a_reset_that_is_called_off_ends_those_behind_it() {
    let desk = Desk::new(&[Mood::Held, Mood::Well]);
    let (exit, _, err) = desk.run(&["reset", "--yes", "--wipe", "state"]);
    assert!(
        exit == 1 && err.contains("called off") && err.contains("machines not started: w2"),
        "{err}"
    );
    assert_eq!(desk.done(), ["w1 reset State []"]);
}
