//! Determines the names and addresses that a kubelet's serving certificate must not contain. A node
//! reports its own addresses, so the Node object alone cannot be trusted.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use super::shown;
use crate::desired::Desired;
use crate::observed::{KnownBy, NodeSeen, PeerSeen};
use crate::render::API_SERVER;

/// A cluster node, with the facts needed to validate kubelet serving CSRs.
#[derive(Debug, Clone, Copy)]
pub struct KnownNode<'a> {
    pub name: &'a str,
    /// Whether the node is a control plane, according to a label that kubelets are not allowed to
    /// set.
    pub control_plane: bool,
    /// The host names and addresses that the node reports for itself.
    pub known_by: &'a KnownBy,
}

/// The cluster's nodes, and the names and addresses reserved for the cluster itself.
#[derive(Debug)]
pub struct KnownCluster<'a> {
    nodes: Vec<KnownNode<'a>>,
    desired: &'a Desired,
}

impl<'a> KnownCluster<'a> {
    /// Builds a control plane's view of the cluster from its own node and all other nodes.
    pub fn new(desired: &'a Desired, own: Option<&'a NodeSeen>, peers: &'a [PeerSeen]) -> Self {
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

    pub(super) fn node(&self, name: &str) -> Option<&KnownNode<'a>> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Returns the name of another node that claims the same name or address. A worker's claim does
    /// not count against a control plane, or against a node's own name.
    pub(super) fn rival(
        &self,
        node: &KnownNode<'_>,
        own: bool,
        by: impl Fn(&KnownNode<'_>) -> bool,
    ) -> Option<String> {
        let counts = |other: &&KnownNode<'_>| other.control_plane || !(node.control_plane || own);
        let mut others = self.nodes.iter().filter(|other| other.name != node.name);
        let other = others.find(|other| counts(other) && by(other))?;
        Some(shown(other.name))
    }

    /// Whether the DNS name is reserved, because clients of the API server or of a Service would
    /// trust a certificate for it.
    pub(super) fn keeps_name(&self, node: &KnownNode<'_>, name: &str) -> bool {
        let below = |domain: &str| {
            let rest = name.strip_suffix(domain);
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        // A control plane may use its own name, although its API server's certificate has that name
        // too. It may use no other reserved name: a bootstrap token is enough to obtain its
        // kubelet's identity, so the requester may not hold the CA key.
        let own = node.control_plane && name.eq_ignore_ascii_case(node.name);
        !own && (below("localhost")
            || below("svc")
            || below(&format!("svc.{}", self.desired.dns_domain()).to_ascii_lowercase())
            || self.served().any(|leaf| {
                let mut names = leaf.dns.iter();
                names.any(|dns| dns.eq_ignore_ascii_case(name))
            }))
    }

    /// Whether the IP address is reserved: a special-purpose address, one in the pod or service
    /// subnets, or one of the API server's.
    pub(super) fn keeps_address(&self, node: &KnownNode<'_>, ip: IpAddr) -> bool {
        let nets = self.desired.service_subnets().iter();
        let mut nets = nets.chain(self.desired.pod_subnets());
        let nobodys = ip.is_loopback()
            || ip.is_unspecified()
            || ip.is_multicast()
            || ip == IpAddr::V4(Ipv4Addr::BROADCAST);
        nobodys
            || nets.any(|net: &IpNet| net.contains(&ip))
            || if node.control_plane {
                // The cluster endpoint may be this control plane's own address, but the node's own
                // claim is not proof of that.
                self.desired.shares(ip) && !self.is_at(node, ip)
            } else {
                self.served().any(|leaf| leaf.ips.contains(&ip))
            }
    }

    fn is_at(&self, node: &KnownNode<'_>, ip: IpAddr) -> bool {
        let here = node.name == self.desired.hostname && self.desired.is_at(ip);
        here || self.desired.named_control_planes().contains(&ip)
    }

    // Returns the request for this machine's API server certificate, which lists the endpoint, the
    // virtual IP and the first service address.
    fn served(&self) -> impl Iterator<Item = &machine_pki::LeafRequest> {
        let leaves = self.desired.leaves.iter();
        leaves
            .filter(|leaf| leaf.name == API_SERVER)
            .map(|leaf| &leaf.request)
    }
}
