//! Decides whether a server address stops working when the old machines are retired.

use std::net::IpAddr;

use machine_config::Endpoint;
use machine_plan::render::{API_SERVER_PORT, LOAD_BALANCER_PORT};

use super::TakeoverSurvey;
use crate::survey::takeover::LiveCluster;

/// Why a server address does not outlast the takeover.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dependency<'a> {
    Loopback,
    OldMachine(&'a str),
    /// With keepalived, clients often use an HAProxy on another port, which no new machine runs.
    OtherPortOfVirtualIp,
}

impl Dependency<'_> {
    pub(super) fn describe(self, server: &Endpoint) -> String {
        match self {
            Self::Loopback => format!("{server}, a loopback address"),
            Self::OldMachine(name) => format!("{server}, the address of the old machine {name}"),
            Self::OtherPortOfVirtualIp => format!(
                "{server}, but new control planes serve only port {API_SERVER_PORT} of the \
                 virtual IP"
            ),
        }
    }
}

/// Relates server addresses to the old machines and to the cluster file's endpoint.
pub(super) struct EndpointReview<'a> {
    pub(super) takeover: &'a TakeoverSurvey,
    pub(super) live: &'a LiveCluster,
    pub(super) endpoint: &'a Endpoint,
}

impl<'a> EndpointReview<'a> {
    pub(super) fn new(takeover: &'a TakeoverSurvey) -> Option<Self> {
        Some(Self {
            takeover,
            live: takeover.live.as_ref().ok()?,
            endpoint: takeover.settings.config.control_plane_endpoint(),
        })
    }

    pub(super) fn endpoint_dependency(&self) -> Option<Dependency<'a>> {
        let owner = |ip: &IpAddr| old_machine_at(self.takeover, &ip.to_string());
        self.dependency(self.endpoint).or_else(|| {
            let mut addresses = self.live.endpoint_addresses.iter();
            addresses.find_map(owner).map(Dependency::OldMachine)
        })
    }

    /// A new machine's own load balancer serves pods on loopback.
    pub(super) fn pod_dependency(&self, server: &Endpoint) -> Option<Dependency<'a>> {
        let uses_node_load_balancer = self.takeover.settings.config.has_node_load_balancer()
            && is_loopback(server.host())
            && server.port() == LOAD_BALANCER_PORT;
        self.dependency(server).filter(|_| !uses_node_load_balancer)
    }

    pub(super) fn dependency(&self, server: &Endpoint) -> Option<Dependency<'a>> {
        let host = server.host();
        if is_loopback(host) {
            return Some(Dependency::Loopback);
        }
        if let Some(name) = old_machine_at(self.takeover, host) {
            return Some(Dependency::OldMachine(name));
        }
        let config = &self.takeover.settings.config;
        let is_virtual = |ip: &IpAddr| config.virtual_ips().any(|own| own == *ip);
        let resolved = self.live.clients.resolved_names.get(host).into_iter();
        let addresses: Vec<_> = resolved.flatten().copied().chain(server.ip()).collect();
        let endpoint_addresses = &self.live.endpoint_addresses;
        let uses_virtual_ip = if host == self.endpoint.host() {
            config.virtual_ip().is_some()
                && (endpoint_addresses.is_empty() || endpoint_addresses.iter().any(is_virtual))
        } else {
            addresses.iter().any(is_virtual)
        };
        if uses_virtual_ip {
            return (server.port() != API_SERVER_PORT).then_some(Dependency::OtherPortOfVirtualIp);
        }
        // A client of the endpoint's name follows its DNS record. A Node may report the endpoint's
        // address while its machine announces that address.
        let is_own_address =
            |ip: &IpAddr| !endpoint_addresses.contains(ip) && addresses.contains(ip);
        let mut nodes = self.takeover.old_nodes();
        nodes
            .find(|node| host != self.endpoint.host() && node.addresses.iter().any(is_own_address))
            .map(|node| Dependency::OldMachine(&node.summary.name))
    }
}

/// Returns the old machine that is still in the cluster and has this name or address.
pub(super) fn old_machine_at<'a>(takeover: &'a TakeoverSurvey, host: &str) -> Option<&'a str> {
    let ip = host.parse::<IpAddr>().ok();
    takeover
        .old_nodes()
        .filter_map(|node| takeover.settings.section.machine(&node.summary.name))
        .find(|old| old.name == host || Some(old.address) == ip)
        .map(|old| old.name.as_str())
}

pub(super) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
