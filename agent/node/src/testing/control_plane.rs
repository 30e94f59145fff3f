//! Runs real etcd and kube-apiserver processes with the files, certificates and manifest arguments
//! that machined renders for a control plane.
//!
//! Only locations differ: paths are under a temporary directory, the control plane has its own
//! loopback address, and ports on 127.0.0.1, which would be shared with the host, are replaced by
//! free ports.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant, SystemTime};

use machine_config::ConfigBundle;
use machine_pki::Secret;
use machine_plan::facts::HostFacts;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::render::files::RenderedFile;
use machine_plan::render::{BOOTSTRAP_TOKEN_LIFETIME, LeafLocation, super_admin_kubeconfig_path};
use serde_json::Value;

use super::external_etcd::ExternalEtcd;
use super::{Process, Scratch, free_port};
use crate::files;
use crate::kube::{ClusterAccess, KubeApi};
use crate::pki::certs;
use crate::testing::cluster;

/// Long enough for startup on a heavily loaded machine.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);

/// A running etcd and API server.
pub(crate) struct ControlPlane {
    pub(crate) kube: KubeApi,
    pub(crate) access: ClusterAccess,
    pub(crate) desired: DesiredState,
    /// The config that the control plane was rendered from.
    pub(crate) bundle: ConfigBundle,
    /// The desired state of a worker in the same cluster.
    pub(crate) worker: DesiredState,
    pub(crate) address: IpAddr,
    pub(crate) api_server: Process,
    _etcd: Process,
    scratch: Scratch,
}

impl ControlPlane {
    /// Starts etcd and the API server, and waits until the API server is ready.
    pub(crate) async fn start() -> Self {
        Self::start_on(None).await
    }

    /// Like [`Self::start`], but optionally with an external etcd.
    pub(crate) async fn start_on(external: Option<ExternalEtcd>) -> Self {
        let documents = documents(address(), external.as_ref());
        Box::pin(Self::start_in(Scratch::new(), documents, external)).await
    }

    /// Like [`Self::start`], but with extra YAML `settings` in the config's `cluster` section.
    pub(crate) async fn start_with_settings(settings: &str) -> Self {
        let (_, nodes) =
            cluster::documents_on(&format!("{}:6443", address()), None, SystemTime::now());
        let read = nodes.map(|node| {
            let text = node.to_yaml_stream().expose().replacen(
                "\ncluster:\n",
                &format!("\ncluster:\n{settings}"),
                1,
            );
            machine_config::parse_and_validate(text.as_bytes()).unwrap()
        });
        Box::pin(Self::start_in(Scratch::new(), read, None)).await
    }

    /// Starts from a control plane config and a worker config, in a directory that may already
    /// contain etcd data.
    pub(crate) async fn start_in(
        scratch: Scratch,
        [control_plane, worker]: [ConfigBundle; 2],
        external: Option<ExternalEtcd>,
    ) -> Self {
        let root = scratch.path();
        let address = address();
        let desired = desired(&control_plane, address);
        let worker = self::desired(&worker, address);
        let kube = KubeApi::default();
        let access = ClusterAccess::with_kubeconfig_and_server(
            reroot(
                root,
                &super_admin_kubeconfig_path(*control_plane.config.effective_kubernetes_version()),
            ),
            Some((address, machine_plan::render::API_SERVER_PORT).into()),
        );
        let unreadable = kube.probe_api_server_readiness(&access).await;
        assert!(matches!(&unreadable, Probe::Unreadable(why) if why.contains("admin.conf")));

        write_pki(root, &desired, &control_plane);
        assert_eq!(
            kube.probe_api_server_readiness(&access).await,
            Probe::Absent,
            "the API server must not be listening yet"
        );

        let ports = Ports::free();
        let has_etcd_data = Path::new(&reroot(root, "/var/lib/etcd/member")).exists();
        let etcd = if has_etcd_data {
            desired.etcd.begun.last()
        } else {
            desired.etcd.start.as_ref()
        };
        let mut manifests = etcd.into_iter().chain(&desired.api_server);
        let mut command = |name: &str| {
            let path = format!("/etc/kubernetes/manifests/{name}.yaml");
            let manifest = manifests.find(|file| file.path == path).unwrap();
            arguments(manifest)
                .into_iter()
                .map(|argument| ports.substitute(&reroot(root, &argument)))
                .collect::<Vec<_>>()
        };
        let etcd = match external {
            Some(external) => external.process,
            None => Process::start(
                Command::new(etcd_program()).args(command("etcd")),
                root.join("etcd.log"),
            ),
        };
        let api_server = Process::start(
            Command::new(kubernetes_program("kube-apiserver"))
                .args(command("kube-apiserver"))
                // Without these flags, the API server would bind its port on all host addresses and
                // would refuse to advertise a loopback address.
                .args([
                    format!("--bind-address={address}").as_str(),
                    "--advertise-address=192.0.2.10",
                ]),
            root.join("kube-apiserver.log"),
        );
        let mut running = Self {
            kube,
            access,
            desired,
            bundle: control_plane,
            worker,
            address,
            api_server,
            _etcd: etcd,
            scratch,
        };
        running.until_ready().await;
        running
    }

