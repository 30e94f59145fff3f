//! Tests machinectl against a fake machine API over real TLS.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a panic is how a test reports failure"
)]

mod common;
mod fake;
#[path = "machine/json_fields.rs"]
mod json_fields;

use std::path::Path;

use fake::{FakeMode, FakeState, start, start_as};
use machine_pki::code::EnrolmentCode;
use machine_pki::{CaKind, CertificateAuthority, Secret};
use tempfile::TempDir;

/// A home directory with a cluster's configs and context, and the cluster's machine CA.
struct Workstation {
    home: TempDir,
    machine_ca: CertificateAuthority,
}

impl Workstation {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let args = [
            "gen",
            "config",
            "--name",
            "demo",
            "--endpoint",
            "10.0.2.15",
            "--control-planes",
            "cp1",
        ];
        assert_eq!(run(home.path(), &args).0, 0);
        let text = std::fs::read(home.path().join("demo/secrets.yaml")).unwrap();
        let secrets = machine_config::parse_secrets_file(&text).unwrap();
        let machine_ca = secrets.signing_ca(CaKind::Machine).unwrap();
        Self { home, machine_ca }
    }

    fn run(&self, args: &[&str]) -> (i32, String, String) {
        run(self.home.path(), args)
    }

    fn run_ok(&self, args: &[&str]) -> String {
        let (code, out, err) = self.run(args);
        assert_eq!(code, 0, "{args:?}: {out}{err}");
        out
    }

    /// Enrols cp1 with an enrolment code, and returns the exit code, standard output and standard
    /// error.
    fn enrol(&self, port: u16, code: &str) -> (i32, String, String) {
        let node = format!("cp1=127.0.0.1:{port}");
        self.run(&[
            "apply-config",
            "-n",
            &node,
            "-f",
            "demo/cp1.yaml",
            "--code",
            code,
        ])
    }
}

fn run(home: &Path, args: &[&str]) -> (i32, String, String) {
    common::run_and_capture(common::at_home(home).args(args))
}

fn received_config_count(state: &FakeState) -> usize {
    state.documents.lock().unwrap().len()
}

fn random_code() -> String {
    EnrolmentCode::generate().unwrap().to_string()
}

#[test]
fn machine_is_enrolled_with_its_console_code() {
    let workstation = Workstation::new();
    let code = random_code();
    // A machine without a config uses its own CA, which the client does not trust.
    let (port, state) = start(&fake::generate_ca(), FakeMode::Code(code.clone()));
    let (exit, out, err) = workstation.enrol(port, &code.to_lowercase());
    assert_eq!(exit, 0, "{err}");
    assert!(out.contains("enrolled"), "{out}");
    let sent = std::fs::read(workstation.home.path().join("demo/cp1.yaml")).unwrap();
    assert_eq!(*state.documents.lock().unwrap(), [sent]);
    assert_eq!(*state.proofs.lock().unwrap(), 1);
}

#[test]
fn config_is_not_sent_if_the_machine_rejects_the_code() {
    let workstation = Workstation::new();
    let (port, state) = start(&fake::generate_ca(), FakeMode::Code(random_code()));
    let (exit, _, err) = workstation.enrol(port, &random_code());
    assert_eq!(exit, 5, "{err}");
    assert!(
        err.contains("rejected the enrolment code; the config was not sent"),
        "{err}"
    );
    assert_eq!(received_config_count(&state), 0);
}

#[test]
fn config_is_not_sent_to_an_impostor_that_echoes_the_proof() {
    let workstation = Workstation::new();
    let (port, state) = start(&fake::generate_ca(), FakeMode::EchoesProof);
    let (exit, _, err) = workstation.enrol(port, &random_code());
    assert_eq!(exit, 5, "{err}");
    assert!(
        err.contains("could not prove that it knows the enrolment code"),
        "{err}"
    );
    assert_eq!(
        (received_config_count(&state), *state.proofs.lock().unwrap()),
        (0, 1)
    );
}

#[test]
fn enrolling_a_configured_machine_with_a_code_reports_that_it_already_has_a_config() {
    let workstation = Workstation::new();
    let (port, _) = start(&workstation.machine_ca, FakeMode::Configured);
    let (exit, _, err) = workstation.enrol(port, &random_code());
    assert!(
        exit == 1 && err.contains("already has a config"),
        "{exit} {err}"
    );
}

