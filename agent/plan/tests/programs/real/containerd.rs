//! Tests the rendered containerd configuration with a real containerd, in a network namespace that
//! contains only mock mirrors.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use machine_plan::render::files::RenderedFile;
use nix::sched::{CloneFlags, unshare};
use tempfile::TempDir;

use super::{configs, program, run_successfully, support};

const HOSTS_DIR: &str = "/etc/containerd/certs.d";
/// The directory with the certificates and keys for registries.
const CERTIFICATES_DIR: &str = "/etc/containerd/registries";

const MIRRORS: &str = "\
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: one
  containerd:
    registryMirrors:
      docker.io:
        endpoints: [https://mirror.example, http://10.0.2.9:5000/cache]
      registry.example:5000:
        endpoints: ['https://[fd00::9]:5000']
      '*':
        endpoints: [https://all.example/v2/proxy]
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: 192.0.2.10:6443
  kubernetesVersion: VERSION
";

/// Writes the rendered containerd files below `folder`, which stands in for the machine's root
/// directory.
fn write(folder: &Path, files: &[RenderedFile], edit: impl Fn(&str) -> String) -> PathBuf {
    let inside = |path: &str| folder.join(path.trim_start_matches('/'));
    for file in files
        .iter()
        .filter(|file| file.path.contains("/etc/containerd/"))
    {
        let at = inside(&file.path);
        std::fs::create_dir_all(at.parent().unwrap()).unwrap();
        let mut text = edit(file.content.expose());
        for place in [
            HOSTS_DIR,
            CERTIFICATES_DIR,
            "/var/lib/containerd",
            "/run/containerd",
        ] {
            text = text.replace(place, &inside(place).display().to_string());
        }
        std::fs::write(at, text).unwrap();
    }
    inside("/etc/containerd/config.toml")
}

/// containerd only logs a warning for an unknown key, so the setting would be lost unnoticed.
#[test]
fn containerd_recognizes_every_key_in_its_rendered_config() {
    let nodes = configs().into_iter();
    for (name, config) in nodes.filter(|(_, config)| config.role().is_kubernetes_node()) {
        let scratch = tempfile::tempdir().unwrap();
        let files = support::files(&config);
        let written = write(scratch.path(), &files, str::to_owned);
        let mut command = program("containerd");
        command
            .arg("--config")
            .arg(written)
            .args(["config", "dump"]);
        let output = run_successfully(&format!("{name}: containerd"), command);
        assert!(!output.contains("Ignoring unknown"), "{name}: {output}");
        let sandbox = &config.containerd().sandbox_image;
        assert!(
            output.contains(&format!("sandbox = '{sandbox}'")),
            "{output}"
        );
    }
}

/// Config validation uses this table, so it must match the settings of the shipped containerd.
#[test]
fn known_settings_table_matches_containerd_default_config() {
    fn collect_settings(way: &str, value: &toml::Value, found: &mut BTreeSet<String>) {
        let kind = match value {
            toml::Value::Table(fields) => {
                for (name, value) in fields {
                    // Users choose the names of runtimes and stream processors, and each runtime
                    // defines its own options.
                    let any = way.ends_with("/runtimes") || way == "stream_processors";
                    let name = if any { "*" } else { name };
                    if way.ends_with("/runtimes/*") && name == "options" {
                        found.insert(format!("{way}/options any"));
                    } else {
                        collect_settings(&format!("{way}/{name}"), value, found)
                    }
                }
                return;
            }
            toml::Value::Boolean(_) => "bool",
            toml::Value::Integer(_) => "int",
            toml::Value::Float(_) => "float",
            toml::Value::Array(_) => "list",
            _ => "text",
        };
        found.insert(format!("{way} {kind}"));
    }
    let mut command = program("containerd");
    command.args(["config", "default"]);
    let output = command.output().unwrap();
    let all: toml::Table = String::from_utf8(output.stdout).unwrap().parse().unwrap();
    let mut found = BTreeSet::new();
    for (name, value) in &all {
        collect_settings(name, value, &mut found);
    }
    let path = "../config/src/rules/known/containerd.txt";
    let text: String = found.iter().map(|line| format!("{line}\n")).collect();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    let known = std::fs::read_to_string(path).unwrap();
    assert_eq!(known, text, "run with UPDATE=1 to regenerate the table");
}

/// Starts a mock mirror that responds with 404 and reports the host and path of each request, such
/// as `127.0.0.2:5000/cache/v2/…`.
fn start_mock_mirrors() -> std::sync::mpsc::Receiver<String> {
    let listener = TcpListener::bind("0.0.0.0:5000").unwrap();
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let requests = BufReader::new(stream.try_clone().unwrap());
            let lines = requests.lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let path = head[0].split(' ').nth(1).unwrap();
            let host = head.iter().find_map(|line| line.strip_prefix("Host: "));
            let _ = sender.send(format!("{}{path}", host.unwrap()));
            let not_found =
                "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            let _ = stream.write_all(not_found.as_bytes());
        }
    });
    receiver
}

