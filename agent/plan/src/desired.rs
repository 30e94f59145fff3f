//! What this machine should be: everything a document and the host's facts
//! decide, before anything is looked at.

mod document;
mod etcd;
mod host;
mod node;
mod objects;

use std::net::IpAddr;
use std::time::SystemTime;

use machine_config::{ClusterSecrets, MachineConfig, Role};
use serde::Serialize;

use crate::address::choose_second_ip;
use crate::digest::digest;
use crate::facts::HostFacts;
use crate::files::RenderedFile;
use crate::membership::Membership;
use crate::render::{self, Earlier, EtcdWish, Leaf};
pub use etcd::EtcdDesired;
pub use node::NodeDesired;
pub use objects::{Objects, objects_digest};

/// Where the built-in network's configuration goes; its content depends on
/// what the cluster gave this node.
pub const CNI_FILE: &str = "/etc/cni/net.d/10-bridge.conflist";

/// The unit of the load balancer.
pub const LOAD_BALANCER: &str = "haproxy.service";
/// The unit that etcd's member runs as where it is no static pod.
pub const ETCD: &str = "etcd.service";
/// The unit that loads the firewall's rules.
pub const FIREWALL: &str = "machined-firewall.service";
/// The unit that takes kube-proxy's rules away.
pub const PROXY_CLEANUP: &str = "machined-proxy-cleanup.service";
/// The unit that holds the virtual IP.
pub const VIRTUAL_IP: &str = "keepalived.service";

/// Where a file can only be ours, `*` for any name: one that is there and not wanted is of an earlier
/// document, and goes. A `hosts.toml` counts only if it starts with [`render::HOSTS_MARKER`].
pub const OURS: [&str; 23] = [
    render::TRUSTED,
    render::MODULE_PARAMETERS,
    "/etc/systemd/network/09-machined-*.network",
    "/etc/systemd/network/10-machined-*.netdev",
    "/etc/systemd/network/10-machined-*.network",
    "/etc/systemd/resolved.conf.d/90-machined.conf",
    "/etc/systemd/timesyncd.conf.d/90-machined.conf",
    render::UDEV_RULES,
    render::WATCHDOG,
    render::ISCSI,
    render::SWAP,
    render::SYSLOG[0],
    render::SYSLOG[1],
    render::SYSLOG[2],
    render::KERNEL_ARGUMENTS,
    "/etc/containerd/certs.d/*/hosts.toml",
    "/etc/containerd/proxy.env",
    "/etc/containerd/registries/*",
    "/var/lib/kubelet/machined/config.json",
    render::VOLUMES,
    "/etc/keepalived/keepalived.conf",
    "/etc/keepalived/readyz.env",
    CNI_FILE,
];

/// A unit and what it reads.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Unit {
    /// Full name.
    pub name: &'static str,
    /// The folder it reads them from.
    #[serde(skip)]
    pub place: &'static str,
    /// Its files.
    pub files: Vec<RenderedFile>,
    /// Digest over paths, modes and contents.
    pub inputs: String,
}

impl Unit {
    fn new(name: &'static str, place: &'static str, files: Vec<RenderedFile>) -> Self {
        let mut text = String::new();
        for file in &files {
            text.push_str(&format!(
                "{} {:o} {}\n",
                file.path,
                file.mode,
                file.digest()
            ));
        }
        Self {
            name,
            place,
            inputs: digest(text.as_bytes()),
            files,
        }
    }
}

/// The whole of it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Desired {
    /// The machine's name, and its node's.
    pub hostname: String,
    /// The machine's part.
    pub role: Role,
    /// Sysctls, modules, network, time: each with the system unit to tell.
    pub host: Vec<Unit>,
    /// Whom the machine lets in.
    pub firewall: Unit,
    /// The host's files that no unit has to be told of.
    pub names: Vec<RenderedFile>,
    /// Authorities' certificates and, on control planes, keys.
    pub authorities: Vec<RenderedFile>,
    /// Leaves made on this machine.
    pub leaves: Vec<Leaf>,
    /// containerd; none on a machine that is no node.
    pub runtime: Option<Unit>,
    /// The load balancer of this node; none where it has none.
    pub load_balancer: Option<Unit>,
    /// Who holds the virtual IP; none where there is none to hold.
    pub virtual_ip: Option<Unit>,
    /// Where control planes are, as far as this machine remembers.
    pub control_planes: Vec<IpAddr>,
    /// kubelet; none on a machine that is no node.
    pub kubelet: Option<Unit>,
    /// The API server's manifest.
    pub api_server: Option<RenderedFile>,
    /// The manifests of what is a client of the API server: controller manager, scheduler.
    pub controllers: Vec<RenderedFile>,
    /// This machine's member of etcd, or where its etcd is instead.
    #[serde(flatten)]
    pub etcd: EtcdDesired,
    /// What a control plane keeps in the cluster.
    #[serde(skip)]
    pub objects: Objects,
    /// What this machine's node object says.
    #[serde(flatten)]
    pub node: NodeDesired,
    /// The addresses that its kubelet is told to be known by.
    #[serde(skip)]
    node_ips: Vec<IpAddr>,
    /// How large packets of the node's own link may be.
    #[serde(skip)]
    mtu: Option<u32>,
    /// The document, for what depends on what the cluster gives this node.
    #[serde(skip)]
    config: MachineConfig,
}

