//! Tests the commands that read a cluster file, with files as people save them and with fake
//! machines. `qemu-tests/tests/container_long_cluster_file.rs` tests `apply` on real agents.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a failed test may panic, and test files need no atomic writes"
)]

#[path = "cluster_file/automation.rs"]
mod automation;
mod common;
#[path = "cluster_file/contexts.rs"]
mod contexts;
mod fake;

use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::SystemTime;

use age::secrecy::ExposeSecret;
use common::{at_home, run_and_capture};
use fake::{FakeMode, FakeState};
use machine_config::ClusterSecrets;
use machine_pki::CaKind;
use serde_json::{Value, json};

const CLUSTER: &str = "\
apiVersion: machined/v1
kind: Cluster
name: home
secrets: secrets.age
config:
  - cluster: {virtualIP: 192.0.2.10, kubernetesVersion: v1.37}
  - patches/all.yaml
machines:
  cp1: {role: controlplane, address: 192.0.2.11}
  w1: {role: worker, address: 192.0.2.21}
";

const PATCH: &str = "# für alle\nmachine:\n  sysctls: {vm.swappiness: 7}\n";

/// A directory with a cluster file, a patch, and secrets that are encrypted with age.
struct Repository {
    dir: tempfile::TempDir,
    key: age::pq::Identity,
    secrets: ClusterSecrets,
}

impl Repository {
    fn new() -> Self {
        let text = machine_config::generate::generate_secrets_yaml(SystemTime::now()).unwrap();
        let repo = Self {
            dir: tempfile::tempdir().unwrap(),
            key: age::pq::Identity::generate(),
            secrets: machine_config::parse_secrets_file(text.expose().as_bytes()).unwrap(),
        };
        std::fs::create_dir(repo.path("patches")).unwrap();
        repo.write("key", repo.key.to_string().expose_secret());
        repo.write_encrypted("secrets.age", text.expose());
        repo.write("cluster.yaml", CLUSTER);
        repo.write("patches/all.yaml", PATCH);
        repo
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), bytes).unwrap();
    }

    fn write_encrypted(&self, name: &str, text: &str) {
        self.write(
            name,
            age::encrypt(&self.key.to_public(), text.as_bytes()).unwrap(),
        );
    }

    fn decrypt(&self, name: &str) -> Vec<u8> {
        age::decrypt(&self.key, &std::fs::read(self.path(name)).unwrap()).unwrap()
    }

    /// Checks the exit code, and returns standard output and standard error.
    fn run_with_input(&self, args: &str, input: &[u8], code: i32) -> (String, String) {
        let mut command = at_home(self.dir.path());
        command
            .env("MACHINECTL_IDENTITY", "key")
            .args(args.split(' '))
            .write_stdin(input);
        let (actual, out, err) = run_and_capture(&mut command);
        assert_eq!(actual, code, "machinectl {args}\n{out}{err}");
        (out, err)
    }

    fn run(&self, args: &str, code: i32) -> (String, String) {
        self.run_with_input(args, b"", code)
    }

    /// Starts a fake machine in place of the one at `address`.
    fn serve(&self, name: &str, address: &str, mode: FakeMode) -> FakeState {
        let ca = match mode {
            FakeMode::Code(_) => fake::generate_ca(),
            _ => self.secrets.signing_ca(CaKind::Machine).unwrap(),
        };
        let (port, state) = fake::start_as(&ca, name, mode, FakeState::default());
        self.set_port(address, port);
        state
    }

    /// Replaces a machine's address with a loopback port.
    fn set_port(&self, address: &str, port: u16) {
        let text = std::fs::read_to_string(self.path("cluster.yaml")).unwrap();
        self.write(
            "cluster.yaml",
            text.replace(address, &format!("127.0.0.1:{port}")),
        );
    }
}

#[test]
fn files_give_the_same_result_in_every_encoding_and_line_ending() {
    let repo = Repository::new();
    let expected = repo.run("render cluster.yaml", 0).0;
    assert!(expected.contains("vm.swappiness = 7") && !expected.contains("PRIVATE KEY"));
    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}")
            .encode_utf16()
            .flat_map(unit)
            .collect()
    }
    let encodings: [fn(&str) -> Vec<u8>; 4] = [
        |text| text.replace('\n', "\r\n").into_bytes(),
        |text| format!("\u{feff}{text}").into_bytes(),
        |text| utf16(&text.replace('\n', "\r\n"), u16::to_le_bytes),
        |text| utf16(text, u16::to_be_bytes),
    ];
    for encode in encodings {
        repo.write("cluster.yaml", encode(CLUSTER));
        repo.write("patches/all.yaml", encode(PATCH));
        assert_eq!(repo.run("render cluster.yaml", 0).0, expected);
    }
}

