//! Parses subject alternative names (SANs) for certificates.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use super::{check_dns_subdomain, endpoint::looks_like_ipv4};
use crate::problem::ValueError;

/// A subject alternative name (SAN) of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SubjectAltName {
    /// A DNS name, which may start with the wildcard `*.`.
    Dns(String),
    Ip(IpAddr),
}

impl FromStr for SubjectAltName {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        const FORMAT_HINT: &str =
            "write the certificate SAN as a DNS name or an IP address, without a port";
        if let Ok(ip) = text.parse() {
            return Ok(Self::Ip(ip));
        }
        if text.contains("://") {
            return Err(
                ValueError::new("must be a DNS name or IP address, not a URL").with_hint(
                    "write only the hostname as the certificate SAN, without https:// and the port",
                ),
            );
        }
        let name = text.strip_prefix("*.").unwrap_or(text);
        if looks_like_ipv4(name) {
            return Err(ValueError::new("is not a valid IPv4 address").with_hint(FORMAT_HINT));
        }
        check_dns_subdomain(name).map_err(|error| {
            ValueError::new(error.message)
                .with_hint(error.hint.unwrap_or_else(|| FORMAT_HINT.to_owned()))
        })?;
        Ok(Self::Dns(text.to_owned()))
    }
}

impl fmt::Display for SubjectAltName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dns(name) => f.write_str(name),
            Self::Ip(ip) => ip.fmt(f),
        }
    }
}
