//! Loads and validates existing CAs.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use rcgen::KeyPair;

use crate::authority::{CaKind, CertificateAuthority};
use crate::leaf::{CertificateLifetime, LeafCertificateSpec, TlsUsage};
use crate::sign::ValidityPeriod;
use crate::{PkiError, Secret, inspect, key};

impl CertificateAuthority {
    /// Loads an existing CA from exactly one PEM certificate and its private key.
    ///
    /// # Errors
    ///
    /// Fails if the certificate is not a CA certificate, the key does not match it, or certificates
    /// that the CA signs would fail verification.
    pub fn from_pem(
        kind: CaKind,
        certificate_pem: &str,
        key_pem: &Secret,
    ) -> Result<Self, PkiError> {
        if certificate_pem
            .matches("-----BEGIN CERTIFICATE-----")
            .count()
            > 1
        {
            return Err(PkiError::MultipleCertificates { kind });
        }
        let der = inspect::first_certificate_der(certificate_pem)?;
        let certificate = inspect::parse_certificate_der(&der)?;
        let facts = inspect::extract_facts(&certificate)?;
        let not_a_ca = |problem| PkiError::NotACa {
            kind,
            common_name: facts.common_name.clone(),
            problem,
        };
        if !facts.is_ca {
            return Err(not_a_ca(
                "the certificate's basic constraints do not include CA:TRUE",
            ));
        }
        if let Ok(Some(usage)) = certificate.key_usage()
            && !usage.value.key_cert_sign()
        {
            return Err(not_a_ca(
                "the certificate's key usage does not allow signing certificates",
            ));
        }
        let pair = key::from_pem(key_pem)?;
        if certificate.public_key().subject_public_key.data.as_ref() != pair.public_key_raw() {
            return Err(PkiError::KeyMismatch { kind });
        }
        let authority = Self {
            kind,
            certificate_pem: certificate_pem.to_owned(),
            key: key_pem.clone(),
            cross_certificates: String::new(),
            not_before: facts.not_before,
            not_after: facts.not_after,
        };
        authority.verify_can_sign(&pair)?;
        Ok(authority)
    }

    /// Signs and verifies a throwaway certificate. This detects an unsupported algorithm now,
    /// instead of when a node later rejects its peers.
    fn verify_can_sign(&self, pair: &KeyPair) -> Result<(), PkiError> {
        let request = LeafCertificateSpec {
            common_name: "trial".to_owned(),
            organizations: Vec::new(),
            usage: TlsUsage::Client,
            dns: BTreeSet::new(),
            ips: BTreeSet::new(),
            lifetime: Duration::from_secs(1),
        };
        let epoch = UNIX_EPOCH + CertificateLifetime::CLOCK_SKEW_BACKDATE;
        let validity = ValidityPeriod {
            not_before: epoch,
            not_after: epoch,
        };
        let leaf = self.sign_leaf_certificate(&request, validity, pair, false)?;
        if inspect::is_issued_by(&leaf, &self.certificate_pem) {
            Ok(())
        } else {
            let problem = "the CA's signature algorithm is not supported";
            Err(PkiError::UnsupportedCa {
                kind: self.kind,
                problem,
            })
        }
    }
}
