//! The key pair with which Kubernetes signs service account tokens.

use rcgen::{KeyPair, PublicKeyData, SubjectPublicKeyInfo};
use rustls_pki_types::SubjectPublicKeyInfoDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::FromDer;

use crate::trust::encode_pem;
use crate::{PkiError, Secret, inspect, key};

/// The key pair that signs service account tokens: `sa.key` and `sa.pub`.
///
/// New keys are ECDSA P-256, which gives ES256 tokens that every supported kube-apiserver can sign
/// and verify. An imported cluster's RSA key also works.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceAccountKey {
    /// The private key in PEM format, exactly as it was generated or imported.
    pub key: Secret,
    /// The public key, as a PEM `PUBLIC KEY` section.
    pub public_pem: String,
}

impl ServiceAccountKey {
    /// Generates a new service account key pair.
    ///
    /// # Errors
    ///
    /// Fails if key generation fails.
    pub fn generate() -> Result<Self, PkiError> {
        let pair = key::generate()?;
        Ok(Self {
            key: key::to_pem(&pair),
            public_pem: public_pem(&pair),
        })
    }

    /// Derives the key pair from a PEM private key in PKCS#8, SEC1 or PKCS#1 format.
    ///
    /// # Errors
    ///
    /// Fails if the text contains no such key.
    pub fn from_pem(key_pem: &Secret) -> Result<Self, PkiError> {
        let pair = key::from_pem(key_pem)?;
        Ok(Self {
            key: key_pem.clone(),
            public_pem: public_pem(&pair),
        })
    }

    /// Whether `public_pem` is the public key of this key pair.
    #[must_use]
    pub fn matches_public_key(&self, public_pem: &str) -> bool {
        let bits = |pem: &str| {
            SubjectPublicKeyInfo::from_pem(pem)
                .ok()
                .map(|k| k.der_bytes().to_vec())
        };
        let other = bits(public_pem);
        other.is_some() && other == bits(&self.public_pem)
    }
}

/// Returns the SHA-256 of a PEM public key, in hexadecimal. Kubernetes writes the same digest, in
/// base64, as the key ID of each token that the key signs.
#[must_use]
pub fn public_key_fingerprint(public_pem: &str) -> Option<String> {
    let der = SubjectPublicKeyInfoDer::from_pem_slice(public_pem.as_bytes()).ok()?;
    Some(inspect::sha256_hex(&der))
}

/// Returns the public key of a PEM public key, certificate or private key, as a `PUBLIC KEY` block.
/// The API server accepts all three in `--service-account-key-file`.
#[must_use]
pub fn extract_public_key(block: &Secret) -> Option<String> {
    if let Ok(der) = SubjectPublicKeyInfoDer::from_pem_slice(block.expose().as_bytes()) {
        let (_, key) = x509_parser::x509::SubjectPublicKeyInfo::from_der(&der).ok()?;
        return Some(encode_pem("PUBLIC KEY", key.raw));
    }
    if let Ok(der) = inspect::first_certificate_der(block.expose()) {
        let certificate = inspect::parse_certificate_der(&der).ok()?;
        return Some(encode_pem("PUBLIC KEY", certificate.public_key().raw));
    }
    key::from_pem(block).ok().map(|pair| public_pem(&pair))
}

fn public_pem(pair: &KeyPair) -> String {
    pair.public_key_pem()
}
