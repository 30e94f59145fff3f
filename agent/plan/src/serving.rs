//! Validates kubelets' certificate signing requests (CSRs) for serving certificates. Kubernetes
//! signs only approved CSRs and never approves these automatically (decision 17).

mod cluster;

use std::net::IpAddr;

use machine_pki::RequestFacts;
use serde::Serialize;

use crate::observed::Probe;
pub use cluster::{KnownCluster, KnownNode};

/// The Kubernetes signer name for kubelet serving certificates.
pub const SIGNER: &str = "kubernetes.io/kubelet-serving";

const USER: &str = "system:node:";
const GROUP: &str = "system:nodes";
/// The key usages that the signer requires in every request.
const NEEDED: [&str; 2] = ["digital signature", "server auth"];
/// The only other key usage that a request may have. It applies to RSA keys.
const ALLOWED: &str = "key encipherment";
/// The maximum number of characters of untrusted text that a message shows.
const SHOWN: usize = 100;

/// A kubelet serving CSR that has been neither approved nor denied.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ServingRequest {
    /// The name of the CertificateSigningRequest object.
    pub name: String,
    /// The object's UID, which distinguishes it from earlier objects with the same name.
    pub uid: String,
    /// The user who created the request, as authenticated by the API server.
    pub username: String,
    /// The requester's groups, as authenticated by the API server.
    pub groups: Vec<String>,
    /// The key usages requested for the certificate.
    pub usages: Vec<String>,
    /// The subject and alternative names in the PEM request. `Unreadable` if the request is invalid
    /// or ambiguous.
    pub asks: Probe<RequestFacts>,
    /// The time at which the request was created, in Unix seconds.
    pub made: i64,
}

/// The reason why a kubelet serving CSR is not approved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Left {
    /// A human-readable description of the problem.
    pub why: String,
    /// Whether the request can never be approved, regardless of later changes to the cluster's
    /// nodes.
    pub for_good: bool,
}

fn never<T>(why: impl Into<String>) -> Result<T, Left> {
    Err(Left {
        why: why.into(),
        for_good: true,
    })
}

fn not_yet<T>(why: impl Into<String>) -> Result<T, Left> {
    Err(Left {
        why: why.into(),
        for_good: false,
    })
}

impl ServingRequest {
    /// Returns the name of the node that created the request, or `None` if the requester is not a
    /// node.
    pub fn node(&self) -> Option<&str> {
        let named = self.username.strip_prefix(USER);
        let named = named.filter(|name| !name.is_empty());
        named.filter(|_| self.groups.iter().any(|group| group == GROUP))
    }

    /// Returns the requester's name, sanitized for use in messages.
    pub fn whom(&self) -> String {
        match self.node() {
            Some(node) => format!("node {}", shown(node)),
            None => shown(&self.username),
        }
    }

    /// Validates the request and returns the name of the node that the certificate is for.
    ///
    /// # Errors
    ///
    /// Returns the reason why the request must not be approved.
    pub fn judged(&self, cluster: &KnownCluster<'_>) -> Result<&str, Left> {
        let Some(name) = self.node() else {
            return never("the certificate requester is not a node");
        };
        let asks = match &self.asks {
            Probe::Seen(asks) => asks,
            Probe::Unreadable(why) => return never(why),
            Probe::Absent => return never("the CSR object contains no certificate request"),
        };
        self.is_in_form(asks)?;
        let Some(node) = cluster.node(name) else {
            return not_yet("the requesting node does not exist");
        };
        for dns in &asks.dns {
            may_be_called(cluster, node, dns)?;
        }
        for ip in &asks.ips {
            may_be_at(cluster, node, *ip)?;
        }
        Ok(name)
    }

    // Runs the checks that do not depend on the Node object: subject, key usages and presence of
    // names.
    fn is_in_form(&self, asks: &RequestFacts) -> Result<(), Left> {
        if asks.common_names != [self.username.as_str()] || asks.organizations != [GROUP] {
            let all = |values: &[String]| {
                let values: Vec<_> = values.iter().map(|value| shown(value)).collect();
                shown(&values.join(" and "))
            };
            return never(format!(
                "the requested subject is CN {}, O {}, but must be CN {}, O {GROUP}",
                all(&asks.common_names),
                all(&asks.organizations),
                shown(&self.username)
            ));
        }
        let mut usages = self.usages.iter();
        if let Some(other) =
            usages.find(|usage| !NEEDED.contains(&usage.as_str()) && *usage != ALLOWED)
        {
            return never(format!("the requested key usage is not allowed: {}", shown(other)));
        }
        let lacks = |usage: &&str| !self.usages.iter().any(|given| given == usage);
        if let Some(missing) = NEEDED.into_iter().find(lacks) {
            return never(format!("the request lacks a required key usage: {missing}"));
        }
        if asks.dns.is_empty() && asks.ips.is_empty() {
            return never("the request contains no DNS name and no IP address");
        }
        Ok(())
    }
}

fn may_be_called(cluster: &KnownCluster<'_>, node: &KnownNode<'_>, dns: &str) -> Result<(), Left> {
    // TLS clients compare DNS names case-insensitively.
    let name = dns.to_ascii_lowercase();
    if !is_plain(&name) {
        return never(format!("the requested name {} is not a plain host name", shown(dns)));
    }
    let own = name == node.name;
    if !own && !node.known_by.names.contains(&name) {
        return not_yet(format!("the requested name {} does not belong to the requesting node", shown(dns)));
    }
    if cluster.keeps_name(node, &name) {
        return not_yet(format!("the requested name {} is reserved for the cluster", shown(dns)));
    }
    let by = |other: &KnownNode<'_>| other.name == name || other.known_by.names.contains(&name);
    match cluster.rival(node, own, by) {
        Some(other) => not_yet(format!("the requested name {} also belongs to node {other}", shown(dns))),
        None => Ok(()),
    }
}

fn may_be_at(cluster: &KnownCluster<'_>, node: &KnownNode<'_>, ip: IpAddr) -> Result<(), Left> {
    if !node.known_by.addresses.contains(&ip) {
        return not_yet(format!("the requested address {ip} does not belong to the requesting node"));
    }
    if cluster.keeps_address(node, ip) {
        return not_yet(format!("the requested address {ip} is reserved for the cluster"));
    }
    let by = |other: &KnownNode<'_>| other.known_by.addresses.contains(&ip);
    match cluster.rival(node, false, by) {
        Some(other) => not_yet(format!("the requested address {ip} also belongs to node {other}")),
        None => Ok(()),
    }
}

// Whether the name is a plain host name. Wildcards are rejected because they match other names, and
// IP addresses because some clients match an address against DNS names.
fn is_plain(name: &str) -> bool {
    let label = |label: &str| {
        let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        !label.is_empty() && label.chars().all(allowed)
    };
    name.parse::<IpAddr>().is_err() && name.split('.').all(label)
}

/// Makes untrusted text safe for a terminal by replacing control characters and truncating it.
pub fn shown(text: &str) -> String {
    let mut out: String = text
        .chars()
        .take(SHOWN)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    if text.chars().nth(SHOWN).is_some() {
        out.push('…');
    }
    out
}

#[cfg(test)]
mod tests;