    /// Returns the config documents that [`Self::start`] uses, for tests that modify them.
    pub(crate) fn documents() -> [Secret; 2] {
        let endpoint = format!("{}:6443", address());
        let (_, nodes) = cluster::documents_on(&endpoint, None, SystemTime::now());
        nodes.map(|node| node.to_yaml_stream())
    }

    /// Stops etcd and the API server. As after a reboot, only the etcd data remains.
    pub(crate) fn stop(self) -> Scratch {
        let scratch = self.scratch;
        std::fs::remove_dir_all(reroot(scratch.path(), "/etc/kubernetes/")).unwrap();
        scratch
    }

    /// Starts the controller manager with the arguments of its manifest, on a free port.
    pub(crate) fn controller_manager(&self) -> Process {
        self.controller("kube-controller-manager")
    }

    /// Starts the scheduler with the arguments of its manifest, on a free port.
    pub(crate) fn scheduler(&self) -> Process {
        self.controller("kube-scheduler")
    }

    fn controller(&self, name: &str) -> Process {
        let path = format!("/etc/kubernetes/manifests/{name}.yaml");
        let manifest = self
            .desired
            .controllers
            .iter()
            .find(|file| file.path == path);
        let port = free_port();
        let arguments = arguments(manifest.unwrap());
        Process::start(
            Command::new(kubernetes_program(name))
                .args(arguments.iter().map(|argument| self.path(argument)))
                .arg(format!("--secure-port={port}")),
            self.scratch.path().join(format!("{name}.log")),
        )
    }