/// Replaces the host of each endpoint in the file with a loopback address: 127.0.0.2, 127.0.0.3 and
/// so on.
fn with_loopback_endpoints(text: &str) -> String {
    let mut next = 1;
    let lines = text.lines().map(|line| {
        let Some(endpoint) = line.strip_prefix("[host.\"") else {
            return line.to_owned();
        };
        next += 1;
        let (_, rest) = endpoint.split_once("://").unwrap();
        let path = rest.find(['/', '"']).unwrap();
        format!("[host.\"http://127.0.0.{next}:5000{}", &rest[path..])
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Enters a new network namespace. Threads and processes started afterwards inherit it.
pub(super) fn enter_network_namespace() {
    unshare(CloneFlags::CLONE_NEWNET).expect("cannot create a network namespace: run as root");
    let up = Command::new("ip")
        .args(["link", "set", "lo", "up"])
        .status();
    assert!(up.unwrap().success());
}

/// A running containerd that uses the rendered configuration.
pub(super) struct Containerd {
    daemon: Child,
    scratch: TempDir,
}

impl Containerd {
    /// Starts containerd. `edit` transforms each rendered file before it is written.
    pub(super) fn start(files: &[RenderedFile], edit: impl Fn(&str) -> String) -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let written = write(scratch.path(), files, edit);
        let socket = scratch.path().join("socket");
        // containerd is killed when the test exits, even if the test crashes.
        let mut daemon = Command::new("setpriv");
        daemon.args(["--pdeathsig", "KILL"]);
        daemon.arg(program("containerd").get_program());
        daemon.arg("--config").arg(written);
        daemon.arg("--address").arg(&socket);
        let log = scratch.path().join("log");
        daemon.stderr(std::fs::File::create(&log).unwrap());
        let mut daemon = daemon.stdin(Stdio::null()).spawn().unwrap();
        let until = Instant::now() + Duration::from_secs(60);
        while !socket.exists() {
            let log = std::fs::read_to_string(&log).unwrap();
            let ended = daemon.try_wait().unwrap();
            assert!(ended.is_none() && Instant::now() < until, "{log}");
            std::thread::sleep(Duration::from_millis(100));
        }
        Self { daemon, scratch }
    }

    /// Pulls an image that no registry has, asserts that the pull fails, and returns the error
    /// output.
    pub(super) fn pull_missing_image(
        &self,
        image: &str,
        environment: &[(String, String)],
    ) -> String {
        let registries = self.scratch.path().join(HOSTS_DIR.trim_start_matches('/'));
        let mut pull = program("ctr");
        pull.envs(environment.iter().cloned());
        pull.arg("--address")
            .arg(self.scratch.path().join("socket"));
        pull.args(["images", "pull", "--local", "--hosts-dir"]);
        pull.arg(&registries).arg(image);
        let output = pull.output().unwrap();
        assert!(!output.status.success());
        String::from_utf8_lossy(&output.stderr).into_owned()
    }
}

impl Drop for Containerd {
    fn drop(&mut self) {
        let _ = self.daemon.kill();
        let _ = self.daemon.wait();
    }
}

#[test]
fn containerd_tries_registry_mirrors_in_the_configured_order() {
    enter_network_namespace();
    let requests = start_mock_mirrors();
    let version = std::env::var("KUBERNETES_VERSION").unwrap();
    let config = support::config(&MIRRORS.replace("VERSION", &version));
    let containerd = Containerd::start(&support::files(&config), with_loopback_endpoints);
    let mut seen = Vec::new();
    for image in [
        "docker.io/library/a:1",
        "registry.example:5000/b:1",
        "other.example/c:1",
    ] {
        containerd.pull_missing_image(image, &[]);
        seen.extend(requests.try_iter());
    }
    assert_eq!(
        seen,
        [
            "127.0.0.2:5000/v2/library/a/manifests/1?ns=docker.io",
            "127.0.0.3:5000/cache/v2/library/a/manifests/1?ns=docker.io",
            "127.0.0.2:5000/v2/b/manifests/1?ns=registry.example%3A5000",
            "127.0.0.2:5000/v2/proxy/c/manifests/1?ns=other.example",
        ]
    );
}
