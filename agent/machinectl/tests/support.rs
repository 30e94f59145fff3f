//! Tests `machinectl support` with reachable and unreachable machines: what the archive contains,
//! and that it contains no secrets.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests report failures by panicking"
)]

mod common;
mod fake;

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use fake::{FakeMode, FakeState, start_as};
use machine_config::{ClusterSecrets, SecretScrubber};
use machine_pki::CaKind;
use tempfile::TempDir;

/// A temporary home directory with cluster secrets and a mock kubectl that prints its arguments.
struct Workstation {
    home: TempDir,
    secrets: ClusterSecrets,
}

/// Registry and proxy credentials, added to the secrets that `gen secrets` generates.
const CREDENTIALS: &str = "registries:\n  registry.example:\n    username: ann\n    password: correct-horse\n\
                     proxy:\n  username: mill\n  password: battery-staple\n";

/// A mock kubectl that prints its arguments, a token that must be redacted, and the server in its
/// kubeconfig.
const KUBECTL: &str = "#!/bin/sh\necho \"asked $*\"\necho 'token: kubectl-saw-this'\n\
    while read -r line; do case $line in *server:*) echo \"$line\" ;; esac; done <\"${1#--kubeconfig=}\"\n";

/// Writes a local cluster's state file in the format that `cluster create` has used in every
/// release.
fn write_local_cluster_state(home: &Path, api: u16, kubernetes: u16) {
    let folder = home.join(".local/state/machinectl/clusters/local");
    std::fs::create_dir_all(&folder).unwrap();
    let machine = serde_json::json!({
        "name": "cp1", "apiPort": api, "kubernetesPort": kubernetes, "id": "00112233445566778899aabbccddeeff", "address": null,
    });
    let text = serde_json::json!({ "name": "local", "sharedPort": null, "machines": [machine] });
    std::fs::write(folder.join("cluster.json"), text.to_string()).unwrap();
}

#[test]
fn support_and_kubeconfig_use_forwarded_api_port_of_local_cluster() {
    let workstation = Workstation::new();
    let (port, _) = workstation.start_machine();
    let home = workstation.home.path();
    run(
        home,
        &format!("context add local --secrets secrets.yaml -n cp1=127.0.0.1:{port}"),
    );
    let collect_outputs = || {
        let (code, out, err) = run(home, "support");
        assert_eq!(code, 0, "{err}");
        let texts = workstation.unpack(Path::new(out.trim()));
        std::fs::remove_file(home.join(out.trim())).unwrap();
        let (_, printed, _) = run(home, "kubeconfig -o -");
        (
            file_content(&texts, "cluster/nodes.txt").to_owned(),
            printed,
        )
    };
    for text in <[String; 2]>::from(collect_outputs()) {
        assert!(
            text.contains("https://10.0.2.15:6443"),
            "a cluster that is not local must use its configured endpoint: {text}"
        );
    }
    write_local_cluster_state(home, port, 16443);
    for text in <[String; 2]>::from(collect_outputs()) {
        assert!(text.contains("https://127.0.0.1:16443"), "{text}");
        assert!(!text.contains("server: https://10.0.2.15"), "{text}");
    }
}

impl Workstation {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let kubectl = home.path().join("kubectl");
        std::fs::write(&kubectl, KUBECTL).unwrap();
        std::fs::set_permissions(&kubectl, std::fs::Permissions::from_mode(0o755)).unwrap();
        run(home.path(), "gen secrets");
        let text = std::fs::read_to_string(home.path().join("secrets.yaml")).unwrap();
        let secrets =
            machine_config::parse_secrets_file(format!("{text}\n{CREDENTIALS}").as_bytes())
                .unwrap();
        Self { home, secrets }
    }

    /// Starts a fake machine that logs every cluster secret, both as plain text and in the formats
    /// that programs print.
    fn start_machine(&self) -> (u16, FakeState) {
        let seen = FakeState::default();
        let secrets = self.secrets.secret_values().flat_map(|secret| {
            let whole = secret.expose();
            let lines = whole.lines().map(|line| format!("read {line}"));
            let named = format!("{{\"password\":\"{}\"}}", whole.replace('\n', "\\n"));
            lines.chain([named]).collect::<Vec<_>>()
        });
        let mut log_lines: Vec<_> = secrets.collect();
        log_lines.push("proxy http://mill:battery-staple@proxy.example:3128".to_owned());
        *seen.log_lines.lock().unwrap() = log_lines;
        *seen.scrubber.lock().unwrap() = SecretScrubber::new([&self.secrets]);
        let ca = self.secrets.signing_ca(CaKind::Machine).unwrap();
        start_as(&ca, "cp1", FakeMode::Configured, seen)
    }

    /// Returns the name and content of each file, in archive order.
    fn unpack(&self, path: &Path) -> Vec<(String, String)> {
        let file = std::fs::File::open(self.home.path().join(path)).unwrap();
        let mut tar = tar::Archive::new(flate2::read::GzDecoder::new(file));
        let texts = tar.entries().unwrap().map(|entry| {
            let mut entry = entry.unwrap();
            let name = entry.path().unwrap().to_string_lossy().into_owned();
            let mut text = String::new();
            entry.read_to_string(&mut text).unwrap();
            (name, text)
        });
        texts.collect()
    }
}