    async fn until_ready(&mut self) {
        let started = Instant::now();
        loop {
            let readiness = self.kube.probe_api_server_readiness(&self.access).await;
            if readiness == Probe::Seen(()) {
                return;
            }
            self._etcd.assert_running();
            self.api_server.assert_running();
            assert!(
                started.elapsed() < STARTUP_TIMEOUT,
                "the API server is not ready: {readiness:?}"
            );
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Maps a node path to its location in the temporary directory.
    pub(crate) fn path(&self, path: &str) -> String {
        reroot(self.scratch.path(), path)
    }

    /// Writes a node file to its location in the temporary directory.
    pub(crate) fn write(&self, file: &RenderedFile) {
        write(self.scratch.path(), file);
    }

    /// Runs the real kubectl as the cluster admin.
    pub(crate) fn kubectl(&self, arguments: &[&str], input: &str) -> Output {
        let version = *self.bundle.config.effective_kubernetes_version();
        let path = self.path(&super_admin_kubeconfig_path(version));
        self.with_config(&path, arguments, input)
    }

    /// Like [`Self::kubectl`], but returns the command, so that the test can do other work while
    /// kubectl runs.
    pub(crate) fn kubectl_command(&self) -> tokio::process::Command {
        let version = *self.bundle.config.effective_kubernetes_version();
        let mut command = tokio::process::Command::new(kubernetes_program("kubectl"));
        command
            .args([
                "--kubeconfig",
                &self.path(&super_admin_kubeconfig_path(version)),
            ])
            .arg(format!("--server=https://{}:6443", self.address))
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    /// Runs the real kubectl with the kubeconfig at `path`.
    pub(crate) fn with_config(&self, path: &str, arguments: &[&str], input: &str) -> Output {
        // Connect directly, because the test has no node-local load balancer.
        let server = format!("--server=https://{}:6443", self.address);
        let common = ["--kubeconfig", path, &server];
        kubectl(&[&common, arguments].concat(), input)
    }

    /// Runs the real kubectl without a kubeconfig. Any credentials must be in `arguments`.
    pub(crate) fn kubectl_without_kubeconfig(&self, arguments: &[&str], input: &str) -> Output {
        let server = format!("--server=https://{}:6443", self.address);
        let authority = format!(
            "--certificate-authority={}",
            self.path("/etc/kubernetes/pki/ca.crt")
        );
        let common = ["--kubeconfig=/dev/null", &server, &authority];
        kubectl(&[&common, arguments].concat(), input)
    }
}

/// Runs kubectl and waits for it to exit. Only kubectl's own request timeout limits the wait.
fn kubectl(arguments: &[&str], input: &str) -> Output {
    use std::io::Write;
    let mut child = Command::new(kubernetes_program("kubectl"))
        .arg("--request-timeout=60s")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    child.wait_with_output().unwrap()
}

/// Returns the stdout of a command, and panics if the command failed.
pub(crate) fn stdout_of(output: Output) -> String {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {error}", output.status);
    String::from_utf8(output.stdout).unwrap()
}

// Each test process gets its own address, because all of 127.0.0.0/8 is local.
fn address() -> IpAddr {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 77, high, low).into()
}

fn documents(address: IpAddr, external: Option<&ExternalEtcd>) -> [ConfigBundle; 2] {
    let external = external.map(|etcd| (etcd.url(), etcd.client.clone()));
    let (_, nodes) = cluster::documents_on(&format!("{address}:6443"), external, SystemTime::now());
    nodes.map(|node| {
        machine_config::parse_and_validate(node.to_yaml_stream().expose().as_bytes()).unwrap()
    })
}

fn desired(bundle: &ConfigBundle, address: IpAddr) -> DesiredState {
    let facts = HostFacts {
        resolv_conf_stub: false,
        ..HostFacts::with_node_ip(address)
    };
    let secrets = bundle.secrets.as_ref().unwrap();
    let expires = SystemTime::now() + BOOTSTRAP_TOKEN_LIFETIME;
    DesiredState::new(&bundle.config, secrets, &facts, Some(expires), None)
}

/// Writes a node's CA files and issues its leaf certificates under `root`.
pub(crate) fn write_pki(root: &Path, desired: &DesiredState, bundle: &ConfigBundle) {
    for file in &desired.authorities {
        write(root, file);
        // Also write the file to the path at which the pod mounts it.
        let own = file.path.strip_prefix("/etc/kubernetes/files/");
        if let Some((_, name)) = own.and_then(|path| path.split_once('/')) {
            let path = format!("{}/{name}", machine_config::COMPONENT_FILES_DIR);
            let text = reroot(root, file.content.expose());
            write(root, &RenderedFile::root_only(path, text));
        }
    }
    for leaf in &desired.leaves {
        let mut leaf = leaf.clone();
        match &mut leaf.place {
            LeafLocation::Pair { certificate, key } => {
                (*certificate, *key) = (reroot(root, certificate), reroot(root, key));
            }
            LeafLocation::Kubeconfig { path, .. } => *path = reroot(root, path),
        }
        certs::issue_and_write_leaf(&leaf, bundle, SystemTime::now()).unwrap();
    }
}

fn write(root: &Path, file: &RenderedFile) {
    let path = reroot(root, &file.path);
    files::write_atomically(&RenderedFile {
        path,
        ..file.clone()
    })
    .unwrap();
}

/// Rewrites the node paths in `text` to be under `root`.
pub(crate) fn reroot(root: &Path, text: &str) -> String {
    let root = root.display();
    text.replace("/etc/kubernetes/", &format!("{root}/etc/kubernetes/"))
        .replace("/var/log/kubernetes", &format!("{root}/var/log/kubernetes"))
        .replace("/var/lib/etcd", &format!("{root}/var/lib/etcd"))
        .replace("/var/lib/kubelet/", &format!("{root}/var/lib/kubelet/"))
}

/// Returns the command-line arguments from a static pod manifest.
pub(crate) fn arguments(manifest: &RenderedFile) -> Vec<String> {
    let pod: Value = serde_saphyr::from_str(manifest.content.expose()).unwrap();
    let command = pod.pointer("/spec/containers/0/command").unwrap();
    let args = command.as_array().unwrap().iter().skip(1);
    args.map(|arg| arg.as_str().unwrap().to_owned()).collect()
}

/// Free ports on 127.0.0.1 that replace etcd's default ports.
pub(crate) struct Ports {
    client: u16,
    metrics: u16,
}

impl Ports {
    pub(crate) fn free() -> Self {
        Self {
            client: free_port(),
            metrics: free_port(),
        }
    }

    pub(crate) fn substitute(&self, argument: &str) -> String {
        argument
            .replace("127.0.0.1:2379", &format!("127.0.0.1:{}", self.client))
            .replace("127.0.0.1:2381", &format!("127.0.0.1:{}", self.metrics))
    }
}

/// Returns the path of an etcd binary in the directory `ETCD_BINARIES`.
pub(crate) fn etcd_tool(name: &str) -> PathBuf {
    program("ETCD_BINARIES", name)
}

pub(crate) fn etcd_program() -> PathBuf {
    etcd_tool("etcd")
}

pub(crate) fn kubernetes_program(name: &str) -> PathBuf {
    program("KUBERNETES_BINARIES", name)
}

fn program(variable: &str, name: &str) -> PathBuf {
    let folder = std::env::var_os(variable);
    let folder = folder
        .unwrap_or_else(|| panic!("{variable} is not set: run these tests with `just adapters`"));
    let path = PathBuf::from(folder).join(name);
    assert!(path.exists(), "{} is missing", path.display());
    path
}
