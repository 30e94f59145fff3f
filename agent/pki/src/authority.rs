//! Generates certificate authorities (CAs) and issues leaf certificates with them.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_encoding::HEXLOWER;
use rcgen::{CertificateParams, PublicKeyData, SubjectPublicKeyInfo};
use rustls_pki_types::CertificateSigningRequestDer;
use rustls_pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

use crate::leaf::{CertificateLifetime, IssuedCertificate, LeafCertificateSpec};
use crate::sign::{self, ValidityPeriod};
use crate::{PkiError, Secret, inspect, issuer, key, random};

/// Identifies one of a cluster's four certificate authorities.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CaKind {
    /// The CA for the machine API.
    Machine,
    /// The Kubernetes cluster CA.
    Kubernetes,
    /// The CA for etcd's servers, peers and clients.
    Etcd,
    /// The front-proxy CA, which aggregated API servers trust.
    FrontProxy,
}

impl CaKind {
    /// All kinds of CA that a cluster has.
    pub const ALL: [Self; 4] = [
        Self::Machine,
        Self::Kubernetes,
        Self::Etcd,
        Self::FrontProxy,
    ];

    /// Returns the common name (CN) for a new CA of this kind. The names match kubeadm's for the
    /// CAs that kubeadm also has.
    #[must_use]
    pub fn common_name(self) -> &'static str {
        match self {
            Self::Machine => "machined-ca",
            Self::Kubernetes => "kubernetes",
            Self::Etcd => "etcd-ca",
            Self::FrontProxy => "front-proxy-ca",
        }
    }
}

impl fmt::Display for CaKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Machine => "machine",
            Self::Kubernetes => "Kubernetes",
            Self::Etcd => "etcd",
            Self::FrontProxy => "front-proxy",
        })
    }
}

/// A CA certificate and its private key, which have been verified to match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateAuthority {
    pub(crate) kind: CaKind,
    pub(crate) certificate_pem: String,
    pub(crate) key: Secret,
    /// The PEM certificates that follow each issued certificate in its chain.
    pub(crate) cross_certificates: String,
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
}

impl CertificateAuthority {
    /// Generates a new self-signed CA with a P-256 key, valid for 10 years.
    ///
    /// # Errors
    ///
    /// Fails if `now` cannot be represented in a certificate, or key generation fails.
    pub fn generate(kind: CaKind, now: SystemTime) -> Result<Self, PkiError> {
        let common_name = kind.common_name();
        let validity = ValidityPeriod::from_now_with_clock_skew(now, CertificateLifetime::CA)
            .ok_or_else(|| PkiError::DatesOutOfRange {
                common_name: common_name.to_owned(),
            })?;
        let pair = key::generate()?;
        let certificate = sign::ca_params(common_name, validity)?
            .self_signed(&*pair)
            .map_err(signing_error(common_name))?;
        Self::from_pem(kind, &certificate.pem(), &key::to_pem(&pair))
    }

    /// Generates the CA that replaces this CA, and a cross certificate: the new CA's name and key,
    /// signed by this CA. With the cross certificate, a client that trusts only this CA can verify
    /// the new CA's certificates.
    ///
    /// There is no cross certificate if this CA's path length constraint forbids intermediates.
    ///
    /// # Errors
    ///
    /// Fails if this CA is not valid at `now`, or key generation fails.
    pub fn generate_successor(&self, now: SystemTime) -> Result<(Self, Option<String>), PkiError> {
        let pair = key::generate()?;
        // OpenSSL takes a cross certificate whose subject equals its issuer for self-signed.
        let suffix = HEXLOWER.encode(&random::bytes::<4>("a CA's name")?);
        let name = format!("{}-{suffix}", self.kind.common_name());
        let validity = ValidityPeriod::from_now_with_clock_skew(now, CertificateLifetime::CA)
            .ok_or_else(|| PkiError::DatesOutOfRange {
                common_name: name.clone(),
            })?;
        let root = sign::ca_params(&name, validity)?
            .self_signed(&*pair)
            .map_err(signing_error(&name))?;
        let successor = Self::from_pem(self.kind, &root.pem(), &key::to_pem(&pair))?;

        let validity = self.issued_validity(&name, CertificateLifetime::CA, now)?;
        if self.forbids_intermediates()? {
            return Ok((successor, None));
        }
        let mut params = sign::ca_params(&name, validity)?;
        params.use_authority_key_identifier_extension = true;
        Ok((successor, Some(self.sign(&params, &*pair, &name)?)))
    }

    fn forbids_intermediates(&self) -> Result<bool, PkiError> {
        let der = inspect::first_certificate_der(&self.certificate_pem)?;
        let certificate = inspect::parse_certificate_der(&der)?;
        let constraints = certificate.basic_constraints().ok().flatten();
        Ok(constraints.is_some_and(|found| found.value.path_len_constraint == Some(0)))
    }

    /// Returns a CA that appends these cross certificates to every certificate that it issues.
    #[must_use]
    pub fn with_cross_certificates(self, cross_certificates: &str) -> Self {
        Self {
            cross_certificates: cross_certificates.to_owned(),
            ..self
        }
    }

    /// Returns which of the cluster's CAs this is.
    #[must_use]
    pub fn kind(&self) -> CaKind {
        self.kind
    }

    /// Returns the CA certificate in PEM format, exactly as it was generated or imported.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the CA's private key in PEM format, exactly as it was generated or imported.
    #[must_use]
    pub fn key_pem(&self) -> &Secret {
        &self.key
    }

