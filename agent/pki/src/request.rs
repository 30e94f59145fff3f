//! Creates certificate signing requests, so that a certificate can be obtained without revealing
//! its private key.

use rcgen::{CertificateParams, DistinguishedName, DnType};

use crate::{PkiError, Secret, key};

/// A certificate signing request and the private key that signed it.
#[derive(Debug, Clone)]
pub struct CsrWithKey {
    /// The PKCS#10 request in PEM format. It contains only the common name, because the signer
    /// decides all other fields.
    pub csr_pem: String,
    /// The private key in PKCS#8 PEM format. It never leaves the machine that generated it.
    pub key: Secret,
}

impl CsrWithKey {
    /// Generates a private key and a certificate signing request for it.
    ///
    /// # Errors
    ///
    /// Fails if key generation fails.
    pub fn generate(common_name: &str) -> Result<Self, PkiError> {
        let pair = key::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        let failed = |error: rcgen::Error| PkiError::SigningRequest {
            problem: error.to_string(),
        };
        let csr = params.serialize_request(&*pair).map_err(failed)?;
        Ok(Self {
            csr_pem: csr.pem().map_err(failed)?,
            key: key::to_pem(&pair),
        })
    }
}
