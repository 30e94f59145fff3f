//! Validates the trusted CAs, the release signing keys, the registry TLS settings and the HTTP
//! proxy.

use std::collections::BTreeMap;

use super::runtime::registry_host;
use crate::document::{OutgoingProxySection, RegistrySection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{OutgoingProxy, Registry};

const PEM: &str = "write the certificate as a YAML block after \"|\", including its BEGIN and END CERTIFICATE lines";

pub(super) fn authorities(texts: Vec<String>, at: &Path, report: &mut Report<'_>) -> Vec<String> {
    for (index, text) in texts.iter().enumerate() {
        if let Err(fault) = authority(text) {
            report.value(&at.index(index), fault);
        }
    }
    texts
}

/// Checks that `text` is an Ed25519 public key in PEM, for verifying OS releases.
pub(super) fn release_key(text: &str) -> Result<(), Fault> {
    if text.contains("PRIVATE KEY") {
        return Err(
            Fault::new("must not contain a private key").hint("extract the public key with: openssl pkey -pubout")
        );
    }
    let read = machine_pki::PublicKeys::read(text.as_bytes());
    read.map(drop).map_err(|_| {
        Fault::new("is not an Ed25519 public key in PEM")
            .hint("use the output of openssl pkey -pubout, starting at -----BEGIN PUBLIC KEY-----")
    })
}

/// Checks that `text` has one or more PEM certificates. Their issuers are not checked, because
/// company PKIs vary widely.
pub(super) fn authority(text: &str) -> Result<(), Fault> {
    if text.contains("PRIVATE KEY") {
        return Err(Fault::new("must not contain a private key").hint("include only the certificate"));
    }
    let begins = text.match_indices("-----BEGIN CERTIFICATE-----");
    let mut parts = begins
        .map(|(at, _)| text.get(at..).unwrap_or_default())
        .peekable();
    if parts.peek().is_none() {
        return Err(Fault::new("is not a PEM certificate").hint(PEM));
    }
    for part in parts {
        let end = part.find("-----END CERTIFICATE-----").map(|end| end + 25);
        let one = end.and_then(|end| part.get(..end)).unwrap_or_default();
        if machine_pki::inspect(&format!("{one}\n")).is_err() {
            return Err(Fault::new("is not a PEM certificate").hint(PEM));
        }
    }
    Ok(())
}

pub(super) fn registries(
    sections: BTreeMap<String, RegistrySection>,
    at: &Path,
    report: &mut Report<'_>,
) -> BTreeMap<String, Registry> {
    let mut registries = BTreeMap::new();
    for (host, section) in sections {
        let at = at.key(&host);
        if let Err(fault) = registry_host(&host) {
            report.key(&at, fault);
        }
        if let Some(Err(fault)) = section.ca.as_deref().map(authority) {
            report.value(&at.key("ca"), fault);
        }
        let registry = Registry {
            ca: section.ca,
            skip_verify: section.insecure_skip_verify,
        };
        registries.insert(host, registry);
    }
    registries
}

pub(super) fn proxy(
    section: OutgoingProxySection,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<OutgoingProxy> {
    let OutgoingProxySection {
        https,
        http,
        exceptions,
    } = section;
    for (name, url) in [("https", &https), ("http", &http)] {
        if let Err(fault) = proxy_url(url) {
            report.value(&at.key(name), fault);
        }
    }
    if https.is_empty() && http.is_empty() {
        report.value(
            at,
            Fault::new("has no proxy URL").hint("set a URL, for example https: http://proxy.example:3128"),
        );
        return None;
    }
    for (index, exception) in exceptions.iter().enumerate() {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-:/[]*_".contains(&byte);
        if exception.is_empty() || !exception.bytes().all(allowed) {
            let fault = Fault::new("is not a valid host, domain, address or subnet");
            report.value(
                &at.key("exceptions").index(index),
                fault.hint("write one value per entry, such as .corp.example or 192.0.2.0/24"),
            );
        } else if !is_heeded(exception) {
            let fault = Fault::new("would never match: a subnet must be valid CIDR, and * is allowed only alone or before a domain");
            report.later(
                &at.key("exceptions").index(index),
                fault.hint("for a range of addresses, use a subnet such as 192.168.0.0/16"),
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
fn is_heeded(exception: &str) -> bool {
    let name = exception.strip_prefix("*.").unwrap_or(exception);
    if exception.contains('/') {
        exception.parse::<ipnet::IpNet>().is_ok()
    } else {
        exception == "*" || !name.contains('*')
    }
}

/// Checks a proxy URL. Errors never quote the URL, because it may contain a password.
fn proxy_url(url: &str) -> Result<(), Fault> {
    if url.is_empty() {
        return Ok(());
    }
    let rest = ["http://", "https://", "socks5://"]
        .iter()
        .find_map(|scheme| url.strip_prefix(scheme));
    let Some(rest) = rest.map(|rest| rest.trim_end_matches('/')) else {
        return Err(Fault::new("is not a valid proxy URL").hint("write the URL as http://HOST:PORT"));
    };
    if rest.contains('@') {
        return Err(
            Fault::new("the URL must not contain credentials").hint("put the credentials in proxy in the ClusterSecrets")
        );
    }
    registry_host(rest)
        .map_err(|_| Fault::new("is not a valid proxy URL").hint("write the URL as http://HOST:PORT"))
}
