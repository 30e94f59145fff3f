//! Specifies every leaf certificate that a machine holds.
//!
//! Private keys are generated on the machine and never leave it, so each entry describes the
//! certificate to request and where to store it. A worker has no entries: it has no CA key, and its
//! kubelet gets its certificate from the cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;

use machine_config::{KubernetesVersion, MACHINE_GROUP, MachineConfig, Role, San};
use machine_pki::leaf::Lifetime;
use machine_pki::{AuthorityKind, LeafRequest, Usage};
use serde::Serialize;

use super::organizations as groups;
use super::{API_PORT, KUBERNETES, PKI, api_url, gates};
use crate::facts::HostFacts;

/// The name of the API server's serving certificate.
pub const API_SERVER: &str = "apiserver";
/// The name of the serving certificate of a control plane's kubelet.
pub const KUBELET_SERVER: &str = "kubelet-server";
/// The name of the API server's client certificate for etcd.
const API_SERVERS_CLIENT: &str = "apiserver-etcd-client";

/// The specification of a leaf certificate that this machine issues and stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Leaf {
    /// The certificate's name: its file path relative to the PKI directory without the extension,
    /// or its kubeconfig's file name.
    pub name: &'static str,
    /// The CA that signs the certificate.
    pub authority: AuthorityKind,
    /// The certificate's subject, usage, alternative names and lifetime.
    pub request: LeafRequest,
    /// Where the certificate and its key are stored.
    pub place: Place,
}

/// Where a leaf certificate and its key are stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Place {
    /// The certificate and the key are separate PEM files.
    Pair {
        /// The path of the certificate file.
        certificate: String,
        /// The path of the private key file.
        key: String,
    },
    /// The certificate and the key are embedded in a kubeconfig.
    Kubeconfig {
        /// The path of the kubeconfig.
        path: String,
        /// The API server URL in the kubeconfig.
        server: String,
        /// The user name in the kubeconfig.
        user: String,
        /// The cluster name in the kubeconfig.
        cluster: String,
    },
}

impl Leaf {
    /// Returns the API server URL if the certificate is stored in a kubeconfig.
    #[must_use]
    pub fn server(&self) -> Option<&str> {
        match &self.place {
            Place::Pair { .. } => None,
            Place::Kubeconfig { server, .. } => Some(server),
        }
    }
}

/// Returns every leaf certificate that this machine signs with its own CA keys. The list is empty
/// on a worker.
///
/// The machine API's certificate is not included: see [`machine_api_leaf`].
#[must_use]
pub fn leaves(config: &MachineConfig, facts: &HostFacts) -> Vec<Leaf> {
    let mut leaves = match config.role() {
        Role::Worker => Vec::new(),
        Role::ControlPlane | Role::Etcd => pairs(config, facts),
    };
    if config.role().is_control_plane() {
        leaves.extend(kubeconfigs(config, facts));
        leaves.extend(kubelet_server(config, facts));
    }
    leaves
}

/// Returns the serving certificate for a control plane's kubelet, at kubelet's default path.
/// Otherwise kubelet would create a self-signed certificate, spending a second of CPU time on the
/// key, and would keep it after it expires. Returns `None` if kubelet requests its serving
/// certificate from the cluster.
fn kubelet_server(config: &MachineConfig, facts: &HostFacts) -> Option<Leaf> {
    let asks = config.kubelet().extra_config.get("serverTLSBootstrap");
    if asks.is_some_and(|asks| asks == true) {
        return None;
    }
    let node = config.hostname().as_str();
    let mut names = Names::new([node], &facts.addresses);
    names.ips.insert(facts.node_ip);
    Some(Leaf {
        name: KUBELET_SERVER,
        authority: AuthorityKind::Kubernetes,
        request: names.into_request(node, Vec::new(), Usage::Server),
        place: Place::Pair {
            certificate: "/var/lib/kubelet/pki/kubelet.crt".to_owned(),
            key: "/var/lib/kubelet/pki/kubelet.key".to_owned(),
        },
    })
}

/// Returns the path of the control plane's kubeconfig that has full access from the start. From
/// 1.29 this is `super-admin.conf`, because the group of `admin.conf` first needs a role binding
/// from an authorized user.
#[must_use]
pub fn cluster_admin_kubeconfig(version: KubernetesVersion) -> String {
    let name = if gates::CLUSTER_ADMINS_GROUP.holds(version) {
        "super-admin"
    } else {
        "admin"
    };
    format!("{KUBERNETES}/{name}.conf")
}

