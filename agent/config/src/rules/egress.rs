//! Validates the trusted CAs, the release signing keys, the registry TLS settings and the HTTP
//! proxy.

use std::collections::BTreeMap;

use super::runtime::check_registry_host;
use crate::document::{OutgoingProxySection, RegistrySection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{OutgoingProxy, RegistryTlsSettings};

const PEM_HINT: &str = "write the certificate as a YAML block after \"|\", including its BEGIN and END CERTIFICATE lines";

pub(super) fn validate_trusted_cas(
    texts: Vec<String>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<String> {
    for (index, text) in texts.iter().enumerate() {
        if let Err(error) = check_ca_bundle(text) {
            report.reject_value(&at.index(index), error);
        }
    }
    texts
}

/// Checks that `text` is an Ed25519 public key in PEM, for verifying OS releases.
pub(super) fn check_release_public_key(text: &str) -> Result<(), ValueError> {
    if text.contains("PRIVATE KEY") {
        return Err(ValueError::new(
            "a release verification key must be a public key, not a private key",
        )
        .with_hint("extract the public key with: openssl pkey -pubout"));
    }
    let read = machine_pki::ReleasePublicKeys::from_pem(text.as_bytes());
    read.map(drop).map_err(|_| {
        ValueError::new("the release verification key is not an Ed25519 public key in PEM")
            .with_hint(
                "use the output of openssl pkey -pubout, starting at -----BEGIN PUBLIC KEY-----",
            )
    })
}

/// Checks that `text` has one or more PEM certificates. Their issuers are not checked, because
/// company PKIs vary widely.
pub(super) fn check_ca_bundle(text: &str) -> Result<(), ValueError> {
    if text.contains("PRIVATE KEY") {
        return Err(
            ValueError::new("the CA certificate bundle must not contain a private key")
                .with_hint("include only the certificate, without its private key"),
        );
    }
    let starts = text.match_indices("-----BEGIN CERTIFICATE-----");
    let mut parts = starts
        .map(|(at, _)| text.get(at..).unwrap_or_default())
        .peekable();
    if parts.peek().is_none() {
        return Err(ValueError::new("is not a PEM certificate").with_hint(PEM_HINT));
    }
    for part in parts {
        let end = part.find("-----END CERTIFICATE-----").map(|end| end + 25);
        let one = end.and_then(|end| part.get(..end)).unwrap_or_default();
        if machine_pki::inspect_certificate(&format!("{one}\n")).is_err() {
            return Err(ValueError::new("is not a PEM certificate").with_hint(PEM_HINT));
        }
    }
    Ok(())
}

pub(super) fn validate_registry_tls(
    sections: BTreeMap<String, RegistrySection>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> BTreeMap<String, RegistryTlsSettings> {
    let mut registries = BTreeMap::new();
    for (host, section) in sections {
        let at = at.key(&host);
        if let Err(error) = check_registry_host(&host) {
            report.reject_key(&at, error);
        }
        if let Some(Err(error)) = section.ca.as_deref().map(check_ca_bundle) {
            report.reject_value(&at.key("ca"), error);
        }
        let registry = RegistryTlsSettings {
            ca: section.ca,
            skip_verify: section.insecure_skip_verify,
        };
        registries.insert(host, registry);
    }
    registries
}

pub(super) fn validate_proxy(
    section: OutgoingProxySection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<OutgoingProxy> {
    let OutgoingProxySection {
        https,
        http,
        exceptions,
    } = section;
    for (name, url) in [("https", &https), ("http", &http)] {
        if let Err(error) = check_proxy_url(url) {
            report.reject_value(&at.key(name), error);
        }
    }
    if https.is_empty() && http.is_empty() {
        report.reject_value(
            at,
            ValueError::new("has no proxy URL")
                .with_hint("set a URL, for example https: http://proxy.example:3128"),
        );
        return None;
    }
    for (index, exception) in exceptions.iter().enumerate() {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-:/[]*_".contains(&byte);
        if exception.is_empty() || !exception.bytes().all(allowed) {
            let error = ValueError::new(
                "the proxy exception is not a valid host, domain, address or subnet",
            );
            report.reject_value(
                &at.key("exceptions").index(index),
                error.with_hint(
                    "write one proxy exception per entry, such as .corp.example or 192.0.2.0/24",
                ),
            );
        } else if !is_valid_no_proxy_entry(exception) {
            let error = ValueError::new(
                "the proxy exception would never match: a subnet must be valid CIDR, and * is allowed only alone or before a domain",
            );
            report.reject_unless_stored_config(
                &at.key("exceptions").index(index),
                error.with_hint(
                    "to bypass the proxy for a range of addresses, use a subnet such as \
                     192.168.0.0/16",
                ),
            );
        }
    }
    let other = |one: &String, other: &String| {
        if one.is_empty() {
            other.clone()
        } else {
            one.clone()
        }
    };
    Some(OutgoingProxy {
        http: other(&http, &https),
        https: other(&https, &http),
        exceptions,
    })
}

/// Whether Go programs understand this `NO_PROXY` entry.
fn is_valid_no_proxy_entry(exception: &str) -> bool {
    let name = exception.strip_prefix("*.").unwrap_or(exception);
    if exception.contains('/') {
        exception.parse::<ipnet::IpNet>().is_ok()
    } else {
        exception == "*" || !name.contains('*')
    }
}

/// Checks a proxy URL. Errors never quote the URL, because it may contain a password.
fn check_proxy_url(url: &str) -> Result<(), ValueError> {
    if url.is_empty() {
        return Ok(());
    }
    let rest = ["http://", "https://", "socks5://"]
        .iter()
        .find_map(|scheme| url.strip_prefix(scheme));
    let Some(rest) = rest.map(|rest| rest.trim_end_matches('/')) else {
        return Err(ValueError::new("is not a valid proxy URL")
            .with_hint("write the URL as http://HOST:PORT"));
    };
    if rest.contains('@') {
        return Err(
            ValueError::new("the proxy URL must not contain credentials")
                .with_hint("put the proxy credentials under proxy in the ClusterSecrets"),
        );
    }
    check_registry_host(rest).map_err(|_| {
        ValueError::new("is not a valid proxy URL").with_hint("write the URL as http://HOST:PORT")
    })
}
