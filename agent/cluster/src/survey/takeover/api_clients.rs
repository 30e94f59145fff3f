//! The addresses at which the old kubelets and add-ons reach the Kubernetes API.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use machine_config::Endpoint;

#[derive(Debug, Clone, Default)]
pub struct ApiClients {
    /// The server of each old Node's kubelet, or why that server is unknown.
    pub kubelets: BTreeMap<String, Result<Endpoint, String>>,
    /// The server in the kubeconfig of kubeadm's kube-proxy.
    pub kube_proxy: Option<Endpoint>,
    /// The Ready Nodes whose kube-proxy started before the last change of its kubeconfig.
    pub outdated_kube_proxies: BTreeSet<String>,
    /// The workloads that are configured with a server instead of the Service `kubernetes`.
    pub add_ons: Vec<AddOnClient>,
    /// The server in each of kubeadm's ConfigMaps that exists. `None` if the ConfigMap names no server.
    pub config_maps: BTreeMap<&'static str, Option<Endpoint>>,
    /// The addresses to which the clients' DNS names resolve on this workstation.
    pub resolved_names: BTreeMap<String, Vec<IpAddr>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddOnClient {
    /// The kind, namespace and name, such as `DaemonSet kube-system/cilium`.
    pub workload: String,
    /// The variable or the ConfigMap that sets the server.
    pub setting: String,
    pub server: Endpoint,
    /// Whether the pods can be scheduled only on control planes.
    pub is_for_control_planes: bool,
    /// The Ready Nodes on which a pod started before the last change of the setting.
    pub outdated_nodes: BTreeSet<String>,
}

impl ApiClients {
    /// Returns the server of every client, with repetitions.
    pub fn servers(&self) -> impl Iterator<Item = &Endpoint> {
        let kubelets = self.kubelets.values().flatten();
        kubelets
            .chain(&self.kube_proxy)
            .chain(self.add_ons.iter().map(|add_on| &add_on.server))
            .chain(self.config_maps.values().flatten())
    }
}

/// Parses a client's `[https://]HOST[:PORT][/PATH]`, whose port defaults to 443.
pub fn parse_server(text: &str) -> Option<Endpoint> {
    let text = text.trim().to_lowercase();
    let authority = text.trim_start_matches("https://").split('/').next()?;
    if authority.contains(':') && !authority.ends_with(']') {
        authority.parse().ok()
    } else {
        format!("{authority}:443").parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_is_parsed_from_a_url_or_an_authority() {
        for (text, expected) in [
            ("https://API.example:6443/", Some("api.example:6443")),
            ("https://api.example", Some("api.example:443")),
            ("[::1]:6443", Some("[::1]:6443")),
            ("https://[::1]", Some("[::1]:443")),
            ("$(HOST):6443", None),
            ("", None),
        ] {
            let server = parse_server(text).map(|server| server.to_string());
            assert_eq!(server.as_deref(), expected, "{text}");
        }
    }
}
