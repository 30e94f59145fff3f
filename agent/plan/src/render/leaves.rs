//! Specifies every leaf certificate that a machine holds.
//!
//! Private keys are generated on the machine and never leave it, so each entry describes the
//! certificate to request and where to store it. A worker has no entries: it has no CA key, and its
//! kubelet gets its certificate from the cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;

use machine_config::{
    KubernetesVersion, MACHINE_CERT_ORGANIZATION, MachineConfig, Role, SubjectAltName,
};
use machine_pki::leaf::CertificateLifetime;
use machine_pki::{CaKind, LeafCertificateSpec, TlsUsage};
use serde::Serialize;

use super::organizations as groups;
use super::{API_SERVER_PORT, KUBERNETES_DIR, PKI_DIR, gates, kube_api_url_for_node};
use crate::facts::HostFacts;

/// The name of the API server's serving certificate.
pub const API_SERVER_LEAF_NAME: &str = "apiserver";
/// The name of the serving certificate of a control plane's kubelet.
pub const KUBELET_SERVING_LEAF_NAME: &str = "kubelet-server";
/// The name of the API server's client certificate for etcd.
const API_SERVER_ETCD_LEAF: &str = "apiserver-etcd-client";

/// The specification of a leaf certificate that this machine issues and stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LeafSpec {
    /// The certificate's name: its file path relative to the PKI directory without the extension,
    /// or its kubeconfig's file name.
    pub name: &'static str,
    /// The CA that signs the certificate.
    pub authority: CaKind,
    /// The certificate's subject, usage, alternative names and lifetime.
    pub request: LeafCertificateSpec,
    /// Where the certificate and its key are stored.
    pub place: LeafLocation,
}

/// Where a leaf certificate and its key are stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum LeafLocation {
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

impl LeafSpec {
    /// Returns the API server URL if the certificate is stored in a kubeconfig.
    #[must_use]
    pub fn kubeconfig_server(&self) -> Option<&str> {
        match &self.place {
            LeafLocation::Pair { .. } => None,
            LeafLocation::Kubeconfig { server, .. } => Some(server),
        }
    }
}

/// Returns every leaf certificate that this machine signs with its own CA keys. The list is empty
/// on a worker.
///
/// The machine API's certificate is not included: see [`machine_api_leaf_spec`].
#[must_use]
pub fn leaf_specs(config: &MachineConfig, facts: &HostFacts) -> Vec<LeafSpec> {
    let mut leaves = match config.role() {
        Role::Worker => Vec::new(),
        Role::ControlPlane | Role::Etcd => pem_pair_leaves(config, facts),
    };
    if config.role().is_control_plane() {
        leaves.extend(kubeconfig_leaves(config, facts));
        leaves.extend(kubelet_serving_leaf(config, facts));
    }
    leaves
}

/// Returns the serving certificate for a control plane's kubelet, at kubelet's default path.
/// Otherwise kubelet would create a self-signed certificate, spending a second of CPU time on the
/// key, and would keep it after it expires. Returns `None` if kubelet requests its serving
/// certificate from the cluster.
fn kubelet_serving_leaf(config: &MachineConfig, facts: &HostFacts) -> Option<LeafSpec> {
    let tls_bootstrap = config.kubelet().extra_config.get("serverTLSBootstrap");
    if tls_bootstrap.is_some_and(|tls_bootstrap| tls_bootstrap == true) {
        return None;
    }
    let node = config.hostname().as_str();
    let mut names = SanBuilder::new([node], &facts.addresses);
    names.ips.insert(facts.node_ip);
    Some(LeafSpec {
        name: KUBELET_SERVING_LEAF_NAME,
        authority: CaKind::Kubernetes,
        request: names.into_request(node, Vec::new(), TlsUsage::Server),
        place: LeafLocation::Pair {
            certificate: "/var/lib/kubelet/pki/kubelet.crt".to_owned(),
            key: "/var/lib/kubelet/pki/kubelet.key".to_owned(),
        },
    })
}

/// Returns the path of the control plane's kubeconfig that has full access from the start. From
/// 1.29 this is `super-admin.conf`, because the group of `admin.conf` first needs a role binding
/// from an authorized user.
#[must_use]
pub fn super_admin_kubeconfig_path(version: KubernetesVersion) -> String {
    let name = if gates::CLUSTER_ADMINS_GROUP.applies_to(version) {
        "super-admin"
    } else {
        "admin"
    };
    format!("{KUBERNETES_DIR}/{name}.conf")
}