fn run(home: &Path, line: &str) -> (i32, String, String) {
    common::run_and_capture(common::at_home(home).args(line.split(' ')))
}

fn file_content<'a>(texts: &'a [(String, String)], suffix: &str) -> &'a str {
    let found = texts.iter().find(|(name, _)| name.ends_with(suffix));
    let names: Vec<_> = texts.iter().map(|(name, _)| name).collect();
    &found
        .unwrap_or_else(|| panic!("no {suffix} in {names:?}"))
        .1
}

/// The fake machine removes secrets only if the request asks for that, as older agents do.
#[test]
fn logs_from_older_agent_are_redacted_unless_raw_is_passed() {
    let workstation = Workstation::new();
    let (port, _) = workstation.start_machine();
    let home = workstation.home.path();
    let add = format!("context add demo --secrets secrets.yaml -n cp1=127.0.0.1:{port}");
    run(home, &add);
    let secret = workstation.secrets.secret_values().next().unwrap().expose();
    let secret = secret.lines().max_by_key(|line| line.len()).unwrap();
    for (command, shown) in [
        ("logs kubelet", false),
        ("dmesg", false),
        ("dmesg --raw", true),
    ] {
        let (code, out, err) = run(home, command);
        assert_eq!((code, out.contains(secret)), (0, shown), "{command}: {err}");
    }
}

#[test]
fn support_archive_contains_diagnostics_and_no_secrets() {
    let workstation = Workstation::new();
    let (port, _) = workstation.start_machine();
    let home = workstation.home.path();
    let nodes = format!("cp1=127.0.0.1:{port},cp2=127.0.0.1:1");
    run(
        home,
        &format!("context add demo --secrets secrets.yaml -n {nodes}"),
    );
    let (code, out, err) = run(home, "support");
    assert_eq!(
        code, 0,
        "an unreachable machine must not fail the command: {err}"
    );
    assert!(
        err.contains("cp2: nothing collected: ") && err.contains("] cp1: "),
        "{err}"
    );

    let path = PathBuf::from(out.trim());
    let mode = home.join(&path).metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let texts = workstation.unpack(&path);
    assert!(
        texts[0].0.ends_with("/summary.txt"),
        "the summary must be the first file: {}",
        texts[0].0
    );
    let summary = &texts[0].1;
    for expected in [
        "by ann (admin)",
        "cp2: all data: ",
        "connection refused: nothing is listening",
    ] {
        assert!(summary.contains(expected), "no {expected:?} in {summary}");
    }
    assert!(file_content(&texts, "cp1/logs/kubelet.txt").contains("hello from kubelet"));
    assert!(file_content(&texts, "cp1/dmesg.txt").contains("the kernel begins"));
    assert!(file_content(&texts, "cp1/configs/generation-2.yaml").contains("generation: 2"));
    assert!(file_content(&texts, "cluster/nodes.txt").contains("get nodes"));
    for name in [
        "status.yaml",
        "version.yaml",
        "events.txt",
        "plan-observed.yaml",
        "etcd.yaml",
    ] {
        assert!(
            !file_content(&texts, &format!("cp1/{name}")).is_empty(),
            "{name}"
        );
    }

    let contexts = std::fs::read_to_string(home.join(".config/machinectl/config.yaml")).unwrap();
    let own = contexts
        .lines()
        .map(str::trim)
        .filter(|line| line.len() == 64);
    let secrets = workstation
        .secrets
        .secret_values()
        .flat_map(|secret| secret.expose().lines());
    let secrets = secrets.filter(|line| !line.starts_with("-----"));
    let mut checked = 0;
    for secret in secrets
        .chain(own)
        .chain(["kubectl-saw-this", "client-key-data: aw=="])
    {
        checked += 1;
        // Ten consecutive characters of a secret count as a leak. Check the last ten, because all
        // keys start with the same characters.
        let part = secret.get(secret.len().saturating_sub(10)..).unwrap();
        let certificates = file_content(&texts, "summary.txt");
        assert!(!certificates.contains(part));
        for (name, text) in &texts {
            assert!(!text.contains(part), "{name} contains {part}");
        }
    }
    assert!(checked > 20, "only {checked} secrets were checked");
}