impl Desired {
    /// From a valid document and what the host says of itself. `token_expires`:
    /// the bootstrap token is made valid until then; `None` makes no token. `joined`: how this
    /// machine became a member of etcd, unless it was the first.
    pub fn new(
        config: &MachineConfig,
        secrets: &ClusterSecrets,
        facts: &HostFacts,
        token_expires: Option<SystemTime>,
        joined: Option<&Membership>,
    ) -> Self {
        let hostname = config.hostname().to_string();
        let control_plane = config.role().is_control_plane();
        let node = config.role().has_node();
        let member = config.has_etcd_member();
        let encryption = render::encryption(&secrets.encryption).filter(|_| control_plane);
        let wish = match joined {
            Some(joined) => EtcdWish::Join {
                initial_cluster: joined.initial_cluster.clone(),
            },
            None => EtcdWish::New {
                name: hostname.clone(),
            },
        };
        let mut pods = Vec::new();
        if control_plane {
            pods = render::static_pods(
                config,
                facts,
                &wish,
                encryption.as_ref().map(|file| file.path.as_str()),
            );
        }
        let mut taken = |name: &str| {
            let index = pods.iter().position(|p| p.path.ends_with(name));
            index.map(|i| pods.remove(i))
        };
        let etcd = EtcdDesired::new(config, facts, &wish, || taken("/etcd.yaml"));
        let api_server = taken("/kube-apiserver.yaml");
        let joins = member && joined.is_none_or(|joined| !joined.voter);
        let (host, mut names) = host::host_units(config, facts);
        names.extend(render::dns_forward(config, facts));
        names.extend(render::trusted(config));
        let runtime = node.then(|| {
            let files = render::containerd(config, facts, Some(secrets)).into_iter();
            let (hosts, files): (Vec<_>, Vec<_>) =
                files.partition(|file| file.path.starts_with(render::REGISTRIES));
            names.extend(hosts);
            Unit::new("containerd.service", "/etc/containerd/", files)
        });
        let mut authorities = render::authorities(config, secrets);
        authorities.extend(encryption);
        authorities.extend(render::program_files(config));
        let second = choose_second_ip(config, facts);
        Self {
            node_ips: [Some(facts.node_ip), config.kubelet().node_ip, second]
                .into_iter()
                .flatten()
                .collect(),
            role: config.role(),
            host,
            firewall: Unit::new(
                FIREWALL,
                "/etc/nftables.d/",
                vec![render::firewall(config, facts)],
            ),
            names,
            runtime,
            load_balancer: render::haproxy(config, facts, joins)
                .map(|files| Unit::new(LOAD_BALANCER, "/etc/haproxy/", files)),
            virtual_ip: render::keepalived(config, facts)
                .map(|files| Unit::new(VIRTUAL_IP, "/etc/keepalived/", files)),
            control_planes: facts.control_planes.clone(),
            kubelet: node.then(|| {
                let files = render::kubelet(config, facts, Some(secrets));
                Unit::new("kubelet.service", "/var/lib/kubelet/", files)
            }),
            leaves: render::leaves(config, facts),
            authorities,
            etcd,
            api_server,
            controllers: pods,
            objects: if control_plane {
                Objects::new(config, secrets, token_expires)
            } else {
                Objects::default()
            },
            node: NodeDesired::new(config),
            mtu: facts.mtu,
            config: config.clone(),
            hostname,
        }
    }

    /// The same on a machine that had these configs before, oldest first.
    #[must_use]
    pub fn after(mut self, earlier: &[Earlier<'_>]) -> Self {
        self.objects.left_out = if self.role.is_control_plane() {
            render::left_out(earlier, &self.objects.wanted)
        } else {
            Vec::new()
        };
        self
    }

    /// Every file whose content is known beforehand.
    pub fn files(&self) -> impl Iterator<Item = &RenderedFile> {
        let of_units = self.units().flat_map(|unit| &unit.files);
        of_units
            .chain(&self.names)
            .chain(&self.authorities)
            .chain(&self.etcd.start)
            .chain(&self.api_server)
            .chain(&self.controllers)
    }

    /// etcd's unit, reading this; none where its member is a static pod.
    pub fn etcd_unit_of(&self, arguments: &RenderedFile) -> Option<Unit> {
        let unit = || Unit::new(ETCD, "/etc/etcd/", vec![arguments.clone()]);
        self.etcd.is_unit.then(unit)
    }

    /// The name of every unit that is looked at.
    pub fn unit_names(&self) -> impl Iterator<Item = &'static str> {
        let etcd = self.etcd.is_unit.then_some(ETCD);
        self.units().map(|unit| unit.name).chain(etcd)
    }

    /// Every unit whose files are known beforehand.
    pub fn units(&self) -> impl Iterator<Item = &Unit> {
        let units = self.host.iter().chain([&self.firewall]);
        let units = units.chain(&self.runtime).chain(&self.kubelet);
        units.chain(&self.load_balancer).chain(&self.virtual_ip)
    }
}
