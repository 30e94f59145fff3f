//! A cluster of VMs that is managed with a cluster file, on tap devices in the test's own network
//! namespace. The test reaches every port and LoadBalancer address, as a host on the same network would.

mod network;
pub mod tunnel;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::{Value, json};

pub use self::network::{OUTSIDE_ADDRESS, enter as enter_routed_network};
use crate::qmp::Channel;
use crate::vm::Resume;
use crate::{
    Image, Machine, Registry, Server, Spec, TestDir, emulated, kubectl, machinectl, put,
    until_kubectl_prints,
};

const REGISTRY_PORT: u16 = 5000;

/// A kernel argument for emulated machines. A busy Go program wakes its monitor thread every 20 µs, and
/// each wakeup costs QEMU two TLB flushes.
const COARSE_TIMERS: &str = "highres=off";

/// A machine of a [`Topology`].
#[derive(Debug, Clone, Copy)]
pub struct RoutedNode {
    /// The hostname.
    pub name: &'static str,
    /// The role, as in a cluster file.
    pub role: &'static str,
    /// An address in 192.0.2.0/24 or 198.51.100.0/24.
    pub address: &'static str,
}

/// The machines that a test may boot, and the add-ons that they can pull.
#[derive(Debug)]
pub struct Topology {
    /// The machines.
    pub nodes: &'static [RoutedNode],
    /// Names for `image/peer/cluster-addons.sh`, which must have built the add-ons.
    pub addons: &'static [&'static str],
    /// Whether the machines boot through UEFI firmware, which is slower but allows OS upgrades.
    pub firmware: bool,
}

/// The running machines of a [`Topology`], with their registry and the operator's files.
pub struct RoutedCluster<'a> {
    topology: &'static Topology,
    test_dir: &'a TestDir,
    image: Image,
    machines: BTreeMap<&'static str, Machine>,
    _registry: Option<Registry>,
}

impl<'a> RoutedCluster<'a> {
    /// Creates the network. If there are add-ons, starts a registry and copies their charts to the
    /// test's directory.
    pub(crate) fn new(topology: &'static Topology, test_dir: &'a TestDir) -> anyhow::Result<Self> {
        network::enter(topology.nodes)?;
        let registry = (!topology.addons.is_empty()).then(|| {
            let address = (Ipv4Addr::UNSPECIFIED, REGISTRY_PORT).into();
            Registry::with_cluster_addons_at(address, test_dir.path(), topology.addons)
        });
        Ok(Self {
            topology,
            test_dir,
            image: Image::from_env()?,
            machines: BTreeMap::new(),
            _registry: registry.transpose()?,
        })
    }