/// Returns the request for the machine API's certificate, which every role has and the agent keeps
/// in memory. On a control plane it also covers the cluster endpoint, where workers request
/// certificates.
#[must_use]
pub fn machine_api_leaf_spec(config: &MachineConfig, addresses: &[IpAddr]) -> LeafCertificateSpec {
    let mut names = SanBuilder::new([config.hostname().as_str()], addresses);
    names.add_loopback();
    names.add(config.machine_api_cert_sans());
    if config.role().is_control_plane() {
        names.add_endpoint(config);
        names.ips.extend(config.virtual_ips());
    }
    let groups = vec![MACHINE_CERT_ORGANIZATION.to_owned()];
    let request = names.into_request(config.hostname().as_str(), groups, TlsUsage::Both);
    LeafCertificateSpec {
        lifetime: CertificateLifetime::MACHINE_API,
        ..request
    }
}

/// Returns the request for a kubelet's client certificate. The node authorizer identifies the
/// kubelet by the user name and group in it.
#[must_use]
pub fn kubelet_client_leaf_spec(node: &str, version: KubernetesVersion) -> LeafCertificateSpec {
    client_request(
        &node_user(node),
        groups::KUBELET_CLIENT_CERT_GROUPS,
        version,
    )
}

/// Returns the Kubernetes user name of a node's kubelet, as it appears in the client certificate.
#[must_use]
pub fn node_user(node: &str) -> String {
    format!("system:node:{node}")
}

fn pem_pair_leaves(config: &MachineConfig, facts: &HostFacts) -> Vec<LeafSpec> {
    use CaKind::{Etcd, FrontProxy, Kubernetes};
    let version = *config.effective_kubernetes_version();
    let node = config.hostname().as_str();
    let client = |common_name: &str, groups| client_request(common_name, groups, version);
    let etcd = |extra: &[SubjectAltName]| {
        let mut names = SanBuilder::new([node, "localhost"], &facts.addresses);
        names.ips.insert(facts.node_ip);
        names.add_loopback();
        names.add(extra);
        // An etcd member also uses its serving certificate to connect to its peers, so both
        // certificates need both usages.
        names.into_request(node, Vec::new(), TlsUsage::Both)
    };
    [
        (
            API_SERVER_LEAF_NAME,
            Kubernetes,
            api_server_request(config, facts),
        ),
        (
            "apiserver-kubelet-client",
            Kubernetes,
            client(
                "kube-apiserver-kubelet-client",
                groups::API_SERVER_KUBELET_CERT_GROUPS,
            ),
        ),
        (
            "front-proxy-client",
            FrontProxy,
            client("front-proxy-client", groups::NO_GROUP),
        ),
        ("etcd/server", Etcd, etcd(&config.etcd().server_cert_sans)),
        ("etcd/peer", Etcd, etcd(&config.etcd().peer_cert_sans)),
        (
            "etcd/healthcheck-client",
            Etcd,
            client(
                "kube-etcd-healthcheck-client",
                groups::ETCD_CLIENT_CERT_GROUPS,
            ),
        ),
        (
            API_SERVER_ETCD_LEAF,
            Etcd,
            client(
                "kube-apiserver-etcd-client",
                groups::ETCD_CLIENT_CERT_GROUPS,
            ),
        ),
    ]
    .into_iter()
    .filter(|(name, authority, _)| match (config.role(), *authority) {
        (Role::Etcd, _) => name.starts_with("etcd/"),
        // The operator of an external etcd supplies the client certificate.
        (_, Etcd) if config.external_etcd_endpoints().is_some() => false,
        (_, Etcd) => config.has_etcd_member() || *name == API_SERVER_ETCD_LEAF,
        _ => true,
    })
    .map(|(name, authority, request)| {
        let location = LeafLocation::Pair {
            certificate: format!("{PKI_DIR}/{name}.crt"),
            key: format!("{PKI_DIR}/{name}.key"),
        };
        LeafSpec {
            name,
            authority,
            request,
            place: location,
        }
    })
    .collect()
}