    /// Generates a new key and issues a leaf certificate for it.
    ///
    /// # Errors
    ///
    /// Fails if the CA is not valid at `now`, or the request cannot be encoded in a certificate.
    pub fn issue(
        &self,
        request: &LeafCertificateSpec,
        now: SystemTime,
    ) -> Result<IssuedCertificate, PkiError> {
        let pair = key::generate()?;
        let validity = self.issued_validity(&request.common_name, request.lifetime, now)?;
        let certificate_pem = self.sign_leaf_certificate(request, validity, &*pair, false)?;
        Ok(IssuedCertificate {
            certificate_pem,
            key: key::to_pem(&pair),
        })
    }

    /// Issues a leaf certificate for an existing private key.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`CertificateAuthority::issue`], and if the key is malformed.
    pub fn issue_for_key(
        &self,
        key_pem: &Secret,
        request: &LeafCertificateSpec,
        now: SystemTime,
    ) -> Result<String, PkiError> {
        let pair = key::from_pem(key_pem)?;
        let validity = self.issued_validity(&request.common_name, request.lifetime, now)?;
        self.sign_leaf_certificate(request, validity, &*pair, is_rsa(pair.algorithm()))
    }

    /// Issues a certificate for the public key in a certificate signing request. All other fields
    /// come from `request`; the names and usages in the CSR are ignored.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`CertificateAuthority::issue`], and if the CSR is malformed or
    /// not signed by its own key.
    pub fn sign_csr(
        &self,
        csr_pem: &str,
        request: &LeafCertificateSpec,
        now: SystemTime,
    ) -> Result<String, PkiError> {
        let refuse = |problem: String| PkiError::SigningRequest { problem };
        let der = CertificateSigningRequestDer::from_pem_slice(csr_pem.as_bytes())
            .map_err(|error| refuse(error.to_string()))?;
        // Do not use rcgen's CSR parser, which also validates the extensions and panics on some
        // malformed names.
        let (rest, csr) =
            X509CertificationRequest::from_der(&der).map_err(|error| refuse(error.to_string()))?;
        if !rest.is_empty() {
            return Err(refuse(
                "unexpected bytes after the end of the request".to_owned(),
            ));
        }
        csr.verify_signature().map_err(|_| {
            refuse("the CSR's signature does not match the public key in the CSR".to_owned())
        })?;
        let key = SubjectPublicKeyInfo::from_der(csr.certification_request_info.subject_pki.raw)
            .map_err(|error| refuse(error.to_string()))?;
        let rsa = is_rsa(key.algorithm());
        let validity = self.issued_validity(&request.common_name, request.lifetime, now)?;
        self.sign_leaf_certificate(request, validity, &key, rsa)
    }

    /// Returns the validity period for a new certificate: from shortly before `now` for the
    /// requested lifetime, limited to the CA's own validity.
    fn issued_validity(
        &self,
        common_name: &str,
        lifetime: Duration,
        now: SystemTime,
    ) -> Result<ValidityPeriod, PkiError> {
        let date_error = || PkiError::DatesOutOfRange {
            common_name: common_name.to_owned(),
        };
        let validity =
            ValidityPeriod::from_now_with_clock_skew(now, lifetime).ok_or_else(date_error)?;
        let seconds = |time: SystemTime| {
            let since = time.duration_since(UNIX_EPOCH).ok()?;
            i64::try_from(since.as_secs()).ok()
        };
        let now = seconds(now).ok_or_else(date_error)?;
        if now < self.not_before || now >= self.not_after {
            return Err(PkiError::OutsideCaValidity {
                common_name: common_name.to_owned(),
                kind: self.kind,
                now,
                not_before: self.not_before,
                not_after: self.not_after,
            });
        }
        let to_system_time = |time: i64| {
            u64::try_from(time)
                .ok()
                .and_then(|t| UNIX_EPOCH.checked_add(Duration::from_secs(t)))
        };
        Ok(ValidityPeriod {
            // A CA that became valid before 1970 does not limit the start.
            not_before: to_system_time(self.not_before)
                .map_or(validity.not_before, |t| t.max(validity.not_before)),
            not_after: to_system_time(self.not_after)
                .map_or(validity.not_after, |t| t.min(validity.not_after)),
        })
    }

    pub(crate) fn sign_leaf_certificate(
        &self,
        request: &LeafCertificateSpec,
        validity: ValidityPeriod,
        public: &impl PublicKeyData,
        rsa: bool,
    ) -> Result<String, PkiError> {
        let params = sign::leaf_params(request, validity, rsa)?;
        Ok(self.sign(&params, public, &request.common_name)? + &self.cross_certificates)
    }

    fn sign(
        &self,
        params: &CertificateParams,
        public: &impl PublicKeyData,
        common_name: &str,
    ) -> Result<String, PkiError> {
        let der = inspect::first_certificate_der(&self.certificate_pem)?;
        let certificate = inspect::parse_certificate_der(&der)?;
        let pair = key::from_pem(&self.key)?;
        issuer::sign_certificate(params, public, &certificate, &pair)
            .map_err(signing_error(common_name))
    }
}

fn is_rsa(algorithm: &rcgen::SignatureAlgorithm) -> bool {
    [
        &rcgen::PKCS_RSA_SHA256,
        &rcgen::PKCS_RSA_SHA384,
        &rcgen::PKCS_RSA_SHA512,
    ]
    .contains(&algorithm)
}

fn signing_error(common_name: &str) -> impl Fn(rcgen::Error) -> PkiError + '_ {
    move |error| PkiError::Sign {
        common_name: common_name.to_owned(),
        problem: error.to_string(),
    }
}