#[test]
fn machine_with_an_enrolment_bundle_is_enrolled_without_a_code() {
    let workstation = Workstation::new();
    let (port, state) = start(&workstation.machine_ca, FakeMode::Credential);
    let node = format!("cp1=127.0.0.1:{port}");
    let out = workstation.run_ok(&["apply-config", "-n", &node, "-f", "demo/cp1.yaml"]);
    assert!(out.contains("enrolled"), "{out}");
    assert_eq!(received_config_count(&state), 1);
    let (exit, out, _) = workstation.run(&["health", "-n", &node]);
    assert!(exit == 1 && out.contains("maintenance"), "{out}");
    // Suggested commands include the context that was selected.
    let (_, out, _) = workstation.run(&["health", "-n", &node, "--context", "demo"]);
    assert!(
        out.contains("next: machinectl -c demo apply-config"),
        "{out}"
    );
    let (exit, _, err) = workstation.run(&["status", "-n", &node]);
    assert!(exit == 1 && err.contains("maintenance"), "{err}");
}

#[test]
fn a_machine_of_another_cluster_is_not_trusted() {
    let workstation = Workstation::new();
    let (port, state) = start(&fake::generate_ca(), FakeMode::Configured);
    let node = format!("cp1=127.0.0.1:{port}");
    let (exit, _, err) = workstation.run(&["apply-config", "-n", &node, "-f", "demo/cp1.yaml"]);
    assert_eq!(exit, 5, "{err}");
    assert!(
        err.contains("not issued by this context's machine CA"),
        "{err}"
    );
    assert_eq!(received_config_count(&state), 0);
}

#[test]
fn machine_with_a_certificate_for_another_name_is_not_trusted() {
    let workstation = Workstation::new();
    let (port, _) = start(&workstation.machine_ca, FakeMode::Configured);
    let (exit, _, err) = workstation.run(&["status", "-n", &format!("cp2=127.0.0.1:{port}")]);
    assert!(
        exit == 5 && err.contains("its certificate is not valid for the name cp2"),
        "{err}"
    );
}

#[test]
fn rejected_client_certificate_is_reported_as_the_cause() {
    let workstation = Workstation::new();
    let (port, _) = start(&workstation.machine_ca, FakeMode::Configured);
    // This context has the machine's CA but a client certificate from another CA. With TLS 1.3, the
    // client learns of the rejection only after its side of the handshake has finished.
    let other = Workstation::new();
    let path = workstation
        .home
        .path()
        .join(".config/machinectl/config.yaml");
    let load = |path: &Path| machinectl::client::context::Contexts::load(path).unwrap();
    let other_contexts = load(&other.home.path().join(".config/machinectl/config.yaml"));
    let mut contexts = load(&path);
    let mut mixed = contexts.find("demo").unwrap().clone();
    mixed.name = "mixed".into();
    mixed.certificate = other_contexts.find("demo").unwrap().certificate.clone();
    mixed.key = Secret::new(other_contexts.find("demo").unwrap().key.expose().to_owned());
    contexts.add_or_replace(mixed, false).unwrap();
    contexts.save().unwrap();
    let node = format!("cp1=127.0.0.1:{port}");
    for _ in 0..5 {
        let (exit, _, err) = workstation.run(&["status", "-c", "mixed", "-n", &node]);
        assert_eq!(exit, 5, "{err}");
        assert!(err.contains("client certificate"), "{err}");
    }
}

#[test]
fn status_reports_that_the_server_on_the_api_port_does_not_use_tls() {
    let workstation = Workstation::new();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let _ = std::io::Write::write_all(&mut stream.unwrap(), b"SSH-2.0-OpenSSH_9.2\r\n");
        }
    });
    let (exit, _, err) = workstation.run(&["status", "-n", &format!("cp1=127.0.0.1:{port}")]);
    assert!(
        exit == 4 && err.contains("does not use TLS"),
        "{exit} {err}"
    );
}

