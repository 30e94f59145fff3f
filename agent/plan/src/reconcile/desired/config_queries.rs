//! Queries that stages make on the machine config, to combine the answers with the observed state.

use std::net::IpAddr;

use machine_config::{Endpoint, IpNet};
use serde_json::Value;

use super::DesiredState;
use crate::network::tunnel::{TunnelDevice, pod_mtu};
use crate::render;
use crate::render::files::RenderedFile;

/// Returns the directory in which kubelet stores pod logs with this config.
pub fn pod_logs_dir(config: &machine_config::MachineConfig) -> &str {
    let configured = config.kubelet().extra_config.get("podLogsDir");
    configured
        .and_then(Value::as_str)
        .unwrap_or("/var/log/pods")
}

impl DesiredState {
    /// Returns the directory in which kubelet stores pod logs.
    pub fn pod_logs_dir(&self) -> &str {
        pod_logs_dir(&self.config)
    }

    /// Returns the minor version of a component that this machine should run, or `None` if the
    /// machine does not run the component.
    pub fn component_minor_version(
        &self,
        component: crate::upgrade::minor_versions::VersionedComponent,
    ) -> Option<u16> {
        component.desired_minor(&self.config)
    }

    /// Returns the built-in network's CNI config for this node's pod CIDRs, or `None` if the
    /// machine does not use the built-in network.
    pub fn built_in_cni_config_if_enabled(&self, pod_cidrs: &[IpNet]) -> Option<RenderedFile> {
        self.uses_built_in_network()
            .then(|| self.bridge_cni_config(pod_cidrs))
    }

    /// Whether this machine is a node of the built-in pod network.
    pub fn uses_built_in_network(&self) -> bool {
        self.role.is_kubernetes_node() && self.config.network_addon().is_built_in()
    }

    /// Returns the WireGuard device for this node's pod CIDRs, or `None` if the machine has no tunnel.
    pub fn tunnel_device(&self, pod_cidrs: &[IpNet]) -> Option<TunnelDevice> {
        let mtu = pod_mtu(&self.config, self.mtu);
        self.config
            .uses_pod_tunnel()
            .then(|| TunnelDevice::new(mtu, pod_cidrs, self.pod_subnets()))
    }

    /// Renders the built-in network's CNI config, whether or not that network is enabled.
    pub fn bridge_cni_config(&self, pod_cidrs: &[IpNet]) -> RenderedFile {
        render::cni_config(
            &self.config,
            pod_cidrs,
            Some(pod_mtu(&self.config, self.mtu)),
        )
    }

    /// Whether the config enables kube-proxy to route Service addresses.
    pub fn has_kube_proxy(&self) -> bool {
        self.config.kube_proxy().enabled
    }

    /// Whether the firewall is enabled. If it is, the agent needs the addresses of the cluster's
    /// machines in order to admit them.
    pub fn is_firewall_enabled(&self) -> bool {
        self.config.network().firewall.enabled
    }

    /// Returns the pod CIDRs that the cluster's next node would get, given those already `taken`.
    /// Returns `None` if they cannot be predicted.
    pub fn next_pod_cidrs(&self, taken: &[IpNet]) -> Option<Vec<IpNet>> {
        render::next_pod_cidrs(&self.config, taken)
    }

    /// Whether the controller manager uses the leader election lease that guards pod CIDR
    /// allocation.
    pub fn uses_controller_manager_lease(&self) -> bool {
        render::uses_default_leader_lease(&self.config)
    }

    /// Whether this control plane's kubelet connects only to the API server on the same machine.
    pub fn kubelet_uses_local_api(&self) -> bool {
        render::kubelet_uses_local_api(&self.config)
    }

    /// Whether etcd has members on other machines, according to the config or the stored control
    /// plane addresses.
    pub fn has_etcd_peers(&self) -> bool {
        match self.config.dedicated_etcd_addresses() {
            Some(members) => members.len() > 1,
            None => self.control_planes.len() > 1,
        }
    }

    /// Whether `ip` is the control plane endpoint or a virtual IP, which API clients use regardless
    /// of which machine holds it.
    pub fn is_endpoint_or_virtual_ip(&self, ip: IpAddr) -> bool {
        self.config.control_plane_endpoint().ip() == Some(ip)
            || self.config.virtual_ips().any(|shared| shared == ip)
    }

    /// Whether `ip` is one of this machine's own node IPs, and not a virtual IP that moves between
    /// machines.
    pub fn is_own_ip(&self, ip: IpAddr) -> bool {
        self.node_ips.contains(&ip) && !self.config.virtual_ips().any(|shared| shared == ip)
    }

    /// Returns the cluster's Kubernetes API endpoint.
    pub fn control_plane_endpoint(&self) -> &Endpoint {
        self.config.control_plane_endpoint()
    }

    /// Returns the control plane addresses that the config lists.
    pub fn configured_control_planes(&self) -> &[IpAddr] {
        self.config.control_plane_addresses()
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
