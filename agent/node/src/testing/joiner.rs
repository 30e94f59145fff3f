//! A machine that does not run machined and joins the cluster with upstream kubeadm. It has its own
//! root, mount namespace and PID namespace. It shares the host's network, to reach the API server,
//! and the host's `/usr`, read-only.
//!
//! The real kubeadm, kubelet and kubectl run in it. A script mocks systemd. There is no working
//! container runtime, so the kubelet never registers its Node; the script creates the Node instead,
//! with the certificate that the kubelet obtained.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::control_plane::kubernetes_program;
use super::{Process, Scratch, within};

/// Long enough for a heavily loaded machine. kubeadm itself gives up after five minutes.
const JOIN_TIMEOUT: Duration = Duration::from_secs(300);

/// The address at which kubeadm checks the kubelet's health.
const HEALTHZ: &str = "127.0.0.1:10248";

/// The container runtime's socket, relative to the machine's root.
const RUNTIME: &str = "run/containerd/containerd.sock";

/// Sets up the chroot and runs the command in it. The mounts are in a private namespace, and
/// disappear when its last process exits.
const CHROOT_SCRIPT: &str = r#"
set -e
mount --bind /usr "$ROOT/usr"
mount -o remount,bind,ro "$ROOT/usr"
mount --bind "$BINARIES" "$ROOT/opt"
mount -o remount,bind,ro "$ROOT/opt"
mount --bind /dev/null "$ROOT/dev/null"
mount -t proc proc "$ROOT/proc"
mount --rbind /sys "$ROOT/sys"
# A kubelet looks for its control groups; nothing of this machine's is its to change.
cut -d " " -f 2 /proc/self/mounts | grep "^$ROOT/sys" | while read -r mounted; do
    mount -o remount,bind,ro "$mounted"
done
exec chroot "$ROOT" /bin/sh -c "$COMMAND"
"#;

/// A mock `systemctl` for the calls that kubeadm makes. The kubelet flags are those of kubeadm's
/// own unit.
const SYSTEMCTL: &str = r#"#!/bin/sh
echo "$*" >>/systemctl.log
case "$1 $2" in "start kubelet" | "restart kubelet") ;; *) exit 0 ;; esac
. /var/lib/kubelet/kubeadm-flags.env
# This host may have control groups of version 1 alone; nothing runs in them here.
sed -i "s/^failCgroupV1: true/failCgroupV1: false/" /var/lib/kubelet/config.yaml
while :; do
    kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf \
        --kubeconfig=/etc/kubernetes/kubelet.conf --config=/var/lib/kubelet/config.yaml \
        $KUBELET_KUBEADM_ARGS
    sleep 1
done >>/kubelet.log 2>&1 </dev/null &
until kubectl --kubeconfig=/etc/kubernetes/kubelet.conf create -f /node.yaml; do
    sleep 1
done >>/node.log 2>&1 </dev/null &
"#;

/// A simulated machine that joins with kubeadm.
pub(crate) struct Joiner {
    name: String,
    /// A container runtime socket that never responds. The kubelet waits for it while requesting
    /// its certificate. Without the socket, the kubelet exits immediately.
    _runtime: UnixListener,
    scratch: Scratch,
}

impl Joiner {
    pub(crate) fn new(name: &str) -> Self {
        let scratch = Scratch::new();
        let root = scratch.path();
        for folder in [
            "usr",
            "opt",
            "dev",
            "proc",
            "sys",
            "run/containerd",
            "tmp",
            "stand-in",
            "etc",
            "var/lib",
        ] {
            std::fs::create_dir_all(root.join(folder)).unwrap();
        }
        for link in ["bin", "sbin", "lib", "lib64"] {
            symlink(format!("usr/{link}"), root.join(link)).unwrap();
        }
        put(&root.join("dev/null"), "");
        // kubeadm waits for this label, which the kubelet normally sets on its Node.
        let node = format!(
            "apiVersion: v1\nkind: Node\nmetadata:\n  name: {name}\n  labels:\n    \
             kubernetes.io/hostname: {name}\n"
        );
        put(&root.join("node.yaml"), &node);
        let systemctl = root.join("stand-in/systemctl");
        put(&systemctl, SYSTEMCTL);
        std::fs::set_permissions(&systemctl, PermissionsExt::from_mode(0o755)).unwrap();
        put(&root.join("etc/hosts"), "127.0.0.1 localhost\n");
        Self {
            name: name.to_owned(),
            _runtime: UnixListener::bind(root.join(RUNTIME)).unwrap(),
            scratch,
        }
    }

    /// Maps a path in the machine to its location on the host.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.scratch.path().join(path.trim_start_matches('/'))
    }

    /// Reads a file in the machine. Returns an empty string if the file is missing.
    pub(crate) fn read(&self, path: &str) -> String {
        let at = self.path(path);
        // Symlink targets are relative to the machine's root.
        let at = match std::fs::read_link(&at) {
            Ok(target) => self.path(&target.display().to_string()),
            Err(_) => at,
        };
        std::fs::read_to_string(at).unwrap_or_default()
    }

    /// Joins with a command as printed by `kubeadm token create --print-join-command`.
    pub(crate) async fn join(&self, command: &str) -> (ExitStatus, String) {
        // Preflight checks are ignored, because they would only find that this is not a complete
        // machine. The machine ends when the command exits and kubeadm does not wait for the Node,
        // so the command waits for it.
        self.run(&format!(
            "{command} --node-name {} --cri-socket unix:///{RUNTIME} --ignore-preflight-errors all -v 1 && \
             until grep -q created /node.log; do sleep 0.2; done",
            self.name
        ))
        .await
    }

    /// Joins with a kubeadm config file, which allows more settings than the command line.
    pub(crate) async fn join_with_config(&self, config: &str) -> (ExitStatus, String) {
        put(&self.path("join.yaml"), config);
        self.run("kubeadm join --config /join.yaml --ignore-preflight-errors all -v 1")
            .await
    }

    async fn run(&self, command: &str) -> (ExitStatus, String) {
        // Mock the kubelet's health endpoint. The kubelet reports healthy only after its container
        // runtime responds, which never happens here.
        let healthy = tokio::spawn(async {
            let port = TcpListener::bind(HEALTHZ).await.unwrap();
            while let Ok((mut connection, _)) = port.accept().await {
                let _ = connection.read(&mut [0; 1024]).await;
                let _ = connection.write_all(b"HTTP/1.0 200 OK\r\n\r\nok").await;
            }
        });
        let binaries = kubernetes_program("kubeadm");
        let mut process = Process::start(
            Command::new("unshare")
                .args([
                    "--mount",
                    "--pid",
                    "--fork",
                    "--kill-child",
                    "sh",
                    "-c",
                    CHROOT_SCRIPT,
                ])
                .env_clear()
                .env("PATH", "/stand-in:/opt:/usr/sbin:/usr/bin:/sbin:/bin")
                .env("ROOT", self.scratch.path())
                .env("BINARIES", binaries.parent().unwrap_or(Path::new("/")))
                .env("COMMAND", command),
            self.path("kubeadm.log"),
        );
        let exited = async {
            loop {
                match process.result() {
                    Some(status) => break status,
                    None => tokio::time::sleep(Duration::from_millis(100)).await,
                }
            }
        };
        let status = within(JOIN_TIMEOUT, "kubeadm", exited).await;
        healthy.abort();
        let _ = healthy.await;
        (status, process.log_text())
    }
}

fn put(path: &Path, text: &str) {
    crate::durable::write_atomically(path, text.as_bytes(), 0o644).unwrap();
}
