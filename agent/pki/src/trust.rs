//! The set of CA certificates that a verifier accepts.

use data_encoding::BASE64;

use crate::{inspect_certificate, is_issued_by};

const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";

/// The CA certificates that a verifier accepts: one CA, or the old and the new CA during a rotation.
///
/// A bundle cannot sign. [`CertificateAuthority`](crate::CertificateAuthority) is the CA that issues.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrustBundle(String);

impl TrustBundle {
    /// Joins PEM texts in the given order. A single text stays exactly as it is.
    pub fn from_pem<'a>(texts: impl IntoIterator<Item = &'a str>) -> Self {
        Self(join_pem(texts))
    }

    #[must_use]
    pub fn as_pem(&self) -> &str {
        &self.0
    }

    /// Whether a CA in the bundle issued the first certificate in `pem` directly.
    #[must_use]
    pub fn has_issued(&self, pem: &str) -> bool {
        split_certificates(&self.0).any(|ca| is_issued_by(pem, ca))
    }

    /// Whether a leaf certificate, followed by its intermediates in order, leads to a CA in the
    /// bundle. Only names and signatures are checked, not dates or constraints.
    #[must_use]
    pub fn is_root_of_chain(&self, chain_pem: &str) -> bool {
        let mut chain = split_certificates(chain_pem).peekable();
        while let Some(certificate) = chain.next() {
            if self.has_issued(certificate) {
                return true;
            }
            if !chain
                .peek()
                .is_some_and(|issuer| is_issued_by(certificate, issuer))
            {
                break;
            }
        }
        false
    }

    /// Returns the [fingerprint](certificate_fingerprint) of each CA in the bundle.
    #[must_use]
    pub fn fingerprints(&self) -> Vec<String> {
        split_certificates(&self.0)
            .filter_map(certificate_fingerprint)
            .collect()
    }

    /// Returns the bundle without the CAs that have one of these fingerprints.
    #[must_use]
    pub fn without(&self, fingerprints: &[String]) -> Self {
        let is_kept = |pem: &&str| {
            certificate_fingerprint(pem).is_none_or(|own| !fingerprints.contains(&own))
        };
        let kept = split_certificates(&self.0).filter(is_kept);
        Self(kept.flat_map(|pem| [pem, "\n"]).collect())
    }
}

/// Returns the SHA-256 of the first certificate's public key, in hexadecimal. The fingerprint stays
/// the same if the certificate is renewed or cross-signed.
#[must_use]
pub fn certificate_fingerprint(pem: &str) -> Option<String> {
    Some(inspect_certificate(pem).ok()?.spki_sha256)
}

/// Returns each certificate in a PEM text, from its BEGIN line to its END line.
pub fn split_certificates(pem: &str) -> impl Iterator<Item = &str> {
    pem.split_inclusive(PEM_END).filter_map(|part| {
        let certificate = part.get(part.rfind(PEM_BEGIN)?..)?;
        certificate.ends_with(PEM_END).then_some(certificate)
    })
}

/// Joins PEM texts so that each starts on a new line. The last text stays exactly as it is.
pub fn join_pem<'a>(texts: impl IntoIterator<Item = &'a str>) -> String {
    let mut joined = String::new();
    for text in texts.into_iter().filter(|text| !text.is_empty()) {
        if !joined.is_empty() && !joined.ends_with('\n') {
            joined.push('\n');
        }
        joined.push_str(text);
    }
    joined
}

/// Encodes public data as a PEM block. The buffers are not zeroed.
pub(crate) fn encode_pem(label: &str, der: &[u8]) -> String {
    // 48 bytes give the usual line of 64 characters.
    let lines: String = der
        .chunks(48)
        .map(|line| BASE64.encode(line) + "\n")
        .collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
