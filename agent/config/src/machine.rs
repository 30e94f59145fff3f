//! The valid form of a config. Whoever holds a [`MachineConfig`] needs to check nothing again.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use crate::types::{
    Cidr, Component, ComponentSource, Containerd, DataVolume, DiskSelector, Endpoint, EtcdBackup,
    EtcdRunAs, Hardware, Hostname, ImageVersions, Kubelet, KubernetesVersion, Network,
    NetworkAddon, OutgoingProxy, Proxy, Role, San, Syslog, VirtualIp,
};

/// Everything one machine should be. Built only by [`crate::read`].
#[derive(Debug, Clone, PartialEq)]
pub struct MachineConfig {
    pub(crate) role: Role,
    pub(crate) hostname: Hostname,
    pub(crate) install_disk: DiskSelector,
    pub(crate) volumes: Vec<DataVolume>,
    pub(crate) network: Network,
    pub(crate) node_ip_subnets: Vec<Cidr>,
    pub(crate) kubelet: Kubelet,
    pub(crate) containerd: Containerd,
    pub(crate) trusted_cas: Vec<String>,
    pub(crate) release_keys: Vec<String>,
    pub(crate) outgoing_proxy: Option<OutgoingProxy>,
    pub(crate) syslog: Option<Syslog>,
    pub(crate) sysctls: BTreeMap<String, String>,
    pub(crate) kernel_modules: Vec<String>,
    pub(crate) module_parameters: BTreeMap<String, String>,
    pub(crate) hardware: Hardware,
    pub(crate) cert_sans: Vec<San>,
    pub(crate) cluster_name: String,
    pub(crate) cluster_id: String,
    pub(crate) control_plane_endpoint: Endpoint,
    pub(crate) control_planes: Vec<IpAddr>,
    pub(crate) virtual_ip: Option<VirtualIp>,
    pub(crate) node_load_balancer: bool,
    pub(crate) start_timeout: Duration,
    pub(crate) kubernetes_version: KubernetesVersion,
    pub(crate) any_patch: bool,
    pub(crate) image_version: Option<ImageVersions>,
    pub(crate) pod_subnets: Vec<IpNet>,
    pub(crate) service_subnets: Vec<IpNet>,
    pub(crate) dns_domain: String,
    pub(crate) api_server: Component,
    pub(crate) controller_manager: Component,
    pub(crate) scheduler: Component,
    pub(crate) etcd: Component,
    pub(crate) etcd_run_as: EtcdRunAs,
    pub(crate) external_etcd: Option<Vec<Endpoint>>,
    pub(crate) etcd_members: Option<Vec<IpAddr>>,
    pub(crate) etcd_backup: Option<EtcdBackup>,
    pub(crate) network_addon: NetworkAddon,
    pub(crate) dns: bool,
    pub(crate) proxy: Proxy,
    pub(crate) extra_manifests: Vec<String>,
    pub(crate) component_source: ComponentSource,
    pub(crate) allow_scheduling_on_control_planes: bool,
}

impl MachineConfig {
    /// What the machine is for.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// The machine's name, which is its node name.
    #[must_use]
    pub fn hostname(&self) -> &Hostname {
        &self.hostname
    }

    /// Which disk it is installed on when it starts from a medium.
    #[must_use]
    pub fn install_disk(&self) -> &DiskSelector {
        &self.install_disk
    }

    /// Further disks.
    #[must_use]
    pub fn volumes(&self) -> &[DataVolume] {
        &self.volumes
    }

    /// Interfaces, DNS and time servers.
    #[must_use]
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Which local addresses may be the node's; empty means that of the default route.
    #[must_use]
    pub fn node_ip_subnets(&self) -> &[Cidr] {
        &self.node_ip_subnets
    }

    /// Whether an address passes the subnet filter; every address does when there is none.
    #[must_use]
    pub fn node_ip_allowed(&self, address: IpAddr) -> bool {
        self.node_ip_subnets.is_empty()
            || self
                .node_ip_subnets
                .iter()
                .any(|subnet| subnet.contains(&address))
    }