#[test]
fn bad_includes_are_refused_with_their_location() {
    let repo = Repository::new();
    std::os::unix::fs::symlink("all.yaml", repo.path("patches/link.yaml")).unwrap();
    std::fs::File::create(repo.path("patches/huge"))
        .unwrap()
        .set_len(1 << 40)
        .unwrap();
    for (patch, expected) in [
        (
            "\n- ../patches/link.yaml",
            "patches/all.yaml:2:3 the includes form a cycle",
        ),
        ("huge", "patches/all.yaml:1:1 patches/huge is too large"),
        ("/dev/zero", "not a regular file"),
        (
            "machine:\n  sysctl: {}",
            "patches/all.yaml:2:3 machine.sysctl: unknown field",
        ),
    ] {
        repo.write("patches/all.yaml", patch);
        let err = repo.run("diff", 3).1;
        assert!(err.contains(expected), "{err}");
    }
    let result: Value = serde_json::from_str(&repo.run("validate . -o json", 3).0).unwrap();
    assert_eq!(result[0]["problems"][0]["file"], "./patches/all.yaml");
    repo.write(
        "cluster.yaml",
        format!("{CLUSTER}{}", "#\n".repeat(1 << 20)),
    );
    assert!(
        repo.run("diff", 3)
            .1
            .contains("larger than the limit of 1 MiB")
    );
}

#[test]
fn values_with_command_line_syntax_are_validated() {
    let repo = Repository::new();
    let more = "  w2: {role: worker, address: 192.0.2.22/24}\nrollout: {canary: soon}\nrelease: {version: latest, file: a}\n";
    repo.write("cluster.yaml", format!("{CLUSTER}{more}"));
    let err = repo.run("validate cluster.yaml", 3).1;
    for expected in [
        "11:3 machines.w2.address",
        "12:19 rollout.canary",
        "13:20 release.version",
    ] {
        assert!(err.contains(expected), "{err}");
    }
}

#[test]
fn other_commands_accept_the_cluster_file_or_point_to_apply() {
    let repo = Repository::new();
    assert!(
        repo.run("validate .", 0)
            .0
            .contains("valid: cluster home with 2 machines")
    );
    assert!(
        repo.run("apply-config -f cluster.yaml", 3)
            .1
            .contains("apply -f cluster.yaml")
    );
    repo.run("gen enrolment w1 -f cluster.yaml", 0);
    repo.run("gen enrolment w9 -f cluster.yaml", 2);
    repo.run("context add home -f cluster.yaml", 0);
    assert!(repo.run("context list", 0).0.contains("cp1"));
    let schema: Value = serde_json::from_str(&repo.run("gen schema --cluster", 0).0).unwrap();
    assert_eq!(schema["properties"]["kind"]["const"], "Cluster");

    repo.write_encrypted(
        "patches/all.yaml",
        "cluster: {image: registry.example/k8s, kubernetesVersion: v1.37.3}",
    );
    assert!(
        repo.run("images cluster.yaml", 0)
            .0
            .contains("registry.example/k8s/kube-apiserver")
    );
    assert!(
        repo.run("render cluster.yaml", 2)
            .1
            .contains("--show-secrets")
    );
}

#[test]
fn gen_cluster_writes_a_valid_file_from_flags_or_configs() {
    let repo = Repository::new();
    let machines = "--name demo --virtual-ip 192.0.2.10 --control-planes cp1=192.0.2.11,cp2=192.0.2.12 --workers w1=192.0.2.21";
    repo.run(&format!("gen cluster {machines}"), 2);
    repo.run(
        &format!("gen cluster {machines} --secrets secrets.age -o new.yaml"),
        0,
    );
    assert!(repo.run("validate new.yaml", 0).0.contains("3 machines"));

    repo.run(
        &format!("gen config {machines} --secrets secrets.age --patch w1=patches/all.yaml"),
        0,
    );
    repo.run(
        "gen cluster --from demo --secrets secrets.age -o old.yaml",
        0,
    );
    let configs = repo
        .run("render demo/cp1.yaml demo/cp2.yaml demo/w1.yaml", 0)
        .0;
    assert_eq!(repo.run("render old.yaml", 0).0, configs);
}

