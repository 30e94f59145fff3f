//! What stages ask of the document itself: it depends on what else is seen.

use std::net::IpAddr;

use machine_config::{Endpoint, IpNet};
use serde_json::Value;

use super::Desired;
use crate::files::RenderedFile;
use crate::render;

impl Desired {
    /// Where kubelet keeps the logs of pods.
    pub fn pod_logs(&self) -> &str {
        let said = self.config.kubelet().extra_config.get("podLogsDir");
        said.and_then(Value::as_str).unwrap_or("/var/log/pods")
    }

    /// The minor that it is to run of a part that it has.
    pub fn minor(&self, part: crate::minors::Part) -> Option<u16> {
        part.of(&self.config)
    }

    /// The built-in network's configuration for what this node was given;
    /// `None` where another network is wanted.
    pub fn cni(&self, pod_cidrs: &[IpNet]) -> Option<RenderedFile> {
        let ours = self.role.has_node() && self.config.network_addon().is_built_in();
        ours.then(|| self.bridge(pod_cidrs))
    }

    /// What the built-in network's configuration is, wanted or not.
    pub fn bridge(&self, pod_cidrs: &[IpNet]) -> RenderedFile {
        render::cni(&self.config, pod_cidrs, self.mtu)
    }

    /// Whether a node of ours leads services' addresses by kube-proxy.
    pub fn has_proxy(&self) -> bool {
        self.config.proxy().enabled
    }

    /// Whether strangers are kept out: then who is none has to be known.
    pub fn keeps_strangers_out(&self) -> bool {
        self.config.network().firewall.enabled
    }

    /// The subnets of the cluster's next node where these are taken; `None` where they cannot be foretold.
    pub fn next_pod_cidrs(&self, taken: &[IpNet]) -> Option<Vec<IpNet>> {
        render::next_pod_cidrs(&self.config, taken)
    }

    /// Whether a controller manager leads by the lease under which subnets are given.
    pub fn leads_by_lease(&self) -> bool {
        render::leads_by_lease(&self.config)
    }

    /// Whether this control plane's kubelet asks the API server beside it and no other.
    pub fn kubelet_keeps_to_its_own(&self) -> bool {
        render::kubelet_keeps_to_its_own(&self.config)
    }

    /// Whether etcd has other members than this machine's, as far as it knows.
    pub fn has_company(&self) -> bool {
        match self.config.etcd_members() {
            Some(members) => members.len() > 1,
            None => self.control_planes.len() > 1,
        }
    }

    /// Whether clients of the API are led to this address, whoever is there.
    pub fn shares(&self, ip: IpAddr) -> bool {
        self.config.control_plane_endpoint().ip() == Some(ip)
            || self.config.virtual_ips().any(|shared| shared == ip)
    }

    /// Whether this is the address that this machine has by its own word, and no other machine's by turns.
    pub fn is_at(&self, ip: IpAddr) -> bool {
        self.node_ips.contains(&ip) && !self.config.virtual_ips().any(|shared| shared == ip)
    }

    /// Where everyone looks for the API.
    pub fn endpoint(&self) -> &Endpoint {
        self.config.control_plane_endpoint()
    }

    /// Where the document says that control planes may be.
    pub fn named_control_planes(&self) -> &[IpAddr] {
        self.config.control_planes()
    }

    /// The cluster's ranges of pod addresses.
    pub fn pod_subnets(&self) -> &[IpNet] {
        self.config.pod_subnets()
    }

    /// The cluster's ranges of service addresses.
    pub fn service_subnets(&self) -> &[IpNet] {
        self.config.service_subnets()
    }

    /// Below which the cluster's services have their names.
    pub fn dns_domain(&self) -> &str {
        self.config.dns_domain()
    }
}
