//! Tests resuming, stopping and starting local clusters, with fake machines instead of QEMU.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a panic is how a test reports failure"
)]

mod common;
mod fake;

use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::thread::JoinHandle;

use fake::{FakeMode, start};
use machine_pki::CaKind;
use serde_json::json;
use tempfile::TempDir;

/// A home directory in the state that `cluster create` leaves if it is interrupted while waiting
/// for its machines.
struct InterruptedCluster {
    home: TempDir,
    folder: PathBuf,
    /// For each fake machine, the standard input that keeps its process running and the thread that
    /// reaps it.
    machines: Vec<(Option<ChildStdin>, Option<JoinHandle<()>>)>,
}

impl InterruptedCluster {
    fn new(names: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join(".local/state/machinectl/clusters/local");
        let image = home.path().join("image");
        std::fs::create_dir_all(&image).unwrap();
        for part in ["vmlinuz", "initrd", "disk.raw", "cmdline"] {
            std::fs::write(image.join(part), "").unwrap();
        }
        let listed = names.join(",");
        let gen_command = format!(
            "gen config --name local --endpoint 10.0.2.15 --control-planes {listed} --no-context -o {}",
            folder.display()
        );
        assert_eq!(run(home.path(), &gen_command).0, 0);
        let text = std::fs::read(folder.join("secrets.yaml")).unwrap();
        let secrets = machine_config::parse_secrets_file(&text).unwrap();
        let ca = secrets.signing_ca(CaKind::Machine).unwrap();
        let (mut described, mut machines) = (Vec::new(), Vec::new());
        for name in names {
            let (port, _) = start(&ca, FakeMode::Configured);
            described.push(json!({ "name": name, "apiPort": port, "kubernetesPort": 16443, "id": "00", "address": null }));
            let mut machine = spawn_idle_process(&folder.join(format!("{name}.pid")));
            std::fs::write(
                folder.join(format!("{name}.pid")),
                format!("{}\n", machine.id()),
            )
            .unwrap();
            std::fs::write(folder.join(format!("{name}.smbios")), "").unwrap();
            let input = machine.stdin.take();
            let ended = std::thread::spawn(move || {
                machine.wait().unwrap();
            });
            machines.push((input, Some(ended)));
        }
        let boots = json!({
            "image": image, "size": { "memory": 4096, "disk": 12 }, "speed": { "kvm": true, "factor": 1.0 },
        });
        let state =
            json!({ "name": "local", "sharedPort": null, "machines": described, "boots": boots });
        std::fs::write(folder.join("cluster.json"), state.to_string()).unwrap();
        Self {
            home,
            folder,
            machines,
        }
    }

    fn run(&self, line: &str) -> (i32, String, String) {
        run(self.home.path(), line)
    }
}

/// Ends the remaining fake machines by closing their standard input.
impl Drop for InterruptedCluster {
    fn drop(&mut self) {
        for (input, ended) in &mut self.machines {
            drop(input.take());
            ended.take().map(JoinHandle::join);
        }
    }
}

/// Starts a process that has `argument` on its command line and runs until its standard input is
/// closed.
fn spawn_idle_process(argument: &Path) -> Child {
    let mut shell = Command::new("sh")
        .args(["-c", "echo begun; read line; true"])
        .arg(argument)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut greeting = [0; 5];
    std::io::Read::read_exact(&mut shell.stdout.take().unwrap(), &mut greeting).unwrap();
    shell
}

fn run(home: &Path, line: &str) -> (i32, String, String) {
    common::run_and_capture(common::at_home(home).args(line.split(' ')))
}

#[test]
fn interrupted_cluster_create_is_resumed() {
    let cluster = InterruptedCluster::new(&["cp1"]);
    let (code, _, err) = cluster.run("cluster create --image image --control-planes 3");
    assert!(
        code == 2 && err.contains("a different number or size of machines"),
        "{err}"
    );
    let (code, out, err) = cluster.run("cluster create --image image");
    assert_eq!(code, 0, "{err}");
    assert!(err.contains("resuming the interrupted creation"), "{err}");
    let kubeconfig = cluster.folder.join("kubeconfig");
    assert!(
        out.contains(&format!("export KUBECONFIG={}", kubeconfig.display())),
        "{out}"
    );
    let text = std::fs::read_to_string(&kubeconfig).unwrap();
    assert!(text.contains("https://127.0.0.1:16443"), "{text}");
    // The missing context is recreated too.
    assert!(cluster.run("context list").1.contains("local"));

    let (code, _, err) = cluster.run("cluster create --image image");
    assert_eq!(code, 2, "{err}");
    for way in [
        format!("export KUBECONFIG={}", kubeconfig.display()),
        "cluster destroy local".to_owned(),
    ] {
        assert!(err.contains(&way), "{err}");
    }
}

#[test]
fn cluster_stop_powers_off_all_machines_unless_one_is_named() {
    let cluster = InterruptedCluster::new(&["cp1", "cp2"]);
    let states = || {
        let (_, list, _) = cluster.run("cluster list");
        (
            list.matches("running").count(),
            list.matches("stopped").count(),
        )
    };
    assert_eq!(states(), (2, 0));
    let (code, _, err) = cluster.run("cluster start local");
    assert!(
        code == 2 && err.contains("all machines of the cluster are already running"),
        "{err}"
    );
    assert_eq!(cluster.run("cluster stop local cp2").0, 0);
    assert_eq!(states(), (1, 1));
    let (code, _, err) = cluster.run("cluster stop local");
    assert_eq!(code, 0, "{err}");
    assert!(
        err.contains("cp1: powered off") && err.contains("cp2: already powered off"),
        "{err}"
    );
    assert_eq!(states(), (0, 2));
}