#[test]
fn encryption_key_is_rotated_inside_the_encrypted_file_or_a_stream() {
    let repo = Repository::new();
    let keys = |bytes: &[u8]| {
        machine_config::parse_secrets_file(bytes)
            .unwrap()
            .encryption
    };
    let original = repo.decrypt("secrets.age");
    let err = repo.run("rotate encryption-key", 0).1;
    assert!(
        err.contains("next: machinectl apply -f ./cluster.yaml"),
        "{err}"
    );
    let next = keys(&repo.decrypt("secrets.age")).next.unwrap();
    repo.run("rotate encryption-key", 0);
    repo.run("rotate encryption-key --rewritten", 0);
    let rotated = keys(&repo.decrypt("secrets.age"));
    assert_eq!((rotated.key, rotated.previous), (Some(next), None));
    assert_eq!(
        keys(&repo.decrypt("secrets.age.old3")).previous,
        keys(&original).key
    );

    let out = repo
        .run_with_input("rotate encryption-key --secrets -", &original, 0)
        .0;
    assert!(keys(out.as_bytes()).next.is_some());
    repo.run_with_input("validate cluster.yaml --secrets -", out.as_bytes(), 0);
}

#[test]
fn recovery_secret_is_rotated_inside_the_encrypted_file() {
    let repo = Repository::new();
    let key = |file| repo.run(&format!("recovery-key cp1 --secrets {file}"), 0).0;
    let before = key("secrets.age");
    repo.run("rotate recovery-key", 0);
    assert_ne!(key("secrets.age"), before);
    assert_eq!(key("secrets.age.old1"), before);
    let mut rotated = machine_config::parse_secrets_file(&repo.decrypt("secrets.age")).unwrap();
    rotated.disk_recovery = repo.secrets.disk_recovery.clone();
    assert!(rotated == repo.secrets, "another secret has changed");
}

#[test]
fn seed_has_the_label_and_a_bundle_but_no_ca_key() {
    let repo = Repository::new();
    repo.run("gen seed w1", 0);
    repo.run("gen seed w1", 2);
    let image = std::fs::read(repo.path("w1-seed.iso")).unwrap();
    assert_eq!(&image[16 * 2048 + 40..][..7], b"CIDATA ");
    let text = String::from_utf8_lossy(&image);
    assert_eq!(text.matches("BEGIN CERTIFICATE").count(), 2);
    assert_eq!(text.matches("BEGIN PRIVATE KEY").count(), 1);
    assert!(
        repo.secrets
            .secret_values()
            .all(|secret| !text.contains(secret.expose()))
    );
}

