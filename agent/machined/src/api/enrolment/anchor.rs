//! The trust anchor with which a machine without a config and its first client authenticate each
//! other.

use machine_pki::code::EnrolmentCode;
use machine_pki::{Secret, inspect_certificate, is_issued_by, key_matches_certificate};

use crate::api::tls::ServerCredentials;

/// An invalid enrolment bundle. The machine does not fall back to a code, because a damaged bundle
/// is an attack or a mistake and needs an operator.
#[derive(Debug, thiserror::Error)]
pub enum EnrolmentBundleError {
    /// The bundle does not contain exactly two certificates and one key.
    #[error(
        "the enrolment bundle has {certificates} certificates and {keys} keys; it needs the \
         machine's certificate, the machine CA certificate and one key"
    )]
    WrongPemCount {
        /// The number of certificates in the bundle.
        certificates: usize,
        /// The number of keys in the bundle.
        keys: usize,
    },
    /// A certificate in the bundle cannot be parsed.
    #[error("the enrolment bundle has an unreadable certificate")]
    InvalidCertificate(#[source] machine_pki::PkiError),
    /// Neither or both of the certificates are CA certificates.
    #[error("exactly one certificate in the enrolment bundle must be a CA certificate")]
    NotExactlyOneCa,
    /// The bundle's CA did not issue the machine's certificate.
    #[error("the machine certificate in the enrolment bundle was not issued by the bundle's CA")]
    WrongIssuer,
    /// The key does not match the machine's certificate.
    #[error("the enrolment bundle's key does not belong to its certificate")]
    KeyMismatch,
}

/// How a machine without a config and its first client authenticate each other.
pub enum EnrolmentAuthMethod {
    /// Mutual TLS, with the certificates from an enrolment bundle that was provided before boot.
    Credential(ServerCredentials),
    /// An enrolment code that is visible only on the machine's console.
    Code {
        /// Prints the enrolment code on the console.
        show: Box<dyn FnOnce(&EnrolmentCode) + Send>,
    },
}

impl EnrolmentAuthMethod {
    /// Parses an enrolment bundle: the machine's certificate, its key and the machine CA
    /// certificate, as PEM in any order.
    pub fn from_bundle(bundle: &Secret) -> Result<Self, EnrolmentBundleError> {
        let blocks = pem_blocks(bundle.expose());
        let (certificates, keys): (Vec<_>, Vec<_>) = blocks
            .into_iter()
            .partition(|block| block.starts_with("-----BEGIN CERTIFICATE-----"));
        let ([one, other], [key]) = (certificates.as_slice(), keys.as_slice()) else {
            let (certificates, keys) = (certificates.len(), keys.len());
            return Err(EnrolmentBundleError::WrongPemCount { certificates, keys });
        };
        let is_ca_certificate = |pem: &str| inspect_certificate(pem).map(|facts| facts.is_ca);
        let one_is = is_ca_certificate(one).map_err(EnrolmentBundleError::InvalidCertificate)?;
        let other_is =
            is_ca_certificate(other).map_err(EnrolmentBundleError::InvalidCertificate)?;
        let (leaf, ca) = match (one_is, other_is) {
            (false, true) => (*one, *other),
            (true, false) => (*other, *one),
            _ => return Err(EnrolmentBundleError::NotExactlyOneCa),
        };
        let key = Secret::new((*key).to_owned());
        if !is_issued_by(leaf, ca) {
            return Err(EnrolmentBundleError::WrongIssuer);
        }
        if !key_matches_certificate(leaf, &key) {
            return Err(EnrolmentBundleError::KeyMismatch);
        }
        Ok(Self::Credential(ServerCredentials {
            certificate_pem: leaf.to_owned(),
            key,
            client_ca_pem: Some(ca.to_owned()),
        }))
    }
}

// Returns the complete PEM blocks in `text`, ignoring any text between them.
fn pem_blocks(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut rest = text;
    while let Some(start) = rest.find("-----BEGIN ") {
        let block = &rest[start..];
        let Some(end) = block.find("-----END ") else {
            break;
        };
        let tail = &block[end..];
        let length = end + tail.find('\n').map_or(tail.len(), |newline| newline + 1);
        found.push(&block[..length]);
        rest = &block[length..];
    }
    found
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use machine_pki::{CaKind, CertificateAuthority, LeafCertificateSpec, TlsUsage};

    use super::*;

    fn generate_ca() -> CertificateAuthority {
        CertificateAuthority::generate(CaKind::Machine, SystemTime::now()).unwrap()
    }

    fn issue_leaf(authority: &CertificateAuthority) -> (String, String) {
        let request = LeafCertificateSpec {
            common_name: "machined-enrolment".to_owned(),
            organizations: Vec::new(),
            usage: TlsUsage::Server,
            dns: ["machined-enrolment".to_owned()].into(),
            ips: [].into(),
            lifetime: Duration::from_secs(3600),
        };
        let issued = authority.issue(&request, SystemTime::now()).unwrap();
        (issued.certificate_pem, issued.key.expose().to_owned())
    }

    fn read(parts: &[&str]) -> Result<ServerCredentials, EnrolmentBundleError> {
        match EnrolmentAuthMethod::from_bundle(&Secret::new(parts.join("\n")))? {
            EnrolmentAuthMethod::Credential(credentials) => Ok(credentials),
            EnrolmentAuthMethod::Code { .. } => {
                unreachable!("an enrolment bundle never yields an enrolment code")
            }
        }
    }

    #[test]
    fn bundle_needs_a_certificate_with_its_key_and_issuing_ca_in_any_pem_order() {
        let (ours, theirs) = (generate_ca(), generate_ca());
        let (certificate, key) = issue_leaf(&ours);
        let (_, other_key) = issue_leaf(&ours);
        let ca = ours.certificate_pem();
        for order in [[&*certificate, ca, &*key], [&*key, ca, &*certificate]] {
            let credentials = read(&order).unwrap();
            assert_eq!(credentials.certificate_pem.trim(), certificate.trim());
            assert_eq!(credentials.client_ca_pem.unwrap().trim(), ca.trim());
        }
        let refused = |parts: &[&str]| read(parts).err().unwrap();
        assert!(matches!(
            refused(&[&certificate, theirs.certificate_pem(), &key]),
            EnrolmentBundleError::WrongIssuer
        ));
        assert!(matches!(
            refused(&[&certificate, ca, &other_key]),
            EnrolmentBundleError::KeyMismatch
        ));
        assert!(matches!(
            refused(&[&certificate, &certificate, &key]),
            EnrolmentBundleError::NotExactlyOneCa
        ));
        assert!(matches!(
            refused(&[&certificate, &key]),
            EnrolmentBundleError::WrongPemCount {
                certificates: 1,
                keys: 1
            }
        ));
        assert!(matches!(
            refused(&["-----BEGIN "]),
            EnrolmentBundleError::WrongPemCount { .. }
        ));
    }
}
