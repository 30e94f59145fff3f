//! Runs real kubeadm on a container machine without the agent. The machine is the node image's Debian
//! root with a persistent `/etc`, and pulls its container images from the test's registry.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Context;
use serde_json::{Value, json};

use super::net::Net;
use super::node::{Node, credential_argument};
use crate::{Image, Registry};

const API_VERSION: &str = "kubeadm.k8s.io/v1beta4";
const TOKEN: &str = "abcdef.0123456789abcdef";
const KEY: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

/// Makes `/etc` persistent, and runs the boot script there.
const BOOT_UNIT: &str = "[Unit]
RequiresMountsFor=/var /opt
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=mkdir -p /var/etc/upper /var/etc/work
ExecStart=mount -t overlay -o lowerdir=/etc,upperdir=/var/etc/upper,workdir=/var/etc/work,userxattr etc /etc
ExecStart=sh -c '! test -e /etc/rc.local || sh -e /etc/rc.local'
";

/// Returns the image of machines without the agent: `MACHINED_OLD_IMAGE`, or the image under test.
pub(super) fn base_image() -> anyhow::Result<Image> {
    std::env::var_os("MACHINED_OLD_IMAGE")
        .map_or_else(Image::from_env, |path| Image::open(Path::new(&path)))
}

/// Returns the kernel arguments with which the machine `name` boots without the agent.
pub(super) fn kernel_arguments(name: &str) -> String {
    format!(
        "systemd.mask=machined.service systemd.mask=machined-embedded-image.service \
         systemd.hostname={name} systemd.wants=etc.service {}",
        credential_argument("systemd.extra-unit.etc.service", BOOT_UNIT)
    )
}

/// A machine on which kubeadm can run.
pub struct Kubeadm<'a>(pub &'a Node);

impl<'a> Kubeadm<'a> {
    /// The mirror of every registry. kubeadm's images are below `/v2/k8s`.
    pub const REGISTRY: &'static str = "http://192.0.2.1:5000";

    /// Serves kubeadm's images in the operator's network.
    pub fn start_registry(home: &Path) -> anyhow::Result<Registry> {
        let (address, image) = ((Ipv4Addr::UNSPECIFIED, 5000).into(), base_image()?);
        Net::in_operator_namespace(|| Registry::with_node_binaries_at(address, home, &image))
    }

    /// Installs kubeadm on a machine that has just been powered on, and pulls kubeadm's images.
    pub fn install(node: &'a Node) -> anyhow::Result<Self> {
        let programs = std::env::var("KUBERNETES_BINARIES").context("no KUBERNETES_BINARIES")?;
        Self::install_from(node, Path::new(&programs))
    }

    /// Like [`Self::install`], with the kubeadm in the directory `programs`.
    pub fn install_from(node: &'a Node, programs: &Path) -> anyhow::Result<Self> {
        crate::until(60, "the machine to boot", || {
            node.sh("systemctl is-active etc.service", 30).map(|_| true)
        })?;
        Self(node).copy_program(programs)?;
        let script = include_str!("kubeadm.sh");
        node.sh(&format!("registry={}\n{script}", Self::REGISTRY), 300)?;
        Ok(Self(node))
    }

    /// Copies kubeadm from the directory `programs` to the machine.
    pub fn copy_program(&self, programs: &Path) -> anyhow::Result<()> {
        let path = programs.join("kubeadm");
        let program = std::fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        self.0.write_file("/opt/kubernetes/kubeadm", &program)
    }

    /// Runs `kubeadm init`. `settings` has the fields of the `cluster`, `kubelet` and `proxy`
    /// configurations.
    pub fn init(&self, args: &str, settings: &Value) -> anyhow::Result<()> {
        let mut init = self.node_config("InitConfiguration");
        init["bootstrapTokens"] = json!([{ "token": TOKEN }]);
        init["certificateKey"] = KEY.into();
        init["localAPIEndpoint"]["advertiseAddress"] = json!(self.0.address);
        let document = |key: &str, version: &str, kind: &str| {
            let mut document = settings[key].clone();
            (document["apiVersion"], document["kind"]) = (version.into(), kind.into());
            document
        };
        let mut cluster = document("cluster", API_VERSION, "ClusterConfiguration");
        cluster["kubernetesVersion"] = self.0.sh("kubeadm version -o short", 30)?.trim().into();
        cluster["networking"]["podSubnet"] = "10.244.0.0/16".into();
        // The remaining settings avoid what a user namespace forbids.
        let mut kubelet = document(
            "kubelet",
            "kubelet.config.k8s.io/v1beta1",
            "KubeletConfiguration",
        );
        kubelet["featureGates"]["KubeletInUserNamespace"] = true.into();
        (kubelet["failSwapOn"], kubelet["failCgroupV1"]) = (false.into(), false.into());
        kubelet["volumePluginDir"] = "/var/lib/kubelet/volumeplugins".into();
        let mut proxy = document(
            "proxy",
            "kubeproxy.config.k8s.io/v1alpha1",
            "KubeProxyConfiguration",
        );
        proxy["conntrack"] =
            json!({ "maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s" });
        let documents = [init, cluster, kubelet, proxy].map(|document| document.to_string());
        self.run(&format!("init {args}"), &documents.join("\n---\n"))
    }

    /// Joins the cluster at `endpoint`, as a `controlplane` or a `worker`.
    pub fn join(&self, endpoint: &str, role: &str) -> anyhow::Result<()> {
        let mut join = self.node_config("JoinConfiguration");
        join["discovery"]["bootstrapToken"] = json!({ "apiServerEndpoint": endpoint, "token": TOKEN, "unsafeSkipCAVerification": true });
        if role == "controlplane" {
            join["controlPlane"] = json!({ "certificateKey": KEY, "localAPIEndpoint": { "advertiseAddress": self.0.address } });
        }
        self.run("join", &join.to_string())
    }

    fn node_config(&self, kind: &str) -> Value {
        json!({ "apiVersion": API_VERSION, "kind": kind, "nodeRegistration": {
            "kubeletExtraArgs": [{ "name": "node-ip", "value": self.0.address }],
            "ignorePreflightErrors": ["all"],
        }})
    }

    /// Syncs afterwards, because kubeadm does not, and a test may cut the power at once.
    fn run(&self, args: &str, config: &str) -> anyhow::Result<()> {
        self.0.write_file("/etc/kubeadm.yaml", config.as_bytes())?;
        let script = format!(
            "kubeadm {args} --config /etc/kubeadm.yaml >>/var/log/kubeadm.log; sync -f /var"
        );
        self.0.sh(&script, 400).map(drop)
    }
}
