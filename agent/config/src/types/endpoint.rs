//! Parses the `host:port` endpoint of the Kubernetes API.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use super::check_dns_subdomain;
use crate::problem::ValueError;

/// The endpoint of the Kubernetes API: a DNS name or IP address, and a port.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Endpoint {
    host: String,
    port: u16,
}

impl Endpoint {
    /// The Kubernetes API port that is used if the config specifies none.
    pub const DEFAULT_KUBERNETES_API_PORT: u16 = 6443;

    /// Returns the DNS name or IP address. An IPv6 address has no brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the host as an IP address, or `None` if the host is a DNS name.
    #[must_use]
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Returns `https://host:port`, the form used in a kubeconfig.
    #[must_use]
    pub fn url(&self) -> String {
        format!("https://{self}")
    }
}

impl FromStr for Endpoint {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        const FORMAT_HINT: &str = "write host:port, for example 10.0.2.15:6443 or [fd00::1]:6443";
        if text.contains("://") || text.contains('/') {
            let hint = hint_for_url(text).unwrap_or_else(|| FORMAT_HINT.to_owned());
            return Err(ValueError::new("must be host:port, not a URL").with_hint(hint));
        }
        let (host, port) = if let Some(rest) = text.strip_prefix('[') {
            let (host, after) = rest.split_once(']').ok_or_else(|| {
                ValueError::new("has no closing bracket after the IPv6 address")
                    .with_hint(FORMAT_HINT)
            })?;
            host.parse::<Ipv6Addr>().map_err(|_| {
                ValueError::new("must have a valid IPv6 address between the brackets")
                    .with_hint(FORMAT_HINT)
            })?;
            match after.strip_prefix(':') {
                Some(port) => (host, Some(port)),
                None if after.is_empty() => (host, None),
                None => {
                    return Err(
                        ValueError::new("must have the form host:port").with_hint(FORMAT_HINT)
                    );
                }
            }
        } else if text.parse::<Ipv6Addr>().is_ok() {
            // Ambiguous: the last group could be part of the address or the port.
            if text.ends_with(":6443") {
                return Err(
                    ValueError::new("is an IPv6 address without brackets").with_hint(FORMAT_HINT)
                );
            }
            (text, None)
        } else {
            match text.split_once(':') {
                Some((host, port)) => (host, Some(port)),
                None => (text, None),
            }
        };
        let port = match port {
            None => Self::DEFAULT_KUBERNETES_API_PORT,
            Some(port) => port
                .parse()
                .ok()
                .filter(|number| *number > 0 && port.bytes().all(|byte| byte.is_ascii_digit()))
                .ok_or_else(|| {
                    ValueError::new("has an invalid port")
                        .with_hint("use a port between 1 and 65535")
                })?,
        };
        let host = match host.parse::<IpAddr>() {
            Ok(IpAddr::V6(ip)) if ip.to_ipv4_mapped().is_some() => {
                return Err(ValueError::new("must not be an IPv4-mapped IPv6 address")
                    .with_hint(FORMAT_HINT));
            }
            Ok(ip) if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST => {
                return Err(ValueError::new(
                    "must not be an unspecified, multicast or broadcast address",
                )
                .with_hint(FORMAT_HINT));
            }
            Ok(ip) => ip.to_string(),
            Err(_) if looks_like_ipv4(host) => {
                return Err(ValueError::new("is not a valid IPv4 address").with_hint(FORMAT_HINT));
            }
            Err(_) => {
                check_dns_subdomain(host).map_err(|error| {
                    ValueError::new(format!("has a hostname that {}", error.message))
                        .with_hint(FORMAT_HINT)
                })?;
                host.to_owned()
            }
        };
        Ok(Self { host, port })
    }
}

/// Returns a hint that shows how to write `url` as `host:port`, or `None` if the URL cannot be
/// converted.
fn hint_for_url(url: &str) -> Option<String> {
    let rest = url
        .strip_prefix("https://")
        .or_else(|| url.strip_prefix("http://"));
    let rest = rest.unwrap_or(url).trim_end_matches('/');
    if rest.contains('/') {
        return None;
    }
    let endpoint = rest.parse::<Endpoint>().ok()?;
    let has_port = rest.ends_with(&format!(":{}", endpoint.port));
    Some(if has_port {
        format!("write {endpoint} instead")
    } else {
        format!(
            "write the endpoint as {endpoint}, or use port 443 if the URL refers to the default HTTPS port"
        )
    })
}

/// Whether `host` is dotted and ends in a number. No top-level domain is numeric, so this indicates
/// a mistyped IPv4 address.
pub(super) fn looks_like_ipv4(host: &str) -> bool {
    host.rsplit('.')
        .next()
        .is_some_and(|last| !last.is_empty() && last.bytes().all(|byte| byte.is_ascii_digit()))
        && host.contains('.')
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}