#[test]
fn status_config_logs_bootstrap_and_power_commands_succeed_against_a_fake_machine() {
    let workstation = Workstation::new();
    let (port, state) = start(&workstation.machine_ca, FakeMode::Configured);
    let node = format!("cp1=127.0.0.1:{port}");
    let good = |args: &[&str]| {
        let all: Vec<&str> = args.iter().copied().chain(["-n", &node]).collect();
        workstation.run_ok(&all)
    };
    assert!(good(&["status"]).contains("controlplane"));
    assert!(good(&["status", "--wait"]).contains("yes"));
    let value: serde_json::Value = serde_json::from_str(&good(&["status", "-o", "json"])).unwrap();
    assert_eq!(value[0]["result"]["nodeReady"], true);
    assert!(good(&["bootstrap", "--wait"]).contains("Ready"));
    assert!(good(&["config", "get"]).contains("generation: 2"));
    assert!(good(&["config", "history"]).contains("confirmed"));
    assert!(good(&["config", "rollback", "1"]).contains("as generation 3"));
    assert!(good(&["config", "diff"]).contains("-generation: 1\n+generation: 2"));
    assert_eq!(good(&["plan"]), "cp1: nothing to do\n");
    assert!(good(&["plan", "-o", "yaml"]).contains("stages"));
    let events = good(&["events", "--kind", "audit", "-o", "json"]);
    assert_eq!(events.lines().count(), 1, "{events}");
    assert!(good(&["logs", "kubelet", "--since", "5m", "-b", "-1"]).contains("hello from kubelet"));
    for args in [
        &["dmesg"][..],
        &["services"],
        &["health"],
        &["reboot"],
        &["shutdown"],
    ] {
        good(args);
    }
    assert!(good(&["version"]).contains("9.9.9"));
    let applied = good(&["apply-config", "-f", "demo/cp1.yaml", "--wait"]);
    assert!(applied.contains("config applied"), "{applied}");
    assert_eq!(received_config_count(&state), 1);
}

#[test]
fn follow_prints_the_log_of_every_machine_in_a_large_cluster() {
    use std::io::BufRead;
    let workstation = Workstation::new();
    let count = machinectl::client::fleet::MAX_CONCURRENT_MACHINES + 1;
    let nodes = (0..count).map(|index| {
        let name = format!("w{index}");
        let state = FakeState::default();
        let (port, _) = start_as(&workstation.machine_ca, &name, FakeMode::Configured, state);
        format!("{name}=127.0.0.1:{port}")
    });
    let mut child = std::process::Command::new(env!("CARGO_BIN_EXE_machinectl"))
        .args([
            "dmesg",
            "--follow",
            "-n",
            &nodes.collect::<Vec<_>>().join(","),
        ])
        .env_clear()
        .env("HOME", workstation.home.path())
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let output = std::io::BufReader::new(child.stdout.take().unwrap());
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(output.lines().take(count).count()));
    let printed = receiver.recv_timeout(std::time::Duration::from_secs(60));
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(printed, Ok(count));
}

