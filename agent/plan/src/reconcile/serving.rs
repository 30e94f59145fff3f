//! Validates kubelets' certificate signing requests (CSRs) for serving certificates. Kubernetes
//! signs only approved CSRs and never approves these automatically (decision 17).

mod cluster;

use std::net::IpAddr;

use machine_pki::CsrFacts;

use crate::health::probe::Probe;
use crate::reconcile::observed::KubeletServingCsr;
pub use cluster::{CsrValidationContext, KnownNode};

/// The Kubernetes signer name for kubelet serving certificates.
pub const KUBELET_SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";

const NODE_USER_PREFIX: &str = "system:node:";
const NODES_GROUP: &str = "system:nodes";
/// The key usages that the signer requires in every request.
const REQUIRED_USAGES: [&str; 2] = ["digital signature", "server auth"];
/// The only other key usage that a request may have. It applies to RSA keys.
const OPTIONAL_USAGE: &str = "key encipherment";
/// The maximum number of characters of untrusted text that a message shows.
const MAX_DISPLAY_CHARS: usize = 100;

/// The reason why a kubelet serving CSR is not approved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CsrRejection {
    /// A human-readable description of the problem.
    pub why: String,
    /// Whether the request can never be approved, regardless of later changes to the cluster's
    /// nodes.
    pub permanent: bool,
}

fn reject_permanently<T>(why: impl Into<String>) -> Result<T, CsrRejection> {
    Err(CsrRejection {
        why: why.into(),
        permanent: true,
    })
}

fn reject_for_now<T>(why: impl Into<String>) -> Result<T, CsrRejection> {
    Err(CsrRejection {
        why: why.into(),
        permanent: false,
    })
}

impl KubeletServingCsr {
    /// Returns the name of the node that created the request, or `None` if the requester is not a
    /// node.
    pub fn requesting_node_name(&self) -> Option<&str> {
        let named = self.username.strip_prefix(NODE_USER_PREFIX);
        let named = named.filter(|name| !name.is_empty());
        named.filter(|_| self.groups.iter().any(|group| group == NODES_GROUP))
    }

    /// Returns the requester's name, sanitized for use in messages.
    pub fn display_requester(&self) -> String {
        match self.requesting_node_name() {
            Some(node) => format!("node {}", sanitize_for_display(node)),
            None => sanitize_for_display(&self.username),
        }
    }

    /// Validates the request and returns the name of the node that the certificate is for.
    ///
    /// # Errors
    ///
    /// Returns the reason why the request must not be approved.
    pub fn validate_serving_csr(
        &self,
        cluster: &CsrValidationContext<'_>,
    ) -> Result<&str, CsrRejection> {
        let Some(name) = self.requesting_node_name() else {
            return reject_permanently("the certificate requester is not a node");
        };
        let requested = match &self.asks {
            Probe::Seen(requested) => requested,
            Probe::Unreadable(why) => return reject_permanently(why),
            Probe::Absent => {
                return reject_permanently("the CSR object contains no certificate request");
            }
        };
        self.validate_form(requested)?;
        let Some(node) = cluster.find_node(name) else {
            return reject_for_now("the requesting node does not exist");
        };
        for dns in &requested.dns {
            validate_dns_name(cluster, node, dns)?;
        }
        for ip in &requested.ips {
            validate_ip_address(cluster, node, *ip)?;
        }
        Ok(name)
    }

    // Runs the checks that do not depend on the Node object: subject, key usages and presence of
    // names.
    fn validate_form(&self, requested: &CsrFacts) -> Result<(), CsrRejection> {
        if requested.common_names != [self.username.as_str()]
            || requested.organizations != [NODES_GROUP]
        {
            let all = |values: &[String]| {
                let values: Vec<_> = values
                    .iter()
                    .map(|value| sanitize_for_display(value))
                    .collect();
                sanitize_for_display(&values.join(" and "))
            };
            return reject_permanently(format!(
                "the requested subject is CN {}, O {}, but must be CN {}, O {NODES_GROUP}",
                all(&requested.common_names),
                all(&requested.organizations),
                sanitize_for_display(&self.username)
            ));
        }
        let mut usages = self.usages.iter();
        if let Some(other) = usages
            .find(|usage| !REQUIRED_USAGES.contains(&usage.as_str()) && *usage != OPTIONAL_USAGE)
        {
            return reject_permanently(format!(
                "the requested key usage is not allowed: {}",
                sanitize_for_display(other)
            ));
        }
        let is_missing = |usage: &&str| !self.usages.iter().any(|given| given == usage);
        if let Some(missing) = REQUIRED_USAGES.into_iter().find(is_missing) {
            return reject_permanently(format!(
                "the request lacks a required key usage: {missing}"
            ));
        }
        if requested.dns.is_empty() && requested.ips.is_empty() {
            return reject_permanently("the request contains no DNS name and no IP address");
        }
        Ok(())
    }
}

fn validate_dns_name(
    cluster: &CsrValidationContext<'_>,
    node: &KnownNode<'_>,
    dns: &str,
) -> Result<(), CsrRejection> {
    // TLS clients compare DNS names case-insensitively.
    let name = dns.to_ascii_lowercase();
    if !is_plain_hostname(&name) {
        return reject_permanently(format!(
            "the requested name {} is not a plain host name",
            sanitize_for_display(dns)
        ));
    }
    let is_node_name = name == node.name;
    if !is_node_name && !node.known_by.names.contains(&name) {
        return reject_for_now(format!(
            "the requested name {} does not belong to the requesting node",
            sanitize_for_display(dns)
        ));
    }
    if cluster.is_reserved_name(node, &name) {
        return reject_for_now(format!(
            "the requested name {} is reserved for the cluster",
            sanitize_for_display(dns)
        ));
    }
    let claims = |other: &KnownNode<'_>| other.name == name || other.known_by.names.contains(&name);
    match cluster.conflicting_node(node, is_node_name, claims) {
        Some(other) => reject_for_now(format!(
            "the requested name {} also belongs to node {other}",
            sanitize_for_display(dns)
        )),
        None => Ok(()),
    }
}

fn validate_ip_address(
    cluster: &CsrValidationContext<'_>,
    node: &KnownNode<'_>,
    ip: IpAddr,
) -> Result<(), CsrRejection> {
    if !node.known_by.addresses.contains(&ip) {
        return reject_for_now(format!(
            "the requested address {ip} does not belong to the requesting node"
        ));
    }
    if cluster.is_reserved_address(node, ip) {
        return reject_for_now(format!(
            "the requested address {ip} is reserved for the cluster"
        ));
    }
    let claims = |other: &KnownNode<'_>| other.known_by.addresses.contains(&ip);
    match cluster.conflicting_node(node, false, claims) {
        Some(other) => reject_for_now(format!(
            "the requested address {ip} also belongs to node {other}"
        )),
        None => Ok(()),
    }
}

// Whether the name is a plain host name. Wildcards are rejected because they match other names, and
// IP addresses because some clients match an address against DNS names.
fn is_plain_hostname(name: &str) -> bool {
    let label = |label: &str| {
        let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        !label.is_empty() && label.chars().all(allowed)
    };
    name.parse::<IpAddr>().is_err() && name.split('.').all(label)
}

/// Makes untrusted text safe for a terminal by replacing control characters and truncating it.
pub fn sanitize_for_display(text: &str) -> String {
    let mut out: String = text
        .chars()
        .take(MAX_DISPLAY_CHARS)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    if text.chars().nth(MAX_DISPLAY_CHARS).is_some() {
        out.push('…');
    }
    out
}

#[cfg(test)]
mod tests;