#[test]
fn support_omits_logs_for_reader_role_and_never_overwrites_a_file() {
    let workstation = Workstation::new();
    let (port, _) = workstation.start_machine();
    let home = workstation.home.path();
    let add =
        format!("context add demo --secrets secrets.yaml --role reader -n cp1=127.0.0.1:{port}");
    run(home, &add);
    let (code, _, err) = run(home, "support -f mine.tar.gz");
    assert_eq!(code, 0, "{err}");
    let texts = workstation.unpack(Path::new("mine.tar.gz"));
    assert!(file_content(&texts, "summary.txt").contains("logs, which require the operator role"));
    let is_privileged = |name: &str| {
        ["/logs/", "/configs/", "/cluster/", "dmesg"]
            .iter()
            .any(|part| name.contains(part))
    };
    assert!(!texts.iter().any(|(name, _)| is_privileged(name)));
    assert!(file_content(&texts, "cp1/status.yaml").contains("controlplane"));

    let before = std::fs::read(home.join("mine.tar.gz")).unwrap();
    let (code, _, err) = run(home, "support -f mine.tar.gz");
    assert!(code == 2 && err.contains("already exists"), "{code} {err}");
    assert_eq!(std::fs::read(home.join("mine.tar.gz")).unwrap(), before);

    let (code, out, err) = run(home, "support -n cp1=127.0.0.1:1");
    assert!(
        code == 4 && err.contains("no machine responded"),
        "{code} {err}"
    );
    let texts = workstation.unpack(Path::new(out.trim()));
    assert_eq!(texts.len(), 1, "the archive must contain only the summary");
}

/// The fake machine has no host service, like older agents.
#[test]
fn diagnostics_on_an_older_agent_advise_an_upgrade() {
    let workstation = Workstation::new();
    let (port, _) = workstation.start_machine();
    let home = workstation.home.path();
    run(
        home,
        &format!("context add demo --secrets secrets.yaml -n cp1=127.0.0.1:{port}"),
    );
    for command in [
        "host network",
        "host read /proc/meminfo",
        "logs etcd --previous",
        "logs --pod a/b",
    ] {
        let (code, _, err) = run(home, command);
        assert!(
            code == 1 && err.contains("upgrade this machine"),
            "{command}: {err}"
        );
    }
}

#[test]
fn support_archive_has_no_kubernetes_audit_events_of_an_older_agent() {
    let workstation = Workstation::new();
    let (port, machine) = workstation.start_machine();
    machine.log_lines.lock().unwrap().extend([
        r#"{"kind":"Event","apiVersion":"audit.k8s.io/v1","requestObject":"first body"}"#
            .to_owned(),
        r#"2027-01-01T00:00:00Z AUDIT: id="1" uri="second body""#.to_owned(),
        "an ordinary line".to_owned(),
    ]);
    let home = workstation.home.path();
    run(
        home,
        &format!("context add demo --secrets secrets.yaml -n cp1=127.0.0.1:{port}"),
    );
    let texts = workstation.unpack(Path::new(run(home, "support").1.trim()));
    let log = file_content(&texts, "cp1/logs/kubelet.txt");
    assert!(
        log.contains("an ordinary line") && !log.contains(" body"),
        "{log}"
    );
}
