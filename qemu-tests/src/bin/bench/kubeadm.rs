//! The baseline for the benchmarks of clusters: real kubeadm builds a cluster on container machines,
//! one control plane at a time as its guide describes.

use anyhow::Context;
use qemu_tests::netns::{Cluster, ENDPOINT, Kubeadm};
use qemu_tests::{Registry, put};
use serde_json::json;

/// Machines that have kubeadm, its container images and a pod network.
pub struct KubeadmCluster {
    pub machines: Cluster,
    _registry: Registry,
}

impl KubeadmCluster {
    pub fn prepare(names: &[&str]) -> anyhow::Result<Self> {
        let mut machines = Cluster::without_configs("bench-kubeadm", names)?;
        let registry = Kubeadm::start_registry(machines.home())?;
        for (index, name) in names.iter().enumerate() {
            let node = Kubeadm::install(machines.power_on_without_agent(name)?)?.0;
            let config = json!({ "cniVersion": "1.0.0", "name": "bridge", "plugins": [{
                "type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
                "ipam": { "type": "host-local", "subnet": format!("10.244.{index}.0/24") },
            }]});
            node.write_file("/etc/cni/net.d/10.conflist", config.to_string().as_bytes())?;
            for other in (0..names.len()).filter(|other| *other != index) {
                let route = format!("10.244.{other}.0/24 via 192.0.2.{}", 11 + other);
                node.sh(&format!("ip route add {route} proto kernel"), 30)?;
            }
        }
        Ok(Self {
            machines,
            _registry: registry,
        })
    }

    /// Creates the cluster. The workers join while the other control planes do.
    pub fn create(&mut self, control_planes: &[&str], workers: &[&str]) -> anyhow::Result<()> {
        for name in control_planes {
            self.machines.set_load_balanced(name, true)?;
        }
        let (machines, endpoint) = (&self.machines, format!("{ENDPOINT}:6443"));
        let first = machines.node_ref(control_planes[0])?;
        let settings = json!({ "cluster": { "controlPlaneEndpoint": endpoint } });
        Kubeadm(first).init("--upload-certs --skip-phases=preflight", &settings)?;
        let kubeconfig = first.sh("cat /etc/kubernetes/admin.conf", 30)?;
        put(&machines.home().join("kubeconfig"), &kubeconfig)?;
        let join = |name: &str, role| Kubeadm(machines.node_ref(name)?).join(&endpoint, role);
        std::thread::scope(|scope| {
            let joins = workers.iter();
            let joins: Vec<_> = joins
                .map(|name| scope.spawn(move || join(name, "worker")))
                .collect();
            for name in &control_planes[1..] {
                join(name, "controlplane")?;
            }
            joins
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("a join panicked")?)
        })
    }
}