/// Returns the request for the machine API's certificate, which every role has and the agent keeps
/// in memory. On a control plane it also covers the cluster endpoint, where workers request
/// certificates.
#[must_use]
pub fn machine_api_leaf(config: &MachineConfig, addresses: &[IpAddr]) -> LeafRequest {
    let mut names = Names::new([config.hostname().as_str()], addresses);
    names.add_loopback();
    names.add(config.cert_sans());
    if config.role().is_control_plane() {
        names.add_endpoint(config);
        names.ips.extend(config.virtual_ips());
    }
    let groups = vec![MACHINE_GROUP.to_owned()];
    let request = names.into_request(config.hostname().as_str(), groups, Usage::Both);
    LeafRequest {
        lifetime: Lifetime::MACHINE_API,
        ..request
    }
}

/// Returns the request for a kubelet's client certificate. The node authorizer identifies the
/// kubelet by the user name and group in it.
#[must_use]
pub fn kubelet_leaf(node: &str, version: KubernetesVersion) -> LeafRequest {
    client(&node_user(node), groups::NODES, version)
}

/// Returns the Kubernetes user name of a node's kubelet, as it appears in the client certificate.
#[must_use]
pub fn node_user(node: &str) -> String {
    format!("system:node:{node}")
}

fn pairs(config: &MachineConfig, facts: &HostFacts) -> Vec<Leaf> {
    use AuthorityKind::{Etcd, FrontProxy, Kubernetes};
    let version = *config.kubernetes_version();
    let node = config.hostname().as_str();
    let client = |common_name: &str, groups| client(common_name, groups, version);
    let etcd = |extra: &[San]| {
        let mut names = Names::new([node, "localhost"], &facts.addresses);
        names.ips.insert(facts.node_ip);
        names.add_loopback();
        names.add(extra);
        // An etcd member also uses its serving certificate to connect to its peers, so both
        // certificates need both usages.
        names.into_request(node, Vec::new(), Usage::Both)
    };
    [
        (API_SERVER, Kubernetes, api_server(config, facts)),
        (
            "apiserver-kubelet-client",
            Kubernetes,
            client("kube-apiserver-kubelet-client", groups::KUBELET_CLIENT),
        ),
        (
            "front-proxy-client",
            FrontProxy,
            client("front-proxy-client", groups::NOBODY),
        ),
        ("etcd/server", Etcd, etcd(&config.etcd().server_cert_sans)),
        ("etcd/peer", Etcd, etcd(&config.etcd().peer_cert_sans)),
        (
            "etcd/healthcheck-client",
            Etcd,
            client("kube-etcd-healthcheck-client", groups::ETCD_CLIENT),
        ),
        (
            API_SERVERS_CLIENT,
            Etcd,
            client("kube-apiserver-etcd-client", groups::ETCD_CLIENT),
        ),
    ]
    .into_iter()
    .filter(|(name, authority, _)| match (config.role(), *authority) {
        (Role::Etcd, _) => name.starts_with("etcd/"),
        // The operator of an external etcd supplies the client certificate.
        (_, Etcd) if config.external_etcd().is_some() => false,
        (_, Etcd) => config.has_etcd_member() || *name == API_SERVERS_CLIENT,
        _ => true,
    })
    .map(|(name, authority, request)| {
        let place = Place::Pair {
            certificate: format!("{PKI}/{name}.crt"),
            key: format!("{PKI}/{name}.key"),
        };
        Leaf {
            name,
            authority,
            request,
            place,
        }
    })
    .collect()
}

fn api_server(config: &MachineConfig, facts: &HostFacts) -> LeafRequest {
    let domain = format!("kubernetes.default.svc.{}", config.dns_domain());
    let service = [
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        domain.as_str(),
    ];
    let mut names = Names::new(service, &facts.addresses);
    names.dns.insert(config.hostname().to_string());
    names.ips.insert(facts.node_ip);
    names
        .ips
        .extend(config.service_subnets().first().and_then(first_address));
    names.add_endpoint(config);
    if config.node_load_balancer() {
        names.add_loopback();
    }
    names.ips.extend(config.virtual_ips());
    names.add(&config.api_server().cert_sans);
    names.into_request("kube-apiserver", Vec::new(), Usage::Server)
}

