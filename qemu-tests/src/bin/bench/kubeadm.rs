//! The baseline for the join benchmark: real kubeadm builds a three-node cluster on the same kind
//! of machines, one node at a time as its guide describes. `node-double` runs the static pods. A
//! real kubelet, without a container runtime, requests each node's certificate and is stopped once
//! it has the certificate.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use qemu_tests::netns::{AgentlessCluster, ENDPOINT, Net, Node};
use qemu_tests::{Deadline, put, run_quietly};

use crate::effort::{Effort, Stopwatch};
use crate::join::ALL;
use crate::settings::Settings;

const TOKEN: &str = "abcdef.0123456789abcdef";
const KEY: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";
const RUNTIME: &str = "/run/containerd/containerd.sock";

/// A mock `systemctl` for kubeadm. It also does what a kubelet does besides running pods: it
/// obtains a client certificate, and creates the mirror pod from which kubeadm reads etcd's
/// address.
const SYSTEMCTL: &str = r#"#!/bin/sh
case "$1 $2" in "start kubelet" | "restart kubelet") ;; *) exit 0 ;; esac
(
    if [ -e /etc/kubernetes/bootstrap-kubelet.conf ]; then
        . /var/lib/kubelet/kubeadm-flags.env
        ask() {
            kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf \
                --kubeconfig=/etc/kubernetes/kubelet.conf --config=/var/lib/kubelet/config.yaml \
                --fail-cgroupv1=false $KUBELET_KUBEADM_ARGS &
        }
        ask
        until [ -e /var/lib/kubelet/pki/kubelet-client-current.pem ]; do
            sleep 0.1
            kill -0 $! || ask
        done
        kill $!
    fi
    until [ -e /etc/kubernetes/manifests/etcd.yaml ]; do sleep 0.1; done
    until kubectl --kubeconfig=/etc/kubernetes/admin.conf create -f /stand-in/etcd.yaml; do sleep 0.5; done
) >>/var/log/kubelet.log 2>&1 </dev/null &
exec busctl --quiet --address=unix:path=/run/dbus/system_bus_socket call org.freedesktop.systemd1 \
    /org/freedesktop/systemd1 org.freedesktop.systemd1.Manager StartUnit ss kubelet.service replace
"#;

/// A mock `crictl` that reports every image as present.
const CRICTL: &str = "#!/bin/sh\nexit 0\n";

/// Measures from the start of `kubeadm init` until the last join has finished and all nodes are
/// Ready.
pub fn round(settings: &Settings) -> anyhow::Result<Effort> {
    let (bare, took) = cluster(settings)?;
    bare.done();
    Ok(took)
}

/// Like [`round`], but also returns the running machines.
pub fn cluster(settings: &Settings) -> anyhow::Result<(AgentlessCluster, Effort)> {
    let bare = AgentlessCluster::new("bench-kubeadm", &settings.double, &ALL)?;
    // Keep the runtime sockets open: the kubelets block on them while they request certificates.
    let mut runtimes = Vec::new();
    for node in &bare.nodes {
        runtimes.push(prepare(node)?);
    }
    let stopwatch = Stopwatch::start()?;
    for (index, node) in bare.nodes.iter().enumerate() {
        let kubeadm = match index {
            0 => {
                "init --config /stand-in/kubeadm.yaml --upload-certs \
                  --skip-phases=preflight,addon/coredns"
            }
            _ => "join --config /stand-in/kubeadm.yaml --ignore-preflight-errors=all",
        };
        let args = "env -i PATH=/stand-in:/opt/kubernetes:/usr/sbin:/usr/bin HOME=/tmp kubeadm";
        let args: Vec<_> = args.split(' ').chain(kubeadm.split_whitespace()).collect();
        let output = bare.run(node, &args, 300)?;
        ensure!(
            output.code == 0,
            "kubeadm on {} failed: {}",
            node.name,
            output.stderr
        );
        let took = stopwatch.elapsed()?.seconds;
        eprintln!("bench: kubeadm finished on {} after {took:.1} s", node.name);
    }
    until_ready(&bare)?;
    let took = stopwatch.elapsed()?;
    Ok((bare, took))
}