#[test]
fn arm64_kernel_selects_the_arm64_emulator_and_rules_out_encryption() {
    let home = tempfile::tempdir().unwrap();
    let image = home.path().join("image");
    std::fs::create_dir(&image).unwrap();
    for part in ["initrd", "disk.raw", "cmdline"] {
        std::fs::write(image.join(part), "").unwrap();
    }
    let kernel = [b"MZ".as_slice(), &[0; 58], b"\x40\0\0\0PE\0\0\x64\xaa"].concat();
    std::fs::write(image.join("vmlinuz"), kernel).unwrap();

    let encrypted = "cluster create --image image --firmware --encrypt";
    let (code, _, err) = run(home.path(), encrypted);
    assert!(
        code == 2 && err.contains("no TPM that the arm64 image supports"),
        "{err}"
    );
    // The test's PATH has no QEMU.
    let (code, _, err) = run(home.path(), "cluster create --image image");
    assert!(
        code == 1 && err.contains("cannot run qemu-system-aarch64"),
        "{err}"
    );
    assert!(err.contains("apt install qemu-system-arm"), "{err}");
}

/// A stopped cluster that boots through firmware. Its QEMU is a script that records its arguments and exits with `qemu_exit_code`.
fn firmware_cluster(qemu_exit_code: u8) -> InterruptedCluster {
    use std::os::unix::fs::PermissionsExt;
    let cluster = InterruptedCluster::new(&["cp1"]);
    assert_eq!(cluster.run("cluster stop local").0, 0);
    let path = cluster.folder.join("cluster.json");
    let mut state: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    state["boots"]["size"]["firmware"] = true.into();
    std::fs::write(&path, state.to_string()).unwrap();
    let qemu = cluster.home.path().join("qemu-system-x86_64");
    let script = format!("#!/bin/sh\necho \"$@\" >qemu-arguments\nexit {qemu_exit_code}\n");
    std::fs::write(&qemu, script).unwrap();
    std::fs::set_permissions(&qemu, std::fs::Permissions::from_mode(0o755)).unwrap();
    cluster
}

/// These tests need swtpm and OVMF: `just adapters` installs them.
mod firmware {
    mod real {
        use std::os::unix::fs::symlink;
        use std::os::unix::net::UnixStream;

        use crate::{InterruptedCluster, firmware_cluster};

        fn install_as_swtpm(cluster: &InterruptedCluster, program: &str) {
            symlink(program, cluster.home.path().join("swtpm")).unwrap();
        }

        fn qemu_has_tpm(cluster: &InterruptedCluster) -> bool {
            let arguments = std::fs::read_to_string(cluster.folder.join("qemu-arguments")).unwrap();
            arguments.contains("path=cp1.tpm/socket -tpmdev emulator")
        }

        fn swtpm_listens(cluster: &InterruptedCluster) -> bool {
            UnixStream::connect(cluster.folder.join("cp1.tpm/socket")).is_ok()
        }

        #[test]
        fn cluster_start_attaches_swtpm_to_qemu_and_stop_or_destroy_ends_the_swtpm_process() {
            let cluster = firmware_cluster(0);
            install_as_swtpm(&cluster, "/usr/bin/swtpm");
            for stop in ["cluster stop local", "cluster destroy local"] {
                let (code, _, err) = cluster.run("cluster start local");
                assert!(code == 0 && !err.contains("warning"), "{err}");
                assert!(qemu_has_tpm(&cluster) && swtpm_listens(&cluster));
                let pid = std::fs::read_to_string(cluster.folder.join("cp1.tpm/pid")).unwrap();
                assert_eq!(cluster.run(stop).0, 0);
                assert!(!std::fs::exists(format!("/proc/{}", pid.trim())).unwrap());
            }
        }

        #[test]
        fn swtpm_is_stopped_if_qemu_fails() {
            let cluster = firmware_cluster(1);
            install_as_swtpm(&cluster, "/usr/bin/swtpm");
            let (code, _, err) = cluster.run("cluster start local");
            assert!(code == 1 && err.contains("qemu-system-x86_64"), "{err}");
            assert!(qemu_has_tpm(&cluster) && !swtpm_listens(&cluster));
        }

        #[test]
        fn without_a_working_swtpm_the_machine_starts_with_a_warning() {
            let cluster = firmware_cluster(0);
            let starts_with_warning = |reason: &str| {
                let (code, _, err) = cluster.run("cluster start local");
                assert_eq!(code, 0, "{err}");
                assert!(
                    err.contains(reason) && err.contains("adds minutes"),
                    "{err}"
                );
                assert!(!qemu_has_tpm(&cluster));
            };
            starts_with_warning("swtpm is not installed");
            install_as_swtpm(&cluster, "/usr/bin/false");
            starts_with_warning("swtpm failed");
        }
    }
}
