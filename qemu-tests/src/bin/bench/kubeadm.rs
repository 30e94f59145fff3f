//! The baseline for the benchmarks of clusters: real kubeadm builds a cluster on container machines,
//! one control plane at a time as its guide describes.

use std::path::Path;

use anyhow::Context;
use qemu_tests::netns::{Cluster, ENDPOINT, Kubeadm, Net};
use qemu_tests::{Image, Registry, put};
use serde_json::json;

use crate::settings::Settings;

/// Machines that have kubeadm, its container images and a pod network.
pub struct KubeadmCluster {
    pub machines: Cluster,
    _registry: Registry,
}

impl KubeadmCluster {
    /// Prepares machines with the newest Kubernetes version.
    pub fn prepare(settings: &Settings, names: &[&str]) -> anyhow::Result<Self> {
        Self::prepare_with(names, &settings.image()?, &settings.kubernetes)
    }

    /// Prepares machines that boot `image`, with the kubeadm in the directory `programs`.
    pub fn prepare_with(names: &[&str], image: &Image, programs: &Path) -> anyhow::Result<Self> {
        let mut machines = Cluster::without_configs("bench-kubeadm", names)?;
        machines.use_image(image);
        let mut registry = Kubeadm::start_registry(machines.home())?;
        if Some(programs.as_os_str()) != std::env::var_os("KUBERNETES_BINARIES").as_deref() {
            let folders = [image.folder(), programs, machines.home()];
            let [image, programs, home] = folders.map(|path| path.display().to_string());
            Net::in_operator_namespace(|| registry.fill("images.sh", &[&image, &programs, &home]))?;
        }
        for (index, name) in names.iter().enumerate() {
            let node = Kubeadm::install_from(machines.power_on_without_agent(name)?, programs)?.0;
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