fn prepare(node: &Node) -> anyhow::Result<UnixListener> {
    let folder = |path: &str| {
        let at = node.path(path)?;
        std::fs::create_dir_all(&at)?;
        Ok::<_, anyhow::Error>(at)
    };
    let stand_in = folder("/stand-in")?;
    for (name, text) in [("systemctl", SYSTEMCTL), ("crictl", CRICTL)] {
        put(&stand_in.join(name), text)?;
        let mode = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(stand_in.join(name), mode)?;
    }
    let first = node.name == ALL[0];
    put(&stand_in.join("kubeadm.yaml"), &config(node, first))?;
    put(&stand_in.join("etcd.yaml"), &etcd_mirror_pod(node))?;
    // Provide a CNI config up front. machined installs its own during the measured time.
    put(&folder("/etc/cni/net.d")?.join("10-bench.conflist"), "{}\n")?;
    folder("/run/containerd")?;
    Ok(UnixListener::bind(node.path(RUNTIME)?)?)
}

fn config(node: &Node, first: bool) -> String {
    let Node { name, address, .. } = node;
    let registration = format!(
        "nodeRegistration:
  name: {name}
  criSocket: {RUNTIME}
  kubeletExtraArgs: [{{name: node-ip, value: {address}}}, {{name: hostname-override, value: {name}}}]
"
    );
    if first {
        // programs.sh sets this variable, along with the directory of the binaries.
        let version = std::env::var("KUBERNETES_VERSION").unwrap_or_default();
        return format!(
            "apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens: [{{token: {TOKEN}}}]
certificateKey: {KEY}
localAPIEndpoint: {{advertiseAddress: {address}, bindPort: 6443}}
{registration}---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: {version}
controlPlaneEndpoint: {ENDPOINT}:6443
networking: {{podSubnet: 10.244.0.0/16}}
"
        );
    }
    format!(
        "apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery:
  bootstrapToken:
    apiServerEndpoint: {ENDPOINT}:6443
    token: {TOKEN}
    unsafeSkipCAVerification: true
controlPlane:
  certificateKey: {KEY}
  localAPIEndpoint: {{advertiseAddress: {address}, bindPort: 6443}}
{registration}"
    )
}

fn etcd_mirror_pod(node: &Node) -> String {
    let Node { name, address, .. } = node;
    format!(
        "apiVersion: v1
kind: Pod
metadata:
  name: etcd-{name}
  namespace: kube-system
  labels: {{component: etcd, tier: control-plane}}
  annotations:
    kubernetes.io/config.mirror: bench
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://{address}:2379
spec:
  nodeName: {name}
  hostNetwork: true
  containers: [{{name: etcd, image: etcd}}]
"
    )
}

fn until_ready(bare: &AgentlessCluster) -> anyhow::Result<()> {
    let deadline = Deadline::new(180, "kubeadm's nodes to be Ready");
    let kubeconfig = bare.nodes[0].path("/etc/kubernetes/admin.conf")?;
    let [nsenter, seat] = Net::operator_prefix();
    let args = [
        &seat,
        "kubectl",
        "get",
        "nodes",
        "-o",
        "jsonpath={.items[*].status.conditions[?(@.type==\"Ready\")].status}",
    ];
    let env = [("KUBECONFIG", kubeconfig.as_path())];
    loop {
        let output = run_quietly(Path::new(&nsenter), &args, &env, &deadline)?;
        let ready = output
            .stdout
            .split_whitespace()
            .filter(|word| *word == "True");
        if ready.count() == ALL.len() {
            return Ok(());
        }
        deadline.left()?;
        std::thread::sleep(Duration::from_millis(250));
    }
}