    /// What the kubelet gets beyond its defaults.
    #[must_use]
    pub fn kubelet(&self) -> &Kubelet {
        &self.kubelet
    }

    /// What containerd gets beyond its defaults.
    #[must_use]
    pub fn containerd(&self) -> &Containerd {
        &self.containerd
    }

    /// Certificates of further authorities that all programs trust, PEM.
    #[must_use]
    pub fn trusted_cas(&self) -> &[String] {
        &self.trusted_cas
    }

    /// By whom releases of this system may be signed, beside those whom it trusts itself.
    #[must_use]
    pub fn release_keys(&self) -> &[String] {
        &self.release_keys
    }

    /// Where requests to the outside go; none where they go there themselves.
    #[must_use]
    pub fn outgoing_proxy(&self) -> Option<&OutgoingProxy> {
        self.outgoing_proxy.as_ref()
    }

    /// Kernel parameters by dotted name.
    #[must_use]
    pub fn sysctls(&self) -> &BTreeMap<String, String> {
        &self.sysctls
    }

    /// Kernel modules to load.
    #[must_use]
    pub fn kernel_modules(&self) -> &[String] {
        &self.kernel_modules
    }

    /// What modules are loaded with, by name.
    #[must_use]
    pub fn module_parameters(&self) -> &BTreeMap<String, String> {
        &self.module_parameters
    }

    /// Where the logs of the machine's programs go, too.
    #[must_use]
    pub fn syslog(&self) -> Option<&Syslog> {
        self.syslog.as_ref()
    }

    /// Devices, and what watches the machine.
    #[must_use]
    pub fn hardware(&self) -> &Hardware {
        &self.hardware
    }

    /// Further names of the machine API's certificate.
    #[must_use]
    pub fn cert_sans(&self) -> &[San] {
        &self.cert_sans
    }

    /// The cluster's name.
    #[must_use]
    pub fn cluster_name(&self) -> &str {
        &self.cluster_name
    }

    /// What tells the cluster from any other.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Where everyone reaches the Kubernetes API.
    #[must_use]
    pub fn control_plane_endpoint(&self) -> &Endpoint {
        &self.control_plane_endpoint
    }

    /// The address that control planes hold by turns.
    #[must_use]
    pub fn virtual_ip(&self) -> Option<&VirtualIp> {
        self.virtual_ip.as_ref()
    }

    /// It, and that of the other family, where there are any.
    pub fn virtual_ips(&self) -> impl Iterator<Item = IpAddr> + use<> {
        let both = |wish: &VirtualIp| [Some(wish.address), wish.second];
        let both = self.virtual_ip.as_ref().map(both);
        both.into_iter().flatten().flatten()
    }

    /// Whether this node has a load balancer before the API servers.
    #[must_use]
    pub fn node_load_balancer(&self) -> bool {
        self.node_load_balancer
    }

    /// How long a control plane's pod may take to start.
    #[must_use]
    pub fn start_timeout(&self) -> Duration {
        self.start_timeout
    }

    /// The same on a machine that runs these versions, whatever the document says: a machine boots later images, and is raised to later
    /// minors, with the document that it has.
    #[must_use]
    pub fn on_image(self, runs: ImageVersions) -> Self {
        Self {
            image_version: Some(runs),
            ..self
        }
    }

    /// Those, where this is a machine's config.
    #[must_use]
    pub fn image_versions(&self) -> Option<ImageVersions> {
        self.image_version
    }

    /// The Kubernetes version that the document says.
    #[must_use]
    pub fn configured_version(&self) -> KubernetesVersion {
        self.kubernetes_version
    }

    /// Whether the document wants this version: that one, or any patch of the minor that it names alone.
    #[must_use]
    pub fn wants_version(&self, version: KubernetesVersion) -> bool {
        let minors = (self.kubernetes_version.minor(), version.minor());
        self.kubernetes_version == version || (self.any_patch && minors.0 == minors.1)
    }

    /// The version of the controllers and of what is in the cluster: the document's, but for
    /// [`MachineConfig::on_image`].
    #[must_use]
    pub fn kubernetes_version(&self) -> &KubernetesVersion {
        let runs = self.image_version.as_ref();
        runs.map_or(&self.kubernetes_version, |runs| &runs.controllers)
    }

