//! Runs `apply` and `rotate` against fake machines, to test that their safeguards stop a change.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a failed test may panic, and test files need no atomic writes"
)]

#[path = "guards/charts.rs"]
mod charts;
mod common;
mod fake;

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use fake::key_rotation::FakeRotation;
use fake::{FakeMode, FakeState};
use machine_config::generate::{
    generate_secrets_yaml, generate_successor_secrets, render_secrets_yaml,
};
use machine_config::{ClusterSecrets, RotationScope, SigningKey};
use machine_pki::CaKind;
use machine_pki::code::EnrolmentCode;
use machined_proto::v1::KeyRotationStatus;

const CLUSTER: &str = "\
apiVersion: machined/v1
kind: Cluster
name: home
secrets: secrets.yaml
config:
  - cluster: {virtualIP: 192.0.2.10, kubernetesVersion: v1.37}
machines:
";

const INSTALL: &str = "apply --yes --bootstrap --timeout 3s";

struct Repository {
    dir: tempfile::TempDir,
    secrets: ClusterSecrets,
}

impl Repository {
    fn new() -> Self {
        let text = generate_secrets_yaml(SystemTime::now()).unwrap();
        let repo = Self {
            dir: tempfile::tempdir().unwrap(),
            secrets: machine_config::parse_secrets_file(text.expose().as_bytes()).unwrap(),
        };
        repo.write("secrets.yaml", text.expose());
        repo.write("cluster.yaml", CLUSTER);
        repo
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.path().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).unwrap()
    }

    /// Starts a fake machine, and adds it to the cluster file. Only `cp1` is a control plane.
    fn serve(&self, name: &str, mode: FakeMode, state: FakeState) -> FakeState {
        let (ca, certificate_name) = match mode {
            FakeMode::Code(_) => (fake::generate_ca(), "machined-enrolment"),
            _ => (self.secrets.signing_ca(CaKind::Machine).unwrap(), name),
        };
        let (port, state) = fake::start_as(&ca, certificate_name, mode, state);
        let role = if name == "cp1" {
            "controlplane"
        } else {
            "worker"
        };
        let entry = format!("  {name}: {{role: {role}, address: '127.0.0.1:{port}'}}\n");
        self.write("cluster.yaml", &(self.read("cluster.yaml") + &entry));
        state
    }

    fn serve_installed(&self, mode: FakeMode) -> FakeState {
        let state = FakeState {
            is_installed: true,
            ..FakeState::default()
        };
        self.serve("cp1", mode, state)
    }

    fn serve_rotation(&self, name: &str, rotation: &FakeRotation) {
        let state = FakeState {
            rotation: Some(rotation.clone()),
            ..FakeState::default()
        };
        self.serve(name, FakeMode::Configured, state);
    }

    /// Writes new Kubernetes keys to `file`, and returns a rotation that entered `pass` two days ago.
    fn write_new_keys(&self, file: &str, pass: &str) -> FakeRotation {
        let scope = RotationScope::Kubernetes;
        let new = generate_successor_secrets(&self.secrets, &[scope], SystemTime::now()).unwrap();
        self.write(file, render_secrets_yaml(&new).expose());
        let keys = new.signing_keys(scope);
        let status = KeyRotationStatus {
            scope: scope.as_str().to_owned(),
            fingerprints: keys.values().map(SigningKey::fingerprint).collect(),
            pass: pass.to_owned(),
            seconds_in_pass: 48 * 3600,
            pending: String::new(),
        };
        FakeRotation {
            status,
            ..FakeRotation::default()
        }
    }

    /// Checks the exit code, and that the output contains `expected`.
    fn expect(&self, args: &str, code: i32, expected: &str) {
        let mut command = common::at_home(self.dir.path());
        command
            .args(args.split(' '))
            .timeout(Duration::from_secs(60));
        let (actual, out, err) = common::run_and_capture(&mut command);
        let output = out + &err;
        assert_eq!(actual, code, "machinectl {args}\n{output}");
        assert!(output.contains(expected), "{expected}: {output}");
    }

    /// Runs `apply` on a pseudo-terminal, calls `at_prompt`, confirms, and returns the output.
    fn apply_with_prompt(&self, at_prompt: impl FnOnce()) -> String {
        let line = r#""$PROGRAM" apply --timeout 3s"#;
        let mut child = Command::new("timeout")
            .args(["60", "script", "-qec", line, "/dev/null"])
            .env_clear()
            .env("PROGRAM", env!("CARGO_BIN_EXE_machinectl"))
            .env("HOME", self.dir.path())
            .env("PATH", "/usr/bin:/bin")
            .current_dir(self.dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut out, mut shown) = (BufReader::new(child.stdout.take().unwrap()), String::new());
        while !shown.contains("type yes") {
            let length = out.read_line(&mut shown).unwrap();
            assert!(length > 0, "no prompt: {shown}");
        }
        at_prompt();
        child.stdin.as_mut().unwrap().write_all(b"yes\n").unwrap();
        out.read_to_string(&mut shown).unwrap();
        child.wait().unwrap();
        shown
    }
}

