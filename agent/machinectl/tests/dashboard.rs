//! Runs the dashboard on a pseudo-terminal from `script`, and checks that the terminal is restored
//! however the dashboard exits.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a panic is how a test reports failure"
)]

mod fake;

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use fake::{FakeMode, start};
use machine_pki::CaKind;

/// The escape sequences that enter and leave the terminal's alternate screen.
const ENTER_ALTERNATE_SCREEN: &str = "\u{1b}[?1049h";
const LEAVE_ALTERNATE_SCREEN: &str = "\u{1b}[?1049l";

const PROGRAM: &str = env!("CARGO_BIN_EXE_machinectl");

fn at_home(program: &str, home: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("HOME", home)
        .env("PATH", "/usr/bin:/bin")
        .env("TERM", "xterm")
        .current_dir(home);
    command
}

/// Appends output to `shown` until it contains `text`.
fn read_until(shown: &mut String, out: &mut impl Read, text: &str) {
    while !shown.contains(text) {
        let mut part = [0; 4096];
        let length = out.read(&mut part).unwrap();
        assert!(length > 0, "the output ended without {text:?}: {shown}");
        shown.push_str(&String::from_utf8_lossy(&part[..length]));
    }
}

/// Returns the PID of the only child process of `child`.
fn only_child_pid(child: &Child) -> String {
    let found = Command::new("pgrep")
        .args(["-P", &child.id().to_string()])
        .output()
        .unwrap();
    String::from_utf8(found.stdout).unwrap().trim().to_owned()
}

#[test]
fn dashboard_restores_the_terminal_on_quit_and_on_signals() {
    let home = tempfile::tempdir().unwrap();
    let run = |line: &str| {
        let output = at_home(PROGRAM, home.path()).args(line.split(' ')).output();
        assert!(output.unwrap().status.success(), "{line}");
    };
    run("gen secrets");
    let secrets = std::fs::read(home.path().join("secrets.yaml")).unwrap();
    let secrets = machine_config::parse_secrets_file(&secrets).unwrap();
    let ca = secrets.signing_ca(CaKind::Machine).unwrap();
    let (port, _) = start(&ca, FakeMode::Configured);
    run(&format!(
        "context add demo --secrets secrets.yaml -n cp1=127.0.0.1:{port}"
    ));
    for signal in [None, Some("-TERM"), Some("-INT")] {
        let line = format!("stty rows 24 cols 80; exec {PROGRAM} dashboard");
        let mut script = at_home("script", home.path())
            .args(["-qefc", &line, "/dev/null"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut keys, mut out) = (script.stdin.take().unwrap(), script.stdout.take().unwrap());
        let mut shown = String::new();
        read_until(&mut shown, &mut out, "controlplane");
        assert!(shown.contains(ENTER_ALTERNATE_SCREEN) && !shown.contains(LEAVE_ALTERNATE_SCREEN));
        match signal {
            None => keys.write_all(b"q").unwrap(),
            Some(signal) => {
                let kill_status = Command::new("kill")
                    .args([signal, &only_child_pid(&script)])
                    .status();
                assert!(kill_status.unwrap().success());
            }
        }
        read_until(&mut shown, &mut out, LEAVE_ALTERNATE_SCREEN);
        assert!(script.wait().unwrap().success(), "{signal:?}: {shown}");
    }
}

#[test]
fn dashboard_without_a_terminal_suggests_the_status_command() {
    let home = tempfile::tempdir().unwrap();
    let output = at_home(PROGRAM, home.path())
        .args(["gen", "config", "--name", "demo", "--endpoint", "192.0.2.1"])
        .args(["--control-planes", "cp1=127.0.0.1:1"])
        .output();
    assert!(output.unwrap().status.success());
    let output = at_home(PROGRAM, home.path())
        .arg("dashboard")
        .output()
        .unwrap();
    let err = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{err}");
    assert!(
        err.contains("requires an interactive terminal") && err.contains("machinectl status"),
        "{err}"
    );
}
