//! Mocks the part of `kubelet.service` that talks to the API server. It registers the node, reports
//! it as Ready while a CNI config exists, and completes the deletion of terminating pods.

use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::Context;
use serde_json::{Value, json};

use crate::http::KubectlProxy;
use crate::image;
use crate::units::Units;

const KUBECONFIG: &str = "/etc/kubernetes/kubelet.conf";
const BOOTSTRAP: &str = "/etc/kubernetes/bootstrap-kubelet.conf";
const CERTIFICATE: &str = "/var/lib/kubelet/pki/kubelet-client-current.pem";
const FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";
const NETWORKS: &str = "/etc/cni/net.d";

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often the kubelet renews its lease and updates the node status.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// How long a simulated pod takes to become Ready.
const POD_START_DELAY: Duration = Duration::from_secs(15);

/// Runs until the node goes down.
pub(crate) async fn run(units: Units) {
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut proxy, mut last, mut last_error) = (None, None, String::new());
    let mut running = None;
    loop {
        ticker.tick().await;
        // A restarted kubelet opens new connections and registers its node again.
        if running != units.kubelet_invocation() {
            (proxy, last, running) = (None, None, units.kubelet_invocation());
        }
        let Some(invocation) = running else { continue };
        let on_pod_list = || units.record_kubelet_listed_pods(invocation);
        match sync_node(&mut proxy, &mut last, on_pod_list).await {
            Ok(()) => last_error.clear(),
            Err(error) => {
                let why = format!("{error:#}");
                if why != last_error {
                    println!("node: kubelet: {why}");
                    last_error = why;
                }
            }
        }
    }
}

/// The time and the readiness of the last status update.
type LastStatusUpdate = Option<(Instant, bool)>;

async fn sync_node(
    proxy: &mut Option<KubectlProxy>,
    last: &mut LastStatusUpdate,
    on_pod_list: impl FnOnce(),
) -> anyhow::Result<()> {
    if !Path::new(KUBECONFIG).exists() && Path::new(CERTIFICATE).exists() {
        write_kubeconfig()?;
    }
    let Ok(kubeconfig) = std::fs::read_to_string(KUBECONFIG) else {
        return Ok(());
    };
    if !proxy
        .as_mut()
        .is_some_and(|proxy| proxy.is_running_with(&kubeconfig))
    {
        *proxy = Some(KubectlProxy::start(KUBECONFIG, &kubeconfig)?);
        *last = None;
    }
    let Some(proxy) = proxy.as_ref().filter(|proxy| proxy.is_listening()) else {
        return Ok(());
    };
    let node = Node::read()?;
    let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}", node.name);
    let (code, pods) = proxy.request("GET", &path, "json", &Value::Null).await?;
    if code == 200 {
        on_pod_list();
    }
    if last.is_none() {
        node.register(proxy).await?;
    }
    let ready = node.has_network();
    if last.is_none_or(|(at, was)| was != ready || at.elapsed() >= HEARTBEAT_INTERVAL) {
        node.update_status(proxy, ready).await?;
        node.renew_lease(proxy).await?;
        *last = Some((Instant::now(), ready));
    }
    Node::sync_pods(proxy, &pods).await
}

/// Writes the kubeconfig as a worker's kubelet does: from the bootstrap kubeconfig and its own
/// client certificate.
fn write_kubeconfig() -> anyhow::Result<()> {
    let mut kubeconfig: Value = serde_saphyr::from_str(&std::fs::read_to_string(BOOTSTRAP)?)?;
    kubeconfig["users"][0]["user"] =
        json!({ "client-certificate": CERTIFICATE, "client-key": CERTIFICATE });
    qemu_tests::put(
        Path::new(KUBECONFIG),
        &serde_saphyr::to_string(&kubeconfig)?,
    )
}

struct Node {
    name: String,
    address: String,
    version: &'static str,
    taints: Vec<Value>,
}

/// On machines with simulated OS images, returns the version of the kubelet that
/// these environment variables select. The result is cached until the next boot.
fn version(variables: &str) -> &'static str {
    static VERSION: OnceLock<String> = OnceLock::new();
    VERSION.get_or_init(|| {
        let program = image::resolve_in(
            "kubelet",
            variables,
            "KUBELET_PROGRAMS",
            "/usr/lib/kubernetes/bin",
        );
        let has_version = Path::new("/var/slots").exists();
        let value = has_version.then(|| {
            std::process::Command::new(program)
                .arg("--version")
                .output()
                .ok()
        });
        let value = String::from_utf8(
            value
                .flatten()
                .map(|value| value.stdout)
                .unwrap_or_default(),
        )
        .unwrap_or_default();
        value.trim().trim_start_matches("Kubernetes ").to_owned()
    })
}

