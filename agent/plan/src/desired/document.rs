//! Queries that stages make on the machine config, to combine the answers with the observed state.

use std::net::IpAddr;

use machine_config::{Endpoint, IpNet};
use serde_json::Value;

use super::Desired;
use crate::files::RenderedFile;
use crate::render;

impl Desired {
    /// Returns the directory in which kubelet stores pod logs.
    pub fn pod_logs(&self) -> &str {
        let said = self.config.kubelet().extra_config.get("podLogsDir");
        said.and_then(Value::as_str).unwrap_or("/var/log/pods")
    }

    /// Returns the minor version of a component that this machine should run, or `None` if the
    /// machine does not run the component.
    pub fn minor(&self, part: crate::minors::Part) -> Option<u16> {
        part.of(&self.config)
    }

    /// Returns the built-in network's CNI config for this node's pod CIDRs, or `None` if the
    /// machine does not use the built-in network.
    pub fn cni(&self, pod_cidrs: &[IpNet]) -> Option<RenderedFile> {
        let ours = self.role.has_node() && self.config.network_addon().is_built_in();
        ours.then(|| self.bridge(pod_cidrs))
    }

    /// Renders the built-in network's CNI config, whether or not that network is enabled.
    pub fn bridge(&self, pod_cidrs: &[IpNet]) -> RenderedFile {
        render::cni(&self.config, pod_cidrs, self.mtu)
    }

    /// Whether the config enables kube-proxy to route Service addresses.
    pub fn has_proxy(&self) -> bool {
        self.config.proxy().enabled
    }

    /// Whether the firewall is enabled. If it is, the agent needs the addresses of the cluster's
    /// machines in order to admit them.
    pub fn keeps_strangers_out(&self) -> bool {
        self.config.network().firewall.enabled
    }

    /// Returns the pod CIDRs that the cluster's next node would get, given those already `taken`.
    /// Returns `None` if they cannot be predicted.
    pub fn next_pod_cidrs(&self, taken: &[IpNet]) -> Option<Vec<IpNet>> {
        render::next_pod_cidrs(&self.config, taken)
    }

    /// Whether the controller manager uses the leader election lease that guards pod CIDR
    /// allocation.
    pub fn leads_by_lease(&self) -> bool {
        render::leads_by_lease(&self.config)
    }

    /// Whether this control plane's kubelet connects only to the API server on the same machine.
    pub fn kubelet_keeps_to_its_own(&self) -> bool {
        render::kubelet_keeps_to_its_own(&self.config)
    }

    /// Whether etcd has members on other machines, according to the config or the stored control
    /// plane addresses.
    pub fn has_company(&self) -> bool {
        match self.config.etcd_members() {
            Some(members) => members.len() > 1,
            None => self.control_planes.len() > 1,
        }
    }

    /// Whether `ip` is the control plane endpoint or a virtual IP, which API clients use regardless
    /// of which machine holds it.
    pub fn shares(&self, ip: IpAddr) -> bool {
        self.config.control_plane_endpoint().ip() == Some(ip)
            || self.config.virtual_ips().any(|shared| shared == ip)
    }

    /// Whether `ip` is one of this machine's own node IPs, and not a virtual IP that moves between
    /// machines.
    pub fn is_at(&self, ip: IpAddr) -> bool {
        self.node_ips.contains(&ip) && !self.config.virtual_ips().any(|shared| shared == ip)
    }

    /// Returns the cluster's Kubernetes API endpoint.
    pub fn endpoint(&self) -> &Endpoint {
        self.config.control_plane_endpoint()
    }

    /// Returns the control plane addresses that the config lists.
    pub fn named_control_planes(&self) -> &[IpAddr] {
        self.config.control_planes()
    }

    /// Returns the cluster's pod address ranges.
    pub fn pod_subnets(&self) -> &[IpNet] {
        self.config.pod_subnets()
    }

    /// Returns the cluster's Service address ranges.
    pub fn service_subnets(&self) -> &[IpNet] {
        self.config.service_subnets()
    }

    /// Returns the cluster's DNS domain for Service names, such as `cluster.local`.
    pub fn dns_domain(&self) -> &str {
        self.config.dns_domain()
    }
}
