//! Compares the machines' addresses with the cluster's subnets and endpoint. The cluster file and
//! `gen config` share these checks.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use machine_cluster::file::SourceLocation;
use machine_config::{Endpoint, MachineConfig, Role};

/// The known addresses of one machine.
pub struct MachineAddresses {
    pub name: String,
    pub role: Role,
    /// The machine's own IP addresses.
    pub ips: BTreeSet<IpAddr>,
    /// The normalized host at which the machine is contacted, which may forward the connection.
    pub host: Option<String>,
    /// The machine's entry in a cluster file.
    pub location: Option<SourceLocation>,
}

impl MachineAddresses {
    /// Whether the endpoint's host is an address of this machine.
    pub fn is_endpoint(&self, endpoint: &Endpoint) -> bool {
        endpoint.ip().is_some_and(|ip| self.ips.contains(&ip))
            || self.host == Some(normalize_host(endpoint.host()))
    }

    /// Prefixes a message with the machine's location, if it has one.
    pub fn locate(&self, message: String) -> String {
        match &self.location {
            Some(location) => format!("{location}: {message}"),
            None => message,
        }
    }
}

/// Returns the same text for all spellings of an IP address or DNS name.
pub fn normalize_host(host: &str) -> String {
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().to_string(),
        Err(_) => host.trim_end_matches('.').to_ascii_lowercase(),
    }
}

/// Reports the addresses inside the pod or service subnet, and a pod subnet that is too small.
pub fn subnet_problems(
    config: &MachineConfig,
    machines: &[MachineAddresses],
    nodes: usize,
) -> Vec<String> {
    let mut problems = Vec::new();
    for (purpose, nets) in [
        ("pods", config.pod_subnets()),
        ("services", config.service_subnets()),
    ] {
        for machine in machines {
            for ip in &machine.ips {
                if let Some(net) = nets.iter().find(|net| net.contains(ip)) {
                    problems.push(machine.locate(format!(
                        "the address {ip} of machine {} is inside {net}, the subnet for {purpose}",
                        machine.name
                    )));
                }
            }
        }
    }
    let uses_node_subnets = config.network_addon().needs_per_node_pod_cidrs();
    for net in config.pod_subnets().iter().filter(|_| uses_node_subnets) {
        // The controller manager's default prefix length for each node's pod subnet.
        let node_prefix_len: u8 = if net.addr().is_ipv4() { 24 } else { 64 };
        let capacity = 1_usize << node_prefix_len.saturating_sub(net.prefix_len()).min(16);
        if nodes > capacity {
            problems.push(format!(
                "the pod subnet {net} is too small for {nodes} nodes: it fits {capacity} nodes \
                 with a /{node_prefix_len} each"
            ));
        }
    }
    problems
}

/// Warns about each address that two machines have, such as one's static address at which the other
/// is contacted.
pub fn shared_ip_warnings(machines: &[MachineAddresses]) -> Vec<String> {
    let (mut owners, mut warnings) = (HashMap::new(), Vec::new());
    for machine in machines {
        for ip in machine.ips.iter().filter(|ip| !ip.is_loopback()) {
            if let Some(owner) = owners.insert(ip, &machine.name) {
                warnings.push(machine.locate(format!(
                    "{} and {owner} both have the IP address {ip}; compare each machine's address \
                     with its static addresses",
                    machine.name
                )));
            }
        }
    }
    warnings
}

/// Returns the endpoint with the address that `machine.network.hosts` gives its name, if there is
/// one. Of several addresses, that of a control plane comes first.
pub fn resolve_endpoint(config: &MachineConfig, machines: &[MachineAddresses]) -> Endpoint {
    let endpoint = config.control_plane_endpoint();
    let name = normalize_host(endpoint.host());
    let hosts = config.network().hosts.iter();
    let hosts = hosts.filter(|(_, names)| names.iter().any(|known| normalize_host(known) == name));
    let resolved = hosts.filter_map(|(ip, _)| {
        SocketAddr::new(*ip, endpoint.port())
            .to_string()
            .parse()
            .ok()
    });
    let resolved = resolved.min_by_key(|resolved| !is_served(resolved, machines));
    resolved
        .filter(|_| !is_served(endpoint, machines))
        .unwrap_or_else(|| endpoint.clone())
}

/// Whether the endpoint is the address of one of these control planes.
pub fn is_served(endpoint: &Endpoint, machines: &[MachineAddresses]) -> bool {
    machines
        .iter()
        .any(|machine| machine.role.is_control_plane() && machine.is_endpoint(endpoint))
}

/// Warns if the endpoint is a machine without an API server. That machine may run a load balancer.
pub fn endpoint_role_warning(endpoint: &Endpoint, machines: &[MachineAddresses]) -> Option<String> {
    let machine = machines
        .iter()
        .find(|machine| machine.is_endpoint(endpoint))?;
    let message = format!(
        "the Kubernetes API endpoint points at {}, which does not serve the Kubernetes API because it is not a control plane",
        machine.name
    );
    (!is_served(endpoint, machines)).then(|| machine.locate(message))
}

/// Warns if the endpoint points at the only control plane but not at the API server's port. With
/// several control planes, config validation gives the warning.
pub fn endpoint_port_warning(endpoint: &Endpoint, machines: &[MachineAddresses]) -> Option<String> {
    let port = Endpoint::DEFAULT_KUBERNETES_API_PORT;
    let mut servers = machines
        .iter()
        .filter(|machine| machine.role.is_control_plane());
    let server = servers.next()?;
    // A loopback address is reached through a forwarded port, so any port is valid.
    let ip = endpoint.ip().filter(|ip| !ip.is_loopback())?;
    let message = format!(
        "the endpoint {endpoint} points at {}, which serves the Kubernetes API only on port {port}",
        server.name
    );
    let is_wrong = servers.next().is_none() && server.ips.contains(&ip) && endpoint.port() != port;
    is_wrong.then(|| server.locate(message))
}