#[test]
fn etcd_members_remove_forfeit_and_snapshot_commands_work() {
    let workstation = Workstation::new();
    let (port, _) = start(&workstation.machine_ca, FakeMode::Configured);
    let node = format!("cp1=127.0.0.1:{port}");
    let run = |args: &[&str]| {
        let all: Vec<&str> = ["etcd"].iter().chain(args).copied().collect();
        workstation.run(&[&all[..], &["-n", &node]].concat())
    };
    let (exit, out, _) = run(&["members"]);
    assert!(
        exit == 0 && out.contains("cp2") && out.contains("no answer"),
        "{out}"
    );
    let (exit, out, _) = run(&["members", "-o", "json"]);
    let value: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!((exit, &value["members"][0]["leader"]), (0, &true.into()));
    for member in ["cp2", "b"] {
        let (exit, out, _) = run(&["remove", member]);
        assert!(
            exit == 0 && out.contains("removed etcd member cp2 (b)"),
            "{out}"
        );
    }
    let (exit, _, err) = run(&["remove", "cp1"]);
    assert!(exit == 1 && err.contains("cp1 answers"), "{err}");
    let (exit, _, err) = run(&["remove", "cp3"]);
    assert!(exit == 2 && err.contains("cp1 (a), cp2 (b)"), "{err}");

    let (exit, out, _) = run(&["forfeit-leadership"]);
    assert!(
        exit == 0 && out.contains("cp2 is now the etcd leader"),
        "{out}"
    );

    let (exit, out, _) = run(&["snapshot", "etcd.db"]);
    assert!(exit == 0 && out.contains("4128 bytes"), "{out}");
    let (exit, _, err) = run(&["snapshot", "etcd.db"]);
    assert!(exit == 2 && err.contains("already exists"), "{err}");
    let (exit, _, err) = run(&["snapshot", "other.db"]);
    assert!(
        exit == 1 && err.contains("bytes received does not match; the download was discarded"),
        "{err}"
    );
    let files: Vec<_> = std::fs::read_dir(workstation.home.path())
        .unwrap()
        .flatten()
        .collect();
    let names: Vec<_> = files.iter().map(|file| file.file_name()).collect();
    let kept = |name: &&std::ffi::OsString| name.to_string_lossy().contains(".db");
    assert_eq!(
        names.iter().filter(kept).collect::<Vec<_>>(),
        ["etcd.db"],
        "{names:?}"
    );
    use std::os::unix::fs::PermissionsExt;
    let mode = workstation
        .home
        .path()
        .join("etcd.db")
        .metadata()
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn token_commands_work_and_never_print_the_secret_to_stderr() {
    let workstation = Workstation::new();
    let (port, _) = start(&workstation.machine_ca, FakeMode::Configured);
    let node = format!("cp1=127.0.0.1:{port}");
    let run = |args: &[&str]| {
        let all: Vec<&str> = ["token"].iter().chain(args).copied().collect();
        let (exit, out, err) = workstation.run(&[&all[..], &["-n", &node]].concat());
        assert!(!err.contains("0123456789"), "{err}");
        (exit, out, err)
    };
    let (exit, out, err) = run(&["create"]);
    assert_eq!((exit, &*out, &*err), (0, "abcdef.0123456789abcdef\n", ""));
    let (exit, out, err) = run(&["create", "--print-join-command"]);
    let hash = "0f".repeat(32);
    let command = format!(
        "kubeadm join 10.0.2.15:6443 --token abcdef.0123456789abcdef \
         --discovery-token-ca-cert-hash sha256:{hash}\n"
    );
    assert!(
        exit == 0
            && out == command
            && err.contains(&machine_config::KubernetesVersion::NEWEST.to_string()),
        "{out}{err}"
    );
    let (exit, out, err) = run(&["create", "--ttl", "0", "-o", "json"]);
    let value: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert!(exit == 0 && value["expires"].is_null(), "{out}");
    assert!(err.contains("token abcdef never expires"), "{err}");

    for (args, code, why) in [
        (
            &["create", "Abcdef.0123456789abcdef"][..],
            2,
            "6 and 16 characters of a-z",
        ),
        (
            &["create", "--groups", "system:masters"],
            2,
            "token group 1 must be",
        ),
        (
            &["create", "--ttl", "1ms"],
            2,
            "must be at least one second",
        ),
        (
            &["create", "--usages", "signing", "--print-join-command"],
            2,
            "both the signing and authentication usages",
        ),
        (&["create", "--usages", "everything"], 2, "authentication"),
        (
            &["create", "taken0.0123456789abcdef"],
            1,
            "another token taken0",
        ),
        (&["delete", "ABCDEF.0123456789abcdef"], 2, "first six"),
        (&["delete", "fedcba"], 1, "no token fedcba"),
    ] {
        let (exit, _, err) = run(args);
        assert!(exit == code && err.contains(why), "{args:?}: {exit} {err}");
    }
    let (exit, out, _) = run(&["list"]);
    assert!(
        exit == 0 && out.contains("never") && out.contains("1970-01-01"),
        "{out}"
    );
    let (exit, out, _) = run(&["delete", "abcdef.0123456789abcdef"]);
    assert_eq!((exit, &*out), (0, "deleted token abcdef\n"));
}

#[test]
fn permission_denied_exits_5_and_stale_generation_or_nothing_to_confirm_exits_1() {
    let workstation = Workstation::new();
    let (port, _) = start(&workstation.machine_ca, FakeMode::Configured);
    let node = format!("cp1=127.0.0.1:{port}");
    let (exit, _, err) = workstation.run(&["services", "restart", "kubelet", "-n", &node]);
    assert!(exit == 5 && err.contains("reader may not"), "{err}");
    let (exit, _, err) = workstation.run(&["confirm", "-n", &node]);
    assert!(
        exit == 1 && err.contains("no config is being tried"),
        "{err}"
    );
    let args = [
        "apply-config",
        "-n",
        &node,
        "-f",
        "demo/cp1.yaml",
        "--expected-generation",
        "7",
    ];
    let (exit, _, err) = workstation.run(&args);
    assert!(exit == 1 && err.contains("newest generation is 2"), "{err}");
}

#[test]
fn status_shows_reachable_machines_when_another_is_down() {
    let workstation = Workstation::new();
    let (port, _) = start(&workstation.machine_ca, FakeMode::Configured);
    let nodes = format!("cp1=127.0.0.1:{port},w1=127.0.0.1:1");
    let (exit, out, err) = workstation.run(&["status", "-n", &nodes]);
    assert!(
        exit == 4 && out.contains("controlplane") && err.contains("refused"),
        "{out}{err}"
    );
    assert!(err.contains("1 of 2 nodes failed"), "{err}");
}

#[test]
fn redacted_config_can_be_applied_and_is_sent_without_secrets() {
    let workstation = Workstation::new();
    let (port, state) = start(&workstation.machine_ca, FakeMode::Configured);
    let node = format!("cp1=127.0.0.1:{port}");
    let own = std::fs::read(workstation.home.path().join("demo/cp1.yaml")).unwrap();
    let shown = machine_config::parse_and_validate(&own)
        .unwrap()
        .redacted_yaml();
    assert!(shown.contains("<redacted>"));
    std::fs::write(workstation.home.path().join("x.yaml"), shown).unwrap();
    let (exit, _, err) = workstation.run(&["apply-config", "-n", &node, "-f", "x.yaml"]);
    assert_eq!(exit, 0, "{err}");
    assert!(
        err.contains("the machine keeps its current secrets"),
        "{err}"
    );
    let sent = state.documents.lock().unwrap().pop().unwrap();
    let sent = machine_config::parse_and_validate(&sent).unwrap();
    assert_eq!(sent.secrets, None);
    assert_eq!(sent.config.hostname().to_string(), "cp1");
}

#[test]
fn kubeconfig_is_written_with_mode_0600_and_server_override_sets_tls_server_name() {
    use std::os::unix::fs::PermissionsExt;
    let workstation = Workstation::new();
    let (port, _) = start(&workstation.machine_ca, FakeMode::Configured);
    let node = format!("cp1=127.0.0.1:{port}");
    let args = [
        "kubeconfig",
        "-n",
        &node,
        "--server",
        "https://127.0.0.1:16443",
    ];
    workstation.run_ok(&args);
    workstation.run_ok(&args);
    let path = workstation.home.path().join(".kube/config");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(
        text.contains("16443") && text.contains("tls-server-name: \"10.0.2.15\""),
        "{text}"
    );
    assert!(
        workstation
            .run_ok(&["kubeconfig", "-n", &node, "-o", "-"])
            .contains("10.0.2.15:6443")
    );
}

#[test]
fn etcd_health_alarms_defrag_leave_backups_and_recover_print_results_and_refusals() {
    let workstation = Workstation::new();
    let (port, _) = start(&workstation.machine_ca, FakeMode::Configured);
    let node = format!("cp1=127.0.0.1:{port}");
    let run = |args: &[&str]| {
        let all: Vec<&str> = ["etcd"].iter().chain(args).copied().collect();
        workstation.run(&[&all[..], &["-n", &node]].concat())
    };
    let (exit, out, _) = run(&["status"]);
    assert!(
        exit == 0 && out.contains("1.5 MiB") && out.contains("no answer"),
        "{out}"
    );
    let (exit, out, err) = run(&["health"]);
    assert!(
        exit == 1 && out.contains("etcd remove-member cp2") && out.contains("advice: two"),
        "{out}"
    );
    assert!(err.contains("1 etcd health check failed"), "{err}");
    let (_, out, _) = run(&["health", "-o", "json"]);
    let value: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!(value["healthy"], false);

    let (exit, out, _) = run(&["alarms"]);
    assert!(
        exit == 0 && out.contains("NOSPACE") && out.contains("raised"),
        "{out}"
    );
    let (exit, _, err) = run(&["alarms", "disarm"]);
    assert!(exit == 1 && err.contains("defrag first"), "{err}");
    let (exit, out, _) = run(&["alarms", "disarm", "--force"]);
    assert!(exit == 0 && out.contains("disarmed"), "{out}");
    let (exit, out, _) = run(&["defrag"]);
    assert!(exit == 0 && out == "cp1: done\n", "{out}");

    let (exit, out, _) = run(&["leave"]);
    assert!(
        exit == 0
            && out.contains(
                "(operation leave-7); the machine stays out of etcd until you run: machinectl \
                 etcd join"
            ),
        "{out}"
    );
    let (exit, out, _) = run(&["leave", "--discard"]);
    assert!(
        exit == 0
            && out.contains("(operation discard-7); the machine will rejoin etcd with empty data"),
        "{out}"
    );
    assert_eq!(run(&["join"]).0, 0);

    assert_eq!(
        run(&["recover"]).0,
        2,
        "the source of the data must be specified"
    );
    let (exit, out, err) = run(&["recover", "--from-data"]);
    assert!(exit == 1 && out.contains("its only member"), "{out}");
    assert!(err.contains("refused: cp2 still answers"), "{err}");
    let (exit, out, _) = run(&["recover", "--from-data", "--force"]);
    assert!(
        exit == 0 && out.contains("recovery requested (operation recover-true)"),
        "{out}"
    );
    assert_eq!(run(&["snapshot", "etcd.db"]).0, 0);
    let (exit, out, _) = run(&["recover", "--from", "etcd.db", "--dry-run"]);
    assert!(
        exit == 0 && out.contains("dry run: nothing was changed"),
        "{out}"
    );
    let (exit, out, _) = run(&["recover", "--from", "etcd.db"]);
    assert!(
        exit == 0 && out.contains("recovery requested (operation recover-true)"),
        "{out}"
    );
    let (good, bad) = ("etcd-20270115T080000Z-cp1", "etcd-20270115T020000Z-cp1");
    let (exit, out, _) = run(&["backups"]);
    let rows: Vec<_> = out.lines().collect();
    assert!(
        exit == 0 && rows.len() == 3 && rows[1].starts_with(good),
        "{out}"
    );
    assert!(
        rows[1].contains("91827") && rows[2].ends_with("no"),
        "{out}"
    );
    let (exit, out, _) = run(&["backups", "-o", "json"]);
    let listed: serde_json::Value = serde_json::from_str(&out).unwrap();
    let last = &listed["backups"][1];
    assert!(
        exit == 0 && last["name"] == bad && last["sent"].is_null(),
        "{out}"
    );
    let (exit, out, _) = run(&["backups", "get", good, "backup.db"]);
    assert!(exit == 0 && out.contains("4128 bytes"), "{out}");
    let (exit, _, err) = run(&["backups", "get", bad, "bad.db"]);
    assert!(
        exit == 1 && err.contains("no longer matches its verified checksum"),
        "{err}"
    );
    assert!(!workstation.home.path().join("bad.db").exists());
    let (exit, out, err) = run(&["recover", "--from", good]);
    assert!(
        exit == 0 && out.contains("recovery requested (operation recover-true)"),
        "{out}{err}"
    );
    let (exit, _, err) = run(&["recover", "--from", "etcd-20270115T090000Z-cp1"]);
    assert!(
        exit == 2 && err.contains("machinectl etcd backups"),
        "{err}"
    );
    let damaged = workstation.home.path().join("damaged.db");
    std::fs::write(&damaged, [7; 1000]).unwrap();
    let (exit, _, err) = run(&["recover", "--from", "damaged.db"]);
    assert!(
        exit == 2 && err.contains("not a complete etcd snapshot"),
        "{err}"
    );
}

#[test]
fn refuses_bootstrap_of_second_machine_config_to_wrong_address_and_try_mode_enrolment() {
    let workstation = Workstation::new();
    let (own, _) = start(&workstation.machine_ca, FakeMode::Configured);
    let (other, _) = start_as(
        &workstation.machine_ca,
        "begun",
        FakeMode::Configured,
        FakeState::default(),
    );
    let nodes = format!("cp1=127.0.0.1:{own},begun=127.0.0.1:{other}");
    let secrets = "demo/secrets.yaml";
    workstation.run_ok(&["context", "add", "demo", "--secrets", secrets, "-n", &nodes]);
    let (exit, _, err) = workstation.run(&["bootstrap", "-n", "cp1"]);
    assert!(
        exit == 3 && err.contains("begun has already bootstrapped this cluster"),
        "{exit} {err}"
    );
    // Repeating the bootstrap on the same machine succeeds.
    workstation.run_ok(&["bootstrap", "-n", "begun"]);

    let apply = ["apply-config", "-f", "demo/cp1.yaml", "-n"];
    let elsewhere = format!("127.0.0.1:{other}");
    let (exit, _, err) = workstation.run(&[&apply[..], &[&elsewhere]].concat());
    assert!(
        exit == 3 && err.contains("is for cp1, whose address in the context is"),
        "{exit} {err}"
    );
    let (port, state) = start(&workstation.machine_ca, FakeMode::Credential);
    let new = format!("cp1=127.0.0.1:{port}");
    let (exit, _, err) = workstation.run(&[&apply[..], &[&new, "--mode", "try"]].concat());
    assert!(exit == 2 && err.contains("omit --mode"), "{exit} {err}");
    assert_eq!(received_config_count(&state), 0);
}