impl Node {
    /// Reads the node's settings from the kubelet's flags.
    fn read() -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(FLAGS).context("read the kubelet's flags")?;
        let flag = |name: &str| {
            let name = format!("--{name}=");
            let words = text.split([' ', '"', '\n']);
            words.into_iter().find_map(|word| word.strip_prefix(&name))
        };
        let taints = flag("register-with-taints").into_iter();
        let taint = |taint: &str| {
            let (key, effect) = taint.rsplit_once(':')?;
            let (key, value) = key.split_once('=').unwrap_or((key, ""));
            Some(json!({ "key": key, "value": value, "effect": effect }))
        };
        Ok(Self {
            name: flag("hostname-override")
                .context("the kubelet has no --hostname-override flag")?
                .to_owned(),
            address: flag("node-ip")
                .context("the kubelet has no --node-ip flag")?
                .to_owned(),
            version: version(&text),
            taints: taints
                .flat_map(|all| all.split(','))
                .filter_map(taint)
                .collect(),
        })
    }

    /// The kubelet reports its network as ready once a CNI config exists.
    fn has_network(&self) -> bool {
        let is_cni_config = |name: &Path| name.extension().is_some_and(|e| e == "conflist");
        let entries = std::fs::read_dir(NETWORKS).into_iter().flatten().flatten();
        entries
            .into_iter()
            .any(|entry| is_cni_config(&entry.path()))
    }

    fn status(&self, ready: bool) -> Value {
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ");
        let now = now.to_string();
        let condition = |kind: &str, status: bool, message: &str| {
            json!({
                "type": kind,
                "status": if status { "True" } else { "False" },
                "reason": "NodeDouble",
                "message": message,
                "lastHeartbeatTime": now,
            })
        };
        let message = if ready {
            "kubelet is posting ready status"
        } else {
            "network plugin is not ready: cni config uninitialized"
        };
        let resources =
            json!({ "cpu": "2", "memory": "4Gi", "pods": "110", "ephemeral-storage": "10Gi" });
        json!({
            "addresses": [
                { "type": "InternalIP", "address": self.address },
                { "type": "Hostname", "address": self.name },
            ],
            "conditions": [
                condition("MemoryPressure", false, "enough"),
                condition("DiskPressure", false, "enough"),
                condition("PIDPressure", false, "enough"),
                condition("Ready", ready, message),
            ],
            "nodeInfo": { "osImage": "machined OS", "kubeletVersion": self.version },
            "capacity": resources,
            "allocatable": resources,
            "daemonEndpoints": { "kubeletEndpoint": { "Port": 10250 } },
        })
    }

    async fn register(&self, proxy: &KubectlProxy) -> anyhow::Result<()> {
        let path = format!("/api/v1/nodes/{}", self.name);
        let (code, _) = proxy.request("GET", &path, "json", &Value::Null).await?;
        if code != 404 {
            anyhow::ensure!(code == 200, "GET {path}: {code}");
            return Ok(());
        }
        let node = json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {
                "name": self.name,
                "labels": {
                    "kubernetes.io/hostname": self.name,
                    "kubernetes.io/os": "linux",
                    "kubernetes.io/arch": "amd64",
                },
            },
            "spec": { "taints": self.taints },
            "status": self.status(false),
        });
        proxy
            .request_ok("POST", "/api/v1/nodes", "json", &node)
            .await?;
        println!("node: registered {}", self.name);
        Ok(())
    }

    async fn update_status(&self, proxy: &KubectlProxy, ready: bool) -> anyhow::Result<()> {
        let path = format!("/api/v1/nodes/{}/status", self.name);
        let patch = json!({ "status": self.status(ready) });
        proxy
            .request_ok("PATCH", &path, "strategic-merge-patch+json", &patch)
            .await
    }

    async fn renew_lease(&self, proxy: &KubectlProxy) -> anyhow::Result<()> {
        let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
        let path = format!("{leases}/{}", self.name);
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S.%6fZ");
        let mut lease = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": { "name": self.name },
            "spec": {
                "holderIdentity": self.name,
                "leaseDurationSeconds": 40,
                "renewTime": now.to_string(),
            },
        });
        let (code, current) = proxy.request("GET", &path, "json", &Value::Null).await?;
        if code == 404 {
            return proxy.request_ok("POST", leases, "json", &lease).await;
        }
        lease["metadata"]["resourceVersion"] = current["metadata"]["resourceVersion"].clone();
        proxy.request_ok("PUT", &path, "json", &lease).await
    }

    /// Advances simulated pods and deletes terminating pods. Only static pods really run here, so
    /// there is nothing to stop first.
    async fn sync_pods(proxy: &KubectlProxy, pods: &Value) -> anyhow::Result<()> {
        for pod in pods["items"].as_array().into_iter().flatten() {
            let metadata = &pod["metadata"];
            simulate_pod_start(proxy, pod).await?;
            let (Some(namespace), Some(name), Some(_)) = (
                metadata["namespace"].as_str(),
                metadata["name"].as_str(),
                metadata["deletionTimestamp"].as_str(),
            ) else {
                continue;
            };
            let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
            let now = json!({ "gracePeriodSeconds": 0 });
            proxy.request_ok("DELETE", &path, "json", &now).await?;
        }
        Ok(())
    }
}

/// Marks a pod with the label `played` as Ready once [`POD_START_DELAY`] has passed since its
/// creation. Keeps the pods of the CoreDNS DaemonSet Ready, because `apply` and `health` check them.
async fn simulate_pod_start(proxy: &KubectlProxy, pod: &Value) -> anyhow::Result<()> {
    let value = |at: &str| pod.pointer(at).and_then(Value::as_str).unwrap_or_default();
    let is_due = if value("/metadata/labels/k8s-app") == "kube-dns"
        && value("/metadata/ownerReferences/0/kind") == "DaemonSet"
    {
        // The node controller marks a node's pods as not ready while the node is down.
        let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        !conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    } else if !value("/metadata/labels/played").is_empty() && value("/status/phase") == "Pending" {
        let created: jiff::Timestamp = value("/metadata/creationTimestamp").parse()?;
        jiff::Timestamp::now() >= created + POD_START_DELAY
    } else {
        false
    };
    if !is_due || !value("/metadata/deletionTimestamp").is_empty() {
        return Ok(());
    }
    let path = format!(
        "/api/v1/namespaces/{}/pods/{}/status",
        value("/metadata/namespace"),
        value("/metadata/name")
    );
    let status = json!({ "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] } });
    proxy
        .request_ok("PATCH", &path, "strategic-merge-patch+json", &status)
        .await
}
