//! Determines the names and addresses that a kubelet's serving certificate must not contain. A node
//! reports its own addresses, so the Node object alone cannot be trusted.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use super::sanitize_for_display;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::{NodeAddresses, ObservedNode, ObservedPeerNode};
use crate::render::API_SERVER_LEAF_NAME;

/// A cluster node, with the facts needed to validate kubelet serving CSRs.
#[derive(Debug, Clone, Copy)]
pub struct KnownNode<'a> {
    pub name: &'a str,
    /// Whether the node is a control plane, according to a label that kubelets are not allowed to
    /// set.
    pub control_plane: bool,
    /// The host names and addresses that the node reports for itself.
    pub known_by: &'a NodeAddresses,
}

/// The cluster's nodes, and the names and addresses reserved for the cluster itself.
#[derive(Debug)]
pub struct CsrValidationContext<'a> {
    nodes: Vec<KnownNode<'a>>,
    desired: &'a DesiredState,
}

impl<'a> CsrValidationContext<'a> {
    /// Builds a control plane's view of the cluster from its own node and all other nodes.
    pub fn new(
        desired: &'a DesiredState,
        own: Option<&'a ObservedNode>,
        peers: &'a [ObservedPeerNode],
    ) -> Self {
        let own = own.map(|own| KnownNode {
            name: &desired.hostname,
            control_plane: true,
            known_by: &own.known_by,
        });
        let peers = peers.iter().map(|peer| KnownNode {
            name: &peer.name,
            control_plane: peer.control_plane,
            known_by: &peer.known_by,
        });
        Self {
            nodes: own.into_iter().chain(peers).collect(),
            desired,
        }
    }

    pub(super) fn find_node(&self, name: &str) -> Option<&KnownNode<'a>> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Returns the name of another node that claims the same name or address. A worker's claim does
    /// not count against a control plane, or against a node's own name.
    pub(super) fn conflicting_node(
        &self,
        node: &KnownNode<'_>,
        own: bool,
        claims: impl Fn(&KnownNode<'_>) -> bool,
    ) -> Option<String> {
        let counts = |other: &&KnownNode<'_>| other.control_plane || !(node.control_plane || own);
        let mut others = self.nodes.iter().filter(|other| other.name != node.name);
        let other = others.find(|other| counts(other) && claims(other))?;
        Some(sanitize_for_display(other.name))
    }

    /// Whether the DNS name is reserved, because clients of the API server or of a Service would
    /// trust a certificate for it.
    pub(super) fn is_reserved_name(&self, node: &KnownNode<'_>, name: &str) -> bool {
        let is_in_domain = |domain: &str| {
            let rest = name.strip_suffix(domain);
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        // A control plane may use its own name, although its API server's certificate has that name
        // too. It may use no other reserved name: a bootstrap token is enough to obtain its
        // kubelet's identity, so the requester may not hold the CA key.
        let own = node.control_plane && name.eq_ignore_ascii_case(node.name);
        !own && (is_in_domain("localhost")
            || is_in_domain("svc")
            || is_in_domain(&format!("svc.{}", self.desired.dns_domain()).to_ascii_lowercase())
            || self.api_server_identities().any(|leaf| {
                let mut names = leaf.dns.iter();
                names.any(|dns| dns.eq_ignore_ascii_case(name))
            }))
    }

    /// Whether the IP address is reserved: a special-purpose address, one in the pod or service
    /// subnets, or one of the API server's.
    pub(super) fn is_reserved_address(&self, node: &KnownNode<'_>, ip: IpAddr) -> bool {
        let nets = self.desired.service_subnets().iter();
        let mut nets = nets.chain(self.desired.pod_subnets());
        let is_special = ip.is_loopback()
            || ip.is_unspecified()
            || ip.is_multicast()
            || ip == IpAddr::V4(Ipv4Addr::BROADCAST);
        is_special
            || nets.any(|net: &IpNet| net.contains(&ip))
            || if node.control_plane {
                // The cluster endpoint may be this control plane's own address, but the node's own
                // claim is not proof of that.
                self.desired.is_endpoint_or_virtual_ip(ip) && !self.is_verified_address(node, ip)
            } else {
                self.api_server_identities()
                    .any(|leaf| leaf.ips.contains(&ip))
            }
    }

    fn is_verified_address(&self, node: &KnownNode<'_>, ip: IpAddr) -> bool {
        let here = node.name == self.desired.hostname && self.desired.is_own_ip(ip);
        here || self.desired.configured_control_planes().contains(&ip)
    }

    // Returns the spec of this machine's API server certificate, which lists the endpoint, the
    // virtual IP and the first service address.
    fn api_server_identities(&self) -> impl Iterator<Item = &machine_pki::LeafCertificateSpec> {
        let leaves = self.desired.leaves.iter();
        leaves
            .filter(|leaf| leaf.name == API_SERVER_LEAF_NAME)
            .map(|leaf| &leaf.request)
    }
}