    /// Returns the directory with the cluster file, the charts and the machines' files.
    pub fn home(&self) -> &'a Path {
        self.test_dir.path()
    }

    /// Returns the path of a file in [`Self::home`], as a command-line argument.
    pub fn path(&self, name: &str) -> String {
        self.home().join(name).display().to_string()
    }

    /// Writes new secrets and a cluster file without machines. `fields` has further top-level fields.
    pub fn write_cluster_file(&self, fields: &str) -> anyhow::Result<()> {
        self.machinectl(&["gen", "secrets", "-o", &self.path("secrets.yaml")])?;
        let head = "apiVersion: machined/v1\nkind: Cluster\nname: routed\nsecrets: secrets.yaml\n";
        put(
            &self.home().join("cluster.yaml"),
            &format!("{head}{fields}"),
        )
    }

    /// Changes the cluster file.
    pub fn edit_cluster_file(&self, edit: impl FnOnce(&mut Value)) -> anyhow::Result<()> {
        let path = self.home().join("cluster.yaml");
        let mut file = serde_saphyr::from_str(&std::fs::read_to_string(&path)?)?;
        edit(&mut file);
        put(&path, &serde_saphyr::to_string(&file)?)
    }

    /// Adds a machine to the cluster file, and boots the machine from its seed.
    pub fn add_machine(&mut self, name: &str) -> anyhow::Result<()> {
        let RoutedNode { role, address, .. } = self.node(name)?;
        let router = format!("{}.1", network::subnet_of(address));
        let config = json!({"machine": {
            "network": {"interfaces": [{
                "hardwareAddress": self.spec(name).mac(),
                "addresses": [format!("{address}/24")],
                "routes": [{"to": "default", "via": router}],
            }]},
            "containerd": {"registryMirrors": {"*": {"endpoints": [format!("http://{router}:{REGISTRY_PORT}")]}}},
        }});
        self.edit_cluster_file(|file| {
            file["machines"][name] = json!({"role": role, "address": address, "config": config});
        })?;
        self.with_cluster_file(&[
            "gen",
            "seed",
            name,
            "-o",
            &self.path(&format!("{name}.iso")),
        ])?;
        self.power_on(name)
    }

    /// Boots a machine that is off.
    pub fn power_on(&mut self, name: &str) -> anyhow::Result<()> {
        self.launch(name, None)
    }

    /// Cuts the power of a running machine.
    pub fn cut_power(&mut self, name: &str) -> anyhow::Result<()> {
        let machine = self.machines.remove(name);
        machine
            .map(Machine::cut_power)
            .with_context(|| format!("{name} is not running"))
    }

    /// Returns a running machine.
    pub fn machine(&mut self, name: &str) -> anyhow::Result<&mut Machine> {
        let machine = self.machines.get_mut(name);
        machine.with_context(|| format!("{name} is not running"))
    }

    /// Runs `machinectl apply`, and writes a context and a kubeconfig for the result.
    pub fn apply_cluster_file(&self, options: &[&str]) -> anyhow::Result<()> {
        self.with_cluster_file(&["context", "add", "routed", "--force"])?;
        let apply = ["apply", "--yes", "--wait-for-machines=20m", "--timeout=1h"];
        self.with_cluster_file(&[&apply, options].concat())?;
        self.write_kubeconfig()
    }

    /// Replaces [`Self::kubeconfig`] with new credentials from the first machine.
    pub fn write_kubeconfig(&self) -> anyhow::Result<()> {
        let first = self.topology.nodes.first().context("no machines")?.name;
        let path = self.path("kubeconfig");
        self.machinectl(&["kubeconfig", "-n", first, "--force", "-o", &path])
            .map(drop)
    }

    /// Runs a machinectl command that reads the cluster file.
    pub fn with_cluster_file(&self, args: &[&str]) -> anyhow::Result<String> {
        self.machinectl(&[args, &["-f", &self.path("cluster.yaml")]].concat())
    }

    /// Runs machinectl with the cluster's context.
    pub fn machinectl(&self, args: &[&str]) -> anyhow::Result<String> {
        machinectl(
            self.home(),
            &[args, &["--request-timeout", "3m"]].concat(),
            3600,
        )
    }

    /// Returns the path of the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.home().join("kubeconfig")
    }

    /// Runs kubectl once, with space-separated arguments.
    pub fn kubectl(&self, args: &str) -> anyhow::Result<String> {
        kubectl(
            &self.kubeconfig(),
            &args.split(' ').collect::<Vec<_>>(),
            900,
        )
    }

    /// Repeats kubectl, with space-separated arguments, until it succeeds and prints `expected`.
    pub fn until_prints(&self, args: &str, expected: &str) -> anyhow::Result<String> {
        let args: Vec<_> = args.split(' ').collect();
        until_kubectl_prints(&self.kubeconfig(), &args, expected, 1800)
    }

    /// Applies Kubernetes objects. Errors are retried, because a webhook may still be starting.
    pub fn apply_objects(&self, manifest: &str) -> anyhow::Result<()> {
        put(&self.home().join("objects.yaml"), manifest)?;
        let args = [
            "apply",
            "--server-side",
            "--validate=false",
            "-f",
            &self.path("objects.yaml"),
        ];
        until_kubectl_prints(&self.kubeconfig(), &args, "applied", 900).map(drop)
    }

    /// Starts a paused QEMU for every machine that has a disk. Each waits for its saved memory.
    pub(crate) fn start_paused(&mut self) -> anyhow::Result<()> {
        for node in self.topology.nodes {
            if self.spec(node.name).file(self.test_dir, "qcow2").exists() {
                let resume = Resume {
                    memory_uri: "defer".to_owned(),
                    console: Vec::new(),
                };
                self.launch(node.name, Some(resume))?;
            }
        }
        Ok(())
    }

    /// Connects to the QEMU monitor of each running machine.
    pub(crate) fn monitors(&self) -> anyhow::Result<Vec<(String, Channel)>> {
        let connect = |name: &&str| {
            let socket = self.spec(name).file(self.test_dir, "monitor");
            Ok(((*name).to_owned(), Channel::monitor(&socket)?))
        };
        self.machines.keys().map(connect).collect()
    }

    fn launch(&mut self, name: &str, resume: Option<Resume>) -> anyhow::Result<()> {
        let machine = Machine::launch(&self.image, self.test_dir, &self.spec(name), resume)?;
        self.machines.insert(self.node(name)?.name, machine);
        Ok(())
    }

    fn node(&self, name: &str) -> anyhow::Result<RoutedNode> {
        let node = self.topology.nodes.iter().find(|node| node.name == name);
        node.copied()
            .with_context(|| format!("the topology has no machine {name}"))
    }

    fn spec(&self, name: &str) -> Spec {
        Spec {
            name: name.to_owned(),
            tap: Some(name.to_owned()),
            extra_disk: Some(self.home().join(format!("{name}.iso"))),
            server: self.topology.firmware.then(|| Server {
                instruction_clock: true,
                without_tpm: true,
                virtio: true,
                ..Server::default()
            }),
            append: if emulated() { COARSE_TIMERS } else { "" }.to_owned(),
            restarts: true,
            shell: true,
            ..Spec::default()
        }
    }
}
