//! Types that describe a leaf certificate to be issued. Callers decide which certificates a node
//! needs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Secret;

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// The validity periods of the certificates that the agent creates. As in kubeadm, a year is 365
/// days.
#[derive(Debug, Clone, Copy)]
pub struct CertificateLifetime;

impl CertificateLifetime {
    /// The validity period of every CA: 10 years.
    pub const CA: Duration = Duration::from_secs(10 * 365 * SECONDS_PER_DAY);
    /// The validity period of leaf certificates for Kubernetes and etcd: 1 year.
    pub const LEAF: Duration = Duration::from_secs(365 * SECONDS_PER_DAY);
    /// The validity period of the machine API's certificate: 24 hours, so that a stolen certificate
    /// soon expires.
    pub const MACHINE_API: Duration = Duration::from_secs(SECONDS_PER_DAY);
    /// How far every certificate is backdated, to allow for peers whose clock is slightly behind.
    pub const CLOCK_SKEW_BACKDATE: Duration = Duration::from_secs(5 * 60);
}

/// Whether a certificate may authenticate a TLS server, a TLS client or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsUsage {
    /// The certificate authenticates a server (`serverAuth`).
    Server,
    /// The certificate authenticates a client (`clientAuth`).
    Client,
    /// The certificate authenticates both a server and a client (`serverAuth` and `clientAuth`).
    Both,
}

impl TlsUsage {
    /// Whether a certificate with this usage allows everything that `wanted` allows.
    #[must_use]
    pub fn covers(self, wanted: Self) -> bool {
        self == wanted || self == Self::Both
    }
}

/// The desired contents of a leaf certificate, apart from its key and issuer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeafCertificateSpec {
    /// The subject's common name (CN).
    pub common_name: String,
    /// The subject's organization (O), which Kubernetes reads as a group.
    ///
    /// At most one is allowed. No certificate needs two, and a second one is rejected rather than
    /// silently dropped.
    pub organizations: Vec<String>,
    /// Whether the certificate is for a TLS server, a client or both.
    pub usage: TlsUsage,
    /// The DNS names to include as subject alternative names.
    pub dns: BTreeSet<String>,
    /// The IP addresses to include as subject alternative names.
    pub ips: BTreeSet<IpAddr>,
    /// How long the certificate is valid after it is issued. It expires earlier if the CA does.
    pub lifetime: Duration,
}

/// A newly issued leaf certificate and its private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedCertificate {
    /// The certificate in PEM format.
    pub certificate_pem: String,
    /// The private key in PKCS#8 PEM format.
    pub key: Secret,
}
