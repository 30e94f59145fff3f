//! Runs real kubeadm on a machine without the agent. `node-double` runs the static pods. A real
//! kubelet, without a container runtime, requests the node's certificate and is then stopped.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;

use serde_json::{Value, json};

use super::node::Node;
use crate::put;

const API_VERSION: &str = "kubeadm.k8s.io/v1beta4";
const TOKEN: &str = "abcdef.0123456789abcdef";
const KEY: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";
const RUNTIME: &str = "/run/containerd/containerd.sock";

/// A mock `systemctl` for kubeadm. It also obtains the kubelet's client certificate.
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
) >>/var/log/kubelet.log 2>&1 </dev/null &
exec busctl --quiet --address=unix:path=/run/dbus/system_bus_socket call org.freedesktop.systemd1 \
    /org/freedesktop/systemd1 org.freedesktop.systemd1.Manager StartUnit ss kubelet.service replace
"#;

/// A mock `crictl` that reports every image as present.
const CRICTL: &str = "#!/bin/sh\nexit 0\n";

/// A machine on which kubeadm can run.
pub struct Kubeadm<'a> {
    node: &'a Node,
    version: String,
    /// The real kubelet blocks on this socket while it requests its certificate.
    _runtime: UnixListener,
}

impl<'a> Kubeadm<'a> {
    /// Prepares a running machine. The programs of `older_minors`, such as `v1.36` and `v3.6`,
    /// replace the newest programs.
    pub fn install(node: &'a Node, older_minors: &[&str]) -> anyhow::Result<Self> {
        let script = format!(
            "mkdir -p /stand-in /etc/cni/net.d /run/containerd; hostname {}; \
             echo {{}} >/etc/cni/net.d/10-test.conflist; ln -s /opt/kubernetes/kubelet /stand-in; \
             for minor in {}; do cd /opt/kubernetes/$minor; ln -sf $PWD/* /stand-in; done; \
             kubeadm version -o short",
            node.name,
            older_minors.join(" ")
        );
        let version = node.sh(&script, 30)?.trim().to_owned();
        for (name, text) in [("systemctl", SYSTEMCTL), ("crictl", CRICTL)] {
            let path = node.path("/stand-in")?.join(name);
            put(&path, text)?;
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?;
        }
        Ok(Self {
            node,
            version,
            _runtime: UnixListener::bind(node.path(RUNTIME)?)?,
        })
    }

    /// Runs `kubeadm init` with `args`. `cluster` has fields of the ClusterConfiguration.
    pub fn init(&self, args: &str, mut cluster: Value) -> anyhow::Result<()> {
        let mut init = self.node_config("InitConfiguration");
        init["bootstrapTokens"] = json!([{ "token": TOKEN }]);
        init["certificateKey"] = KEY.into();
        init["localAPIEndpoint"]["advertiseAddress"] = json!(self.node.address);
        cluster["apiVersion"] = API_VERSION.into();
        cluster["kind"] = "ClusterConfiguration".into();
        cluster["kubernetesVersion"] = json!(self.version);
        cluster["networking"]["podSubnet"] = "10.244.0.0/16".into();
        self.run(
            &format!("init {args}"),
            &format!("{init}\n---\n{cluster}\n"),
        )
    }

    /// Joins the cluster at `endpoint`, as a `controlplane` or a `worker`.
    pub fn join(&self, endpoint: &str, role: &str) -> anyhow::Result<()> {
        let mut join = self.node_config("JoinConfiguration");
        join["discovery"]["bootstrapToken"] = json!({ "apiServerEndpoint": endpoint, "token": TOKEN, "unsafeSkipCAVerification": true });
        if role == "controlplane" {
            join["controlPlane"] = json!({ "certificateKey": KEY, "localAPIEndpoint": { "advertiseAddress": self.node.address } });
        }
        self.run("join --ignore-preflight-errors=all", &join.to_string())
    }

    fn node_config(&self, kind: &str) -> Value {
        let Node { name, address, .. } = self.node;
        json!({ "apiVersion": API_VERSION, "kind": kind, "nodeRegistration": {
            "name": name,
            "criSocket": format!("unix://{RUNTIME}"),
            "kubeletExtraArgs": [
                { "name": "node-ip", "value": address },
                { "name": "hostname-override", "value": name },
            ],
        }})
    }

    fn run(&self, args: &str, config: &str) -> anyhow::Result<()> {
        put(&self.node.path("/stand-in/kubeadm.yaml")?, config)?;
        let script =
            format!("exec kubeadm {args} --config /stand-in/kubeadm.yaml >>/var/log/kubeadm.log");
        self.node.sh(&script, 300).map(drop)
    }
}
