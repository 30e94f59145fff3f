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

use fake::{Manner, start};
use machine_pki::AuthorityKind;

/// The escape sequences that enter and leave the terminal's alternate screen.
const ENTERS: &str = "\u{1b}[?1049h";
const LEAVES: &str = "\u{1b}[?1049l";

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
fn until(shown: &mut String, out: &mut impl Read, text: &str) {
    while !shown.contains(text) {
        let mut part = [0; 4096];
        let length = out.read(&mut part).unwrap();
        assert!(length > 0, "the output ended without {text:?}: {shown}");
        shown.push_str(&String::from_utf8_lossy(&part[..length]));
    }
}

/// Returns the PID of the only child process of `child`.
fn below(child: &Child) -> String {
    let found = Command::new("pgrep")
        .args(["-P", &child.id().to_string()])
        .output()
        .unwrap();
    String::from_utf8(found.stdout).unwrap().trim().to_owned()
}

#[test]
fn the_terminal_is_given_back_after_a_key_and_after_a_signal() {
    let home = tempfile::tempdir().unwrap();
    let run = |line: &str| {
        let ran = at_home(PROGRAM, home.path()).args(line.split(' ')).output();
        assert!(ran.unwrap().status.success(), "{line}");
    };
    run("gen secrets");
    let secrets = std::fs::read(home.path().join("secrets.yaml")).unwrap();
    let secrets = machine_config::read_secrets(&secrets).unwrap();
    let authority = secrets.authority(AuthorityKind::Machine).unwrap();
    let (port, _) = start(&authority, Manner::Configured);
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
        until(&mut shown, &mut out, "controlplane");
        assert!(shown.contains(ENTERS) && !shown.contains(LEAVES));
        match signal {
            None => keys.write_all(b"q").unwrap(),
            Some(signal) => {
                let told = Command::new("kill")
                    .args([signal, &below(&script)])
                    .status();
                assert!(told.unwrap().success());
            }
        }
        until(&mut shown, &mut out, LEAVES);
        assert!(script.wait().unwrap().success(), "{signal:?}: {shown}");
    }
}

#[test]
fn without_a_terminal_it_names_another_way() {
    let home = tempfile::tempdir().unwrap();
    let ran = at_home(PROGRAM, home.path())
        .args(["gen", "config", "--name", "demo", "--endpoint", "192.0.2.1"])
        .args(["--control-planes", "cp1=127.0.0.1:1"])
        .output();
    assert!(ran.unwrap().status.success());
    let ran = at_home(PROGRAM, home.path())
        .arg("dashboard")
        .output()
        .unwrap();
    let err = String::from_utf8(ran.stderr).unwrap();
    assert_eq!(ran.status.code(), Some(2), "{err}");
    assert!(
        err.contains("requires an interactive terminal") && err.contains("machinectl status"),
        "{err}"
    );
}