#[test]
fn diff_sends_nothing_to_machines_without_a_config_and_reports_them_as_json() {
    let repo = Repository::new();
    let with_bundle = repo.serve("cp1", "192.0.2.11", FakeMode::Credential);
    let with_code = repo.serve(
        "machined-enrolment",
        "192.0.2.21",
        FakeMode::Code(String::new()),
    );
    repo.run("diff", 0);
    let out = repo.run("diff --exit-code -o json", 6).0;
    let diff: Value = serde_json::from_str(&out).unwrap();
    let column = |list: &str, field: &str| -> Value {
        diff[list]
            .as_array()
            .unwrap()
            .iter()
            .map(|entry| entry[field].clone())
            .collect()
    };
    assert_eq!(
        column("machines", "status"),
        json!(["awaiting-enrolment", "awaiting-code"])
    );
    assert_eq!(
        column("steps", "action"),
        json!(["enrol", "bootstrap", "enrol"])
    );
    assert_eq!(column("blockers", "kind"), json!(["needs-bootstrap"]));
    let keys = |value: &Value| {
        value
            .as_object()
            .unwrap()
            .keys()
            .cloned()
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(
        keys(&diff),
        "cluster differs machines steps rollout blockers skipped unlisted warnings"
    );
    assert_eq!(
        keys(&diff["machines"][0]),
        "name role state status error generation version kubernetes healthy configDiffers changes \
         secretsChange drift extensionsToSend needsReboot notApplied erases restarts"
    );

    let out = repo
        .run("apply --yes --bootstrap --wait-for-machines 1s -o json", 3)
        .0;
    let result: Value = serde_json::from_str(&out).unwrap();
    assert_eq!(
        (&result["completed"], &result["error"]["code"]),
        (&json!([]), &json!(3))
    );
    for machine in [with_bundle, with_code] {
        assert!(machine.documents.lock().unwrap().is_empty());
    }
}

#[test]
fn selected_machine_on_the_installer_image_is_installed_with_its_own_secrets() {
    let repo = Repository::new();
    let [cp1, w1] = ["192.0.2.11", "192.0.2.21"].map(|address| {
        let shared_name = machinectl::client::identity::SHARED_INSTALLER_CERT_NAME;
        repo.serve(shared_name, address, FakeMode::Credential)
    });
    // The fake machine never reboots into its installation, so the wait times out.
    let err = repo.run("apply --yes -n w1 --timeout 2s", 4).1;
    assert!(
        err.contains("install: 100 %") && err.contains("did not start with its config"),
        "{err}"
    );
    assert!(cp1.documents.lock().unwrap().is_empty());
    let bundle = machine_config::parse_and_validate(&w1.documents.lock().unwrap()[0]).unwrap();
    assert_eq!(bundle.config.hostname().as_str(), "w1");
    assert!(
        bundle
            .secrets
            .unwrap()
            .signing_ca(CaKind::Machine)
            .is_none()
    );
}

/// Forwards each connection to the next port in `ports`, and all further connections to the last.
/// Port 0 closes the connection.
fn forward_in_turn(ports: Vec<u16>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own_port = listener.local_addr().unwrap().port();
    let last = *ports.last().unwrap();
    let ports = ports.into_iter().chain(std::iter::repeat(last));
    std::thread::spawn(move || {
        for (client, port) in listener
            .incoming()
            .zip(ports)
            .filter(|(_, port)| *port != 0)
        {
            let (client, server) = (
                client.unwrap(),
                TcpStream::connect(("127.0.0.1", port)).unwrap(),
            );
            for (from, to) in [(&client, &server), (&server, &client)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
        }
    });
    own_port
}

#[test]
fn apply_continues_if_a_machine_gets_its_config_after_the_survey() {
    for closed_connections in [0, 2] {
        let repo = Repository::new();
        repo.serve("cp1", "192.0.2.11", FakeMode::Credential);
        let ca = repo.secrets.signing_ca(CaKind::Machine).unwrap();
        let start = |mode| fake::start_as(&ca, "w1", mode, FakeState::default());
        let ((before, state), (after, _)) =
            (start(FakeMode::Credential), start(FakeMode::Configured));
        let ports = [vec![before], vec![0; closed_connections], vec![after]].concat();
        repo.set_port("192.0.2.21", forward_in_turn(ports));
        // The next survey stops the run: the fake worker is Ready, but no control plane has data.
        let (out, err) = repo.run("apply --yes -n w1 -o json", 3);
        assert!(err.contains("w1: already has a config"), "{err}");
        let result: Value = serde_json::from_str(&out).unwrap();
        assert_eq!(result["completed"][0]["action"], "enrol");
        assert!(state.documents.lock().unwrap().is_empty());
    }
}

#[test]
fn failed_enrolment_stops_apply_if_the_machine_still_has_no_config() {
    let repo = Repository::new();
    repo.serve("cp1", "192.0.2.11", FakeMode::Credential);
    let ca = repo.secrets.signing_ca(CaKind::Machine).unwrap();
    let (port, _) = fake::start_as(&ca, "w1", FakeMode::Credential, FakeState::default());
    // Only the enrolment's connection is closed. The machine keeps waiting for a config.
    repo.set_port("192.0.2.21", forward_in_turn(vec![port, 0, port]));
    let (out, err) = repo.run("apply --yes -n w1 --timeout 2s -o json", 4);
    assert!(
        err.contains("==> w1: enrol") && !err.contains("already has a config"),
        "{err}"
    );
    let result: Value = serde_json::from_str(&out).unwrap();
    assert_eq!(result["completed"], json!([]));
}

#[test]
fn machine_of_another_cluster_stops_apply() {
    let (repo, other) = (Repository::new(), Repository::new());
    let machine = other.serve("cp1", "192.0.2.11", FakeMode::Configured);
    other.serve("w1", "192.0.2.21", FakeMode::Configured);
    std::fs::copy(other.path("cluster.yaml"), repo.path("cluster.yaml")).unwrap();
    let out = repo
        .run("apply --yes --bootstrap --wait-for-machines 1s", 5)
        .0;
    assert!(out.contains("untrusted: cp1"), "{out}");
    assert!(machine.documents.lock().unwrap().is_empty());
}
