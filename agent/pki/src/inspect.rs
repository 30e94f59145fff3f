//! Parses certificates and checks their issuer and private key.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest;
use data_encoding::HEXLOWER;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::x509::AttributeTypeAndValue;

use crate::{PkiError, Secret, TlsUsage, key};

/// The fields of an X.509 certificate that the agent bases its decisions on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateFacts {
    /// The subject's common name (CN). Empty if the subject has none.
    pub common_name: String,
    /// The subject's organization (O) values.
    pub organizations: Vec<String>,
    /// The DNS names among the subject alternative names.
    pub dns: BTreeSet<String>,
    /// The IP addresses among the subject alternative names.
    pub ips: BTreeSet<IpAddr>,
    /// The certificate's extended key usage for TLS. `None` for a CA.
    pub usage: Option<TlsUsage>,
    /// The start of the validity period, in Unix seconds.
    pub not_before: i64,
    /// The end of the validity period, in Unix seconds.
    pub not_after: i64,
    /// Whether the certificate is a CA certificate.
    pub is_ca: bool,
    /// The SHA-256 of the public key in hexadecimal, as used by kubeadm's
    /// `--discovery-token-ca-cert-hash`.
    pub spki_sha256: String,
    /// The issuer's common name (CN). Empty if the issuer has none.
    pub issuer_common_name: String,
    /// The certificate's serial number, in hexadecimal.
    pub serial: String,
    /// The identifier of the key that signed the certificate, in hexadecimal.
    pub authority_key_id: Option<String>,
    /// The identifier of the certificate's own key, in hexadecimal.
    pub subject_key_id: Option<String>,
}

/// The algorithm and key usages of a certificate's public key. They are informational; no decision
/// depends on them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateKeyInfo {
    /// OpenSSL's name for the key's algorithm, such as `id-ecPublicKey`, or the object identifier
    /// if the algorithm is unknown.
    pub algorithm: String,
    /// The RFC 5280 names of the key usages, in bit order.
    pub usages: Vec<String>,
}

/// Returns the key algorithm and key usages of the first certificate in the PEM text.
///
/// # Errors
///
/// Fails in the same cases as [`inspect_certificate`].
pub fn inspect_certificate_key(pem: &str) -> Result<CertificateKeyInfo, PkiError> {
    const KEY_USAGE_NAMES: [&str; 9] = [
        "digitalSignature",
        "contentCommitment",
        "keyEncipherment",
        "dataEncipherment",
        "keyAgreement",
        "keyCertSign",
        "cRLSign",
        "encipherOnly",
        "decipherOnly",
    ];
    const ALGORITHMS: [(&str, &str); 3] = [
        ("1.2.840.10045.2.1", "id-ecPublicKey"),
        ("1.2.840.113549.1.1.1", "rsaEncryption"),
        ("1.3.101.112", "ED25519"),
    ];
    let der = first_certificate_der(pem)?;
    let certificate = parse_certificate_der(&der)?;
    let flags = match certificate.key_usage() {
        Ok(usage) => usage.map_or(0, |usage| usage.value.flags),
        Err(error) => {
            return Err(PkiError::Certificate {
                problem: error.to_string(),
            });
        }
    };
    let id = certificate.public_key().algorithm.algorithm.to_id_string();
    let known = ALGORITHMS.iter().find(|(known, _)| *known == id);
    Ok(CertificateKeyInfo {
        algorithm: known.map_or(id.clone(), |(_, name)| (*name).to_owned()),
        usages: (0..9_u16)
            .zip(KEY_USAGE_NAMES)
            .filter(|(bit, _)| flags & (1 << bit) != 0)
            .map(|(_, name)| name.to_owned())
            .collect(),
    })
}

/// Parses the first certificate in the PEM text.
///
/// # Errors
///
/// Fails if the text has no certificate or the certificate is malformed. No input causes a panic.
pub fn inspect_certificate(pem: &str) -> Result<CertificateFacts, PkiError> {
    extract_facts(&parse_certificate_der(&first_certificate_der(pem)?)?)
}

/// Whether the first certificate in the PEM text is within its validity period at `now`.
#[must_use]
pub fn is_within_validity_period(pem: &str, now: SystemTime) -> bool {
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    inspect_certificate(pem).is_ok_and(|facts| facts.not_before <= now && now < facts.not_after)
}

/// Parses a DER-encoded certificate, as received in a TLS handshake.
///
/// # Errors
///
/// Fails if the certificate is malformed. No input causes a panic.
pub fn inspect_certificate_der(der: &[u8]) -> Result<CertificateFacts, PkiError> {
    extract_facts(&parse_certificate_der(der)?)
}

/// Returns a certificate's common name and its whole DER-encoded subject, in the form that
/// certificates and signatures use to refer to it.
#[must_use]
pub fn certificate_subject(der: &[u8]) -> Option<(String, Vec<u8>)> {
    let certificate = parse_certificate_der(der).ok()?;
    let name = certificate.subject();
    Some((
        attribute_text(name.iter_common_name().next()),
        name.as_raw().to_vec(),
    ))
}

