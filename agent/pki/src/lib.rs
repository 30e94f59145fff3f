//! Creates and inspects CAs, leaf certificates and keys. No other crate creates certificates.
//!
//! The main entry points are [`CertificateAuthority`], which issues certificates,
//! [`TrustBundle`], which verifies them, and [`inspect_certificate`]. The crate also has enrolment codes, disk recovery keys, release
//! signature verification and the [`Secret`] type.
//!
//! Every generated key is ECDSA P-256 and is exported as PKCS#8. Imported keys, such as another
//! cluster's CA keys, may also be RSA, P-384 or Ed25519, in PKCS#8, SEC1 or PKCS#1 format. The
//! crate never reads a clock: callers pass the time as an argument.

mod any_certificate;
mod authority;
pub mod code;
mod csr;
mod error;
mod hidden_values;
mod import;
mod inspect;
mod issuer;
mod key;
pub mod leaf;
mod random;
mod recovery_key;
mod request;
mod secret;
mod service_account;
mod sign;
mod signature;
mod trust;

pub use any_certificate::AnyCertificateVerifier;
pub use authority::{CaKind, CertificateAuthority};
pub use csr::{CsrFacts, inspect_csr};
pub use error::PkiError;
pub use hidden_values::HiddenValues;
pub use inspect::{
    CertificateFacts, CertificateKeyInfo, certificate_subject, inspect_certificate,
    inspect_certificate_der, inspect_certificate_key, is_issued_by, is_within_validity_period,
    key_matches_certificate,
};
pub use leaf::{IssuedCertificate, LeafCertificateSpec, TlsUsage};
pub use random::{random_bootstrap_token, random_encryption_key, random_id};
pub use recovery_key::{RecoveryKey, recovery_secret_from_private_key};
pub use request::CsrWithKey;
pub use secret::{REDACTED, Secret};
pub use service_account::{ServiceAccountKey, extract_public_key, public_key_fingerprint};
pub use signature::{ReleasePublicKeys, SignedManifest};
pub use trust::{TrustBundle, certificate_fingerprint, join_pem, split_certificates};