    /// The version of this machine's API server, which is raised first.
    #[must_use]
    pub fn api_server_version(&self) -> KubernetesVersion {
        self.image_version
            .map_or(self.kubernetes_version, |runs| runs.api_server)
    }

    /// The version of this machine's kubelet.
    #[must_use]
    pub fn kubelet_version(&self) -> KubernetesVersion {
        self.image_version
            .map_or(self.kubernetes_version, |runs| runs.kubelet)
    }

    /// One pod range, or two of different families, the preferred first.
    #[must_use]
    pub fn pod_subnets(&self) -> &[IpNet] {
        &self.pod_subnets
    }

    /// One service range, or two of different families, the preferred first.
    #[must_use]
    pub fn service_subnets(&self) -> &[IpNet] {
        &self.service_subnets
    }

    /// The domain of services and pods.
    #[must_use]
    pub fn dns_domain(&self) -> &str {
        &self.dns_domain
    }

    /// What kube-apiserver gets beyond its defaults.
    #[must_use]
    pub fn api_server(&self) -> &Component {
        &self.api_server
    }

    /// What kube-controller-manager gets beyond its defaults.
    #[must_use]
    pub fn controller_manager(&self) -> &Component {
        &self.controller_manager
    }

    /// What kube-scheduler gets beyond its defaults.
    #[must_use]
    pub fn scheduler(&self) -> &Component {
        &self.scheduler
    }

    /// What etcd gets beyond its defaults.
    #[must_use]
    pub fn etcd(&self) -> &Component {
        &self.etcd
    }

    /// As what the cluster's members of etcd run.
    #[must_use]
    pub fn etcd_run_as(&self) -> EtcdRunAs {
        self.etcd_run_as
    }

    /// Where the members of an etcd outside the cluster serve clients; none where control planes have
    /// members of their own.
    #[must_use]
    pub fn external_etcd(&self) -> Option<&[Endpoint]> {
        self.external_etcd.as_deref()
    }

    /// Where control planes may be, as far as it was known beforehand.
    #[must_use]
    pub fn control_planes(&self) -> &[IpAddr] {
        &self.control_planes
    }

    /// Where the machines of role `etcd` are; none where the cluster has no such machines.
    #[must_use]
    pub fn etcd_members(&self) -> Option<&[IpAddr]> {
        self.etcd_members.as_deref()
    }

    /// Copies of etcd's data that are taken by themselves; none where nobody asked for them.
    #[must_use]
    pub fn etcd_backup(&self) -> Option<&EtcdBackup> {
        self.etcd_backup.as_ref()
    }

    /// Whether a member of etcd belongs on this machine.
    #[must_use]
    pub fn has_etcd_member(&self) -> bool {
        match self.role {
            Role::ControlPlane => self.external_etcd.is_none() && self.etcd_members.is_none(),
            Role::Etcd => true,
            Role::Worker => false,
        }
    }

    /// Whether this is a control plane whose etcd is on other machines, whoever looks after those.
    #[must_use]
    pub fn etcd_is_elsewhere(&self) -> bool {
        self.role.is_control_plane() && !self.has_etcd_member()
    }

    /// How pods reach each other.
    #[must_use]
    pub fn network_addon(&self) -> &NetworkAddon {
        &self.network_addon
    }

    /// Whether the cluster gets a DNS service.
    #[must_use]
    pub fn has_dns(&self) -> bool {
        self.dns
    }

    /// How services' addresses lead to their pods.
    #[must_use]
    pub fn proxy(&self) -> &Proxy {
        &self.proxy
    }

    /// Manifests applied once the cluster is up.
    #[must_use]
    pub fn extra_manifests(&self) -> &[String] {
        &self.extra_manifests
    }

    /// Where the control plane's programs come from.
    #[must_use]
    pub fn component_source(&self) -> &ComponentSource {
        &self.component_source
    }

    /// Whether pods may be scheduled on control plane machines.
    #[must_use]
    pub fn allow_scheduling_on_control_planes(&self) -> bool {
        self.allow_scheduling_on_control_planes
    }
}