/// Whether the CA in `ca_pem` issued the certificate: the issuer name must match and the signature
/// must be valid.
///
/// Validity dates are not checked.
#[must_use]
pub fn is_issued_by(certificate_pem: &str, ca_pem: &str) -> bool {
    let (Ok(leaf), Ok(ca)) = (
        first_certificate_der(certificate_pem),
        first_certificate_der(ca_pem),
    ) else {
        return false;
    };
    let (Ok(leaf), Ok(ca)) = (parse_certificate_der(&leaf), parse_certificate_der(&ca)) else {
        return false;
    };
    ca.is_ca()
        && leaf.issuer().as_raw() == ca.subject().as_raw()
        && leaf.verify_signature(Some(ca.public_key())).is_ok()
}

/// Whether `key` is the private key for the certificate's public key.
#[must_use]
pub fn key_matches_certificate(certificate_pem: &str, key: &Secret) -> bool {
    let Ok(der) = first_certificate_der(certificate_pem) else {
        return false;
    };
    let (Ok(certificate), Ok(pair)) = (parse_certificate_der(&der), key::from_pem(key)) else {
        return false;
    };
    certificate.public_key().subject_public_key.data.as_ref() == pair.public_key_raw()
}

pub(crate) fn first_certificate_der(pem: &str) -> Result<CertificateDer<'static>, PkiError> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| PkiError::Pem {
        what: "a certificate",
        problem: error.to_string(),
    })
}

pub(crate) fn parse_certificate_der(der: &[u8]) -> Result<X509Certificate<'_>, PkiError> {
    let refuse = |problem: String| PkiError::Certificate { problem };
    let (rest, certificate) =
        x509_parser::parse_x509_certificate(der).map_err(|error| refuse(error.to_string()))?;
    if !rest.is_empty() {
        return Err(refuse(
            "unexpected bytes after the end of the certificate".to_owned(),
        ));
    }
    Ok(certificate)
}

pub(crate) fn extract_facts(
    certificate: &X509Certificate<'_>,
) -> Result<CertificateFacts, PkiError> {
    let mut facts = CertificateFacts {
        common_name: attribute_text(certificate.subject().iter_common_name().next()),
        organizations: certificate
            .subject()
            .iter_organization()
            .map(|organization| attribute_text(Some(organization)))
            .collect(),
        dns: BTreeSet::new(),
        ips: BTreeSet::new(),
        usage: None,
        not_before: certificate.validity().not_before.timestamp(),
        not_after: certificate.validity().not_after.timestamp(),
        is_ca: certificate.is_ca(),
        spki_sha256: sha256_hex(certificate.public_key().raw),
        issuer_common_name: attribute_text(certificate.issuer().iter_common_name().next()),
        serial: HEXLOWER.encode(certificate.raw_serial()),
        authority_key_id: None,
        subject_key_id: None,
    };
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(names) => {
                names
                    .general_names
                    .iter()
                    .for_each(|name| add_name(&mut facts, name));
            }
            ParsedExtension::ExtendedKeyUsage(usage) => {
                facts.usage = match (usage.server_auth, usage.client_auth) {
                    (true, true) => Some(TlsUsage::Both),
                    (true, false) => Some(TlsUsage::Server),
                    (false, true) => Some(TlsUsage::Client),
                    (false, false) => None,
                };
            }
            ParsedExtension::AuthorityKeyIdentifier(id) => {
                facts.authority_key_id = id.key_identifier.as_ref().map(|id| HEXLOWER.encode(id.0));
            }
            ParsedExtension::SubjectKeyIdentifier(id) => {
                facts.subject_key_id = Some(HEXLOWER.encode(id.0));
            }
            // A malformed extension could hide names or usages, so it must not be treated as
            // absent.
            ParsedExtension::ParseError { .. } => {
                let problem = format!("certificate extension {} is malformed", extension.oid);
                return Err(PkiError::Certificate { problem });
            }
            _ => {}
        }
    }
    Ok(facts)
}

fn add_name(facts: &mut CertificateFacts, name: &GeneralName<'_>) {
    match name {
        GeneralName::DNSName(name) => {
            facts.dns.insert((*name).to_owned());
        }
        GeneralName::IPAddress(bytes) => {
            if let Ok(v4) = <[u8; 4]>::try_from(*bytes) {
                facts.ips.insert(IpAddr::from(v4));
            } else if let Ok(v6) = <[u8; 16]>::try_from(*bytes) {
                facts.ips.insert(IpAddr::from(v6));
            }
        }
        _ => {}
    }
}

pub(crate) fn attribute_text(attribute: Option<&AttributeTypeAndValue<'_>>) -> String {
    attribute
        .and_then(|attribute| attribute.as_str().ok())
        .unwrap_or_default()
        .to_owned()
}

pub(crate) fn sha256_hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, bytes).as_ref())
}