fn api_server_request(config: &MachineConfig, facts: &HostFacts) -> LeafCertificateSpec {
    let domain = format!("kubernetes.default.svc.{}", config.dns_domain());
    let service = [
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        domain.as_str(),
    ];
    let mut names = SanBuilder::new(service, &facts.addresses);
    names.dns.insert(config.hostname().to_string());
    names.ips.insert(facts.node_ip);
    names
        .ips
        .extend(config.service_subnets().first().and_then(first_address));
    names.add_endpoint(config);
    if config.has_node_load_balancer() {
        names.add_loopback();
    }
    names.ips.extend(config.virtual_ips());
    names.ips.extend(facts.platform.public_address);
    names.add(&config.api_server().cert_sans);
    names.into_request("kube-apiserver", Vec::new(), TlsUsage::Server)
}

/// Whether a control plane's kubelet connects only to the API server on the same machine. With a
/// node-local load balancer it uses that instead, and keeps working while the local API server is
/// not ready.
#[must_use]
pub fn kubelet_uses_local_api(config: &MachineConfig) -> bool {
    gates::KUBELET_LOCAL_API_SERVER.applies_to(*config.effective_kubernetes_version())
        && !config.has_node_load_balancer()
}

fn kubeconfig_leaves(config: &MachineConfig, facts: &HostFacts) -> Vec<LeafSpec> {
    let version = *config.effective_kubernetes_version();
    let endpoint_url = config.control_plane_endpoint().url();
    // The controller manager and the scheduler use the local API server, which has their own
    // version.
    let port = API_SERVER_PORT;
    let local = format!("https://{}", std::net::SocketAddr::new(facts.node_ip, port));
    let kubelet_server = if kubelet_uses_local_api(config) {
        local.clone()
    } else {
        kube_api_url_for_node(config)
    };
    let node = node_user(config.hostname().as_str());
    let mut table = vec![
        (
            "admin.conf",
            "kubernetes-admin",
            groups::ADMIN_CERT_GROUPS,
            &endpoint_url,
        ),
        (
            "kubelet.conf",
            node.as_str(),
            groups::KUBELET_CLIENT_CERT_GROUPS,
            &kubelet_server,
        ),
        (
            "controller-manager.conf",
            "system:kube-controller-manager",
            groups::NO_GROUP,
            &local,
        ),
        (
            "scheduler.conf",
            "system:kube-scheduler",
            groups::NO_GROUP,
            &local,
        ),
    ];
    // kubeadm writes this file on the first node only. Here all control planes are equal, and each
    // already holds the CA key, which grants more.
    if gates::CLUSTER_ADMINS_GROUP.applies_to(version) {
        let user = "kubernetes-super-admin";
        table.insert(
            1,
            (
                "super-admin.conf",
                user,
                groups::SUPER_ADMIN_CERT_GROUPS,
                &endpoint_url,
            ),
        );
    }
    table
        .into_iter()
        .map(|(name, user, groups, server)| LeafSpec {
            name,
            authority: CaKind::Kubernetes,
            request: client_request(user, groups, version),
            place: LeafLocation::Kubeconfig {
                path: format!("{KUBERNETES_DIR}/{name}"),
                server: server.clone(),
                user: user.to_owned(),
                cluster: config.cluster_name().to_owned(),
            },
        })
        .collect()
}

fn client_request(
    common_name: &str,
    table: &[(u16, u16, Option<&'static str>)],
    version: KubernetesVersion,
) -> LeafCertificateSpec {
    SanBuilder::default().into_request(
        common_name,
        groups::cert_groups_for_version(table, version),
        TlsUsage::Client,
    )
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
struct SanBuilder {
    dns: BTreeSet<String>,
    ips: BTreeSet<IpAddr>,
}

impl SanBuilder {
    fn new<'a>(dns: impl IntoIterator<Item = &'a str>, ips: &[IpAddr]) -> Self {
        let dns = dns.into_iter().map(str::to_owned).collect();
        Self {
            dns,
            ips: ips.iter().copied().collect(),
        }
    }

    fn add(&mut self, sans: &[SubjectAltName]) {
        for san in sans {
            match san {
                SubjectAltName::Dns(name) => drop(self.dns.insert(name.clone())),
                SubjectAltName::Ip(ip) => drop(self.ips.insert(*ip)),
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
        usage: TlsUsage,
    ) -> LeafCertificateSpec {
        LeafCertificateSpec {
            common_name: common_name.to_owned(),
            organizations,
            usage,
            dns: self.dns,
            ips: self.ips,
            lifetime: CertificateLifetime::LEAF,
        }
    }
}

#[cfg(test)]
mod tests;
