//! Parses certificate signing requests (CSRs) strictly. The signer parses the same bytes with
//! different software, so anything that two parsers could read differently is rejected. Alternative
//! names are trusted only if encoding them again gives the same bytes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use data_encoding::BASE64;
use rustls_pki_types::CertificateSigningRequestDer;
use rustls_pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::{ParsedCriAttribute, X509CriAttribute};
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;

use crate::PkiError;
use crate::inspect::attribute_text;

const TAG_SEQUENCE: u8 = 0x30;
const TAG_SET: u8 = 0x31;
const TAG_OCTET_STRING: u8 = 0x04;
const TAG_DNS_NAME: u8 = 0x82;
const TAG_IP_ADDRESS: u8 = 0x87;
/// The DER encoding of the object identifier of the subject alternative name extension, 2.5.29.17.
const SUBJECT_ALT_NAME_OID: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x11];

/// The subject and alternative names that a certificate signing request asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsrFacts {
    /// The subject's common name (CN) values.
    pub common_names: Vec<String>,
    /// The subject's organization (O) values.
    pub organizations: Vec<String>,
    /// The requested DNS names, exactly as written in the request.
    pub dns: BTreeSet<String>,
    /// The requested IP addresses. IPv4-mapped IPv6 addresses are converted to IPv4.
    pub ips: BTreeSet<IpAddr>,
}

/// Parses a certificate signing request and verifies its self-signature. The request may contain
/// only a subject of CN and O, DNS names and IP addresses.
///
/// # Errors
///
/// Fails if the request is invalid, asks for anything else, or is ambiguous. No input causes a
/// panic.
pub fn inspect_csr(pem: &str) -> Result<CsrFacts, PkiError> {
    let der = CertificateSigningRequestDer::from_pem_slice(pem.as_bytes())
        .map_err(|error| invalid_csr(error.to_string()))?;
    if pem.trim_end() != encode_pem(&der) {
        return Err(invalid_csr(
            "the CSR is not a single PEM block in canonical form",
        ));
    }
    let (rest, request) =
        X509CertificationRequest::from_der(&der).map_err(|error| invalid_csr(error.to_string()))?;
    if !rest.is_empty() {
        return Err(invalid_csr("unexpected bytes after the end of the request"));
    }
    request
        .verify_signature()
        .map_err(|error| invalid_csr(error.to_string()))?;
    let info = &request.certification_request_info;
    let subject = &info.subject;
    let mut facts = CsrFacts {
        common_names: subject
            .iter_common_name()
            .map(|n| attribute_text(Some(n)))
            .collect(),
        organizations: subject
            .iter_organization()
            .map(|n| attribute_text(Some(n)))
            .collect(),
        ..CsrFacts::default()
    };
    let known = facts.common_names.len() + facts.organizations.len();
    if subject.iter_attributes().count() != known {
        return Err(invalid_csr(
            "the request's subject has attributes other than CN and O, which are not allowed",
        ));
    }
    match info.attributes() {
        [] => {}
        [attribute] => facts.add_alt_names(attribute)?,
        _ => {
            return Err(invalid_csr(
                "the CSR has more than one attribute, but only an extension request is allowed",
            ));
        }
    }
    Ok(facts)
}

impl CsrFacts {
    fn add_alt_names(&mut self, attribute: &X509CriAttribute<'_>) -> Result<(), PkiError> {
        let ParsedCriAttribute::ExtensionRequest(requested) = attribute.parsed_attribute() else {
            return Err(invalid_csr(
                "the CSR has an attribute that is not an extension request",
            ));
        };
        let [extension] = requested.extensions.as_slice() else {
            return Err(invalid_csr(
                "the request must have exactly one extension, the subject alternative names",
            ));
        };
        let ParsedExtension::SubjectAlternativeName(all) = extension.parsed_extension() else {
            return Err(invalid_csr(format!(
                "the request asks for the unsupported extension {}",
                extension.oid
            )));
        };
        let mut names = Vec::new();
        for name in &all.general_names {
            match name {
                GeneralName::DNSName(name) => {
                    names.extend(encode_der(TAG_DNS_NAME, name.as_bytes()));
                    self.dns.insert((*name).to_owned());
                }
                GeneralName::IPAddress(bytes) => {
                    names.extend(encode_der(TAG_IP_ADDRESS, bytes));
                    self.ips.insert(parse_ip_address(bytes)?);
                }
                _ => {
                    let why = "the request has alternative names that are neither DNS names nor IP addresses";
                    return Err(invalid_csr(why));
                }
            }
        }
        let value = encode_der(TAG_OCTET_STRING, &encode_der(TAG_SEQUENCE, &names));
        let extension = encode_der(TAG_SEQUENCE, &[&SUBJECT_ALT_NAME_OID[..], &value].concat());
        if encode_der(TAG_SET, &encode_der(TAG_SEQUENCE, &extension)) == attribute.value {
            Ok(())
        } else {
            Err(invalid_csr(
                "the CSR's subject alternative names are not in canonical DER encoding",
            ))
        }
    }
}

fn invalid_csr(problem: impl Into<String>) -> PkiError {
    PkiError::InvalidCsr {
        problem: problem.into(),
    }
}

// TLS clients treat an IPv4 address and its IPv4-mapped IPv6 form as equal, so normalize it.
fn parse_ip_address(bytes: &[u8]) -> Result<IpAddr, PkiError> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let v6 = || <[u8; 16]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| v6())
        .map(|address| address.to_canonical())
        .map_err(|_| {
            invalid_csr(format!(
                "the request has an IP address with an invalid length of {} bytes",
                bytes.len()
            ))
        })
}

fn encode_pem(der: &[u8]) -> String {
    let body = BASE64.encode(der);
    let mut out = "-----BEGIN CERTIFICATE REQUEST-----\n".to_owned();
    let mut rest = body.as_str();
    while !rest.is_empty() {
        let (line, more) = rest.split_at(rest.len().min(64));
        out.push_str(line);
        out.push('\n');
        rest = more;
    }
    out + "-----END CERTIFICATE REQUEST-----"
}

fn encode_der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let zeros = length.iter().take_while(|byte| **byte == 0).count();
    let length = &length[zeros..];
    let mut out = vec![tag];
    match content.len() {
        0 => out.push(0),
        1..128 => out.extend(length),
        _ => {
            out.extend(u8::try_from(length.len()).map(|count| 0x80 | count));
            out.extend(length);
        }
    }
    out.extend(content);
    out
}

#[cfg(test)]
mod tests;