/// Whether a control plane's kubelet connects only to the API server on the same machine. With a
/// node-local load balancer it uses that instead, and keeps working while the local API server is
/// not ready.
#[must_use]
pub fn kubelet_keeps_to_its_own(config: &MachineConfig) -> bool {
    gates::KUBELET_LOCAL_API_SERVER.holds(*config.kubernetes_version())
        && !config.node_load_balancer()
}

fn kubeconfigs(config: &MachineConfig, facts: &HostFacts) -> Vec<Leaf> {
    let version = *config.kubernetes_version();
    let everyone = config.control_plane_endpoint().url();
    // The controller manager and the scheduler use the local API server, which has their own
    // version.
    let port = API_PORT;
    let local = format!("https://{}", std::net::SocketAddr::new(facts.node_ip, port));
    let kubelet_server = if kubelet_keeps_to_its_own(config) {
        local.clone()
    } else {
        api_url(config)
    };
    let node = node_user(config.hostname().as_str());
    let mut table = vec![
        ("admin.conf", "kubernetes-admin", groups::ADMIN, &everyone),
        (
            "kubelet.conf",
            node.as_str(),
            groups::NODES,
            &kubelet_server,
        ),
        (
            "controller-manager.conf",
            "system:kube-controller-manager",
            groups::NOBODY,
            &local,
        ),
        (
            "scheduler.conf",
            "system:kube-scheduler",
            groups::NOBODY,
            &local,
        ),
    ];
    // kubeadm writes this file on the first node only. Here all control planes are equal, and each
    // already holds the CA key, which grants more.
    if gates::CLUSTER_ADMINS_GROUP.holds(version) {
        let user = "kubernetes-super-admin";
        table.insert(
            1,
            ("super-admin.conf", user, groups::SUPER_ADMIN, &everyone),
        );
    }
    table
        .into_iter()
        .map(|(name, user, groups, server)| Leaf {
            name,
            authority: AuthorityKind::Kubernetes,
            request: client(user, groups, version),
            place: Place::Kubeconfig {
                path: format!("{KUBERNETES}/{name}"),
                server: server.clone(),
                user: user.to_owned(),
                cluster: config.cluster_name().to_owned(),
            },
        })
        .collect()
}

fn client(
    common_name: &str,
    table: &[(u16, u16, Option<&'static str>)],
    version: KubernetesVersion,
) -> LeafRequest {
    Names::default().into_request(common_name, groups::of(table, version), Usage::Client)
}

/// Returns the first address of the Service range, which belongs to the `kubernetes` Service.
fn first_address(range: &machine_config::IpNet) -> Option<IpAddr> {
    let address = match range.network() {
        IpAddr::V4(base) => std::net::Ipv4Addr::from(u32::from(base).checked_add(1)?).into(),
        IpAddr::V6(base) => std::net::Ipv6Addr::from(u128::from(base).checked_add(1)?).into(),
    };
    range.contains(&address).then_some(address)
}

/// A builder for a certificate's subject alternative names.
#[derive(Default)]
struct Names {
    dns: BTreeSet<String>,
    ips: BTreeSet<IpAddr>,
}

impl Names {
    fn new<'a>(dns: impl IntoIterator<Item = &'a str>, ips: &[IpAddr]) -> Self {
        let dns = dns.into_iter().map(str::to_owned).collect();
        Self {
            dns,
            ips: ips.iter().copied().collect(),
        }
    }

    fn add(&mut self, sans: &[San]) {
        for san in sans {
            match san {
                San::Dns(name) => drop(self.dns.insert(name.clone())),
                San::Ip(ip) => drop(self.ips.insert(*ip)),
            }
        }
    }

    fn add_endpoint(&mut self, config: &MachineConfig) {
        let endpoint = config.control_plane_endpoint();
        match endpoint.ip() {
            Some(ip) => self.ips.insert(ip),
            None => self.dns.insert(endpoint.host().to_owned()),
        };
    }

    fn add_loopback(&mut self) {
        self.ips.insert(std::net::Ipv4Addr::LOCALHOST.into());
        self.ips.insert(std::net::Ipv6Addr::LOCALHOST.into());
    }

    fn into_request(
        self,
        common_name: &str,
        organizations: Vec<String>,
        usage: Usage,
    ) -> LeafRequest {
        LeafRequest {
            common_name: common_name.to_owned(),
            organizations,
            usage,
            dns: self.dns,
            ips: self.ips,
            lifetime: Lifetime::LEAF,
        }
    }
}

#[cfg(test)]
mod tests;