fn assert_install_needs_erase_flag(repo: &Repository, machine: &FakeState, args: &str) {
    repo.expect(args, 3, "--erase-installation cp1");
    assert!(machine.documents.lock().unwrap().is_empty());
    // The fake machine stays in the installer, so the wait after the install times out.
    repo.expect(
        &format!("{args} --erase-installation cp1"),
        4,
        "did not start with its config",
    );
    assert_eq!(machine.documents.lock().unwrap().len(), 1);
}

#[test]
fn installation_blocks_the_plan() {
    let repo = Repository::new();
    let machine = repo.serve_installed(FakeMode::Credential);
    repo.expect(
        INSTALL,
        3,
        "nothing was changed: cp1 runs from the installer image, but /dev/sda",
    );
    assert_install_needs_erase_flag(&repo, &machine, INSTALL);
}

#[test]
fn installation_stops_an_enrolment_by_code() {
    let repo = Repository::new();
    let code = EnrolmentCode::generate().unwrap().to_string();
    let banner = "machined: maintenance, waiting for a config at 127.0.0.1";
    repo.write(
        "cp1.log",
        &format!("{banner}\nmachined: enrolment code {code}\n"),
    );
    let machine = repo.serve_installed(FakeMode::Code(code));
    assert_install_needs_erase_flag(&repo, &machine, &format!("{INSTALL} --consoles ."));
}

#[test]
fn config_that_arrives_during_the_prompt_is_not_overwritten() {
    for count in [1, 0] {
        let repo = Repository::new();
        let machine = repo.serve("cp1", FakeMode::Configured, FakeState::default());
        let shown =
            repo.apply_with_prompt(|| machine.later_generations.store(count, Ordering::SeqCst));
        let actions = machine.done.lock().unwrap().join("\n");
        assert_eq!(actions.contains("cp1 apply"), count == 0, "{shown}");
        let is_reported = shown.contains("cp1 received config generation 3");
        assert_eq!(is_reported, count == 1, "{shown}");
    }
}

fn assert_finish_needs_token_flag(change: impl FnOnce(&mut FakeRotation), expected: &str) {
    let repo = Repository::new();
    let mut rotation = repo.write_new_keys("secrets.next.yaml", "issue");
    change(&mut rotation);
    repo.serve_rotation("cp1", &rotation);
    let old = repo.read("secrets.yaml");
    repo.expect("rotate finish .", 3, expected);
    assert!(!rotation.may_forget.load(Ordering::SeqCst) && repo.read("secrets.yaml") == old);
    repo.expect(
        "rotate finish . --accept-stale-tokens",
        0,
        "rollout started",
    );
    assert!(rotation.may_forget.load(Ordering::SeqCst) && repo.read("secrets.yaml") != old);
}

#[test]
fn stale_tokens_block_rotate_finish() {
    assert_finish_needs_token_flag(|rotation| rotation.stale_token_requests = 2, "default/old");
}

#[test]
fn tokens_on_hosts_block_rotate_finish() {
    let pod = "kube-system/multus-x";
    assert_finish_needs_token_flag(
        |rotation| rotation.host_token_pods.push(pod.to_owned()),
        pod,
    );
}

#[test]
fn leftover_next_secrets_are_not_reused() {
    let repo = Repository::new();
    repo.serve_rotation("cp1", &repo.write_new_keys("secrets.yaml", "forget"));
    let leaked = repo.read("secrets.yaml");
    repo.write("secrets.next.yaml", &leaked);
    repo.expect(
        "rotate start . --only kubernetes --now",
        0,
        "wrote the new keys",
    );
    assert_ne!(repo.read("secrets.yaml"), leaked);
}

#[test]
fn retired_keys_block_apply() {
    let repo = Repository::new();
    repo.serve_rotation("cp1", &repo.write_new_keys("newest.yaml", "forget"));
    repo.expect(
        "apply --yes --timeout 3s",
        3,
        "nothing was changed: the secrets file is outdated",
    );
}

#[test]
fn misplaced_pod_blocks_a_repeated_finish_only_if_a_kubelet_may_restart() {
    for (worker_pass, code, expected) in [
        (Some("forget"), 0, "rollout started"),
        (Some("issue"), 3, "default/web"),
        (None, 3, "default/web"),
    ] {
        let repo = Repository::new();
        let mut rotation = repo.write_new_keys("secrets.yaml", "forget");
        rotation.misplaced_pods.push("default/web".to_owned());
        repo.serve_rotation("cp1", &rotation);
        if let Some(pass) = worker_pass {
            rotation.status.pass = pass.to_owned();
            repo.serve_rotation("w1", &rotation);
        }
        repo.expect("rotate finish .", code, expected);
    }
}
