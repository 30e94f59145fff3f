//! Creates and inspects CAs, leaf certificates and keys. No other crate creates certificates.
//!
//! The main entry points are [`CertificateAuthority`], which issues certificates, and
//! [`inspect_certificate`]. The crate also has enrolment codes, release signature verification and
//! the [`Secret`] type.
//!
//! Every generated key is ECDSA P-256 and is exported as PKCS#8. Imported keys, such as another
//! cluster's CA keys, may also be RSA, P-384 or Ed25519, in PKCS#8, SEC1 or PKCS#1 format. The
//! crate never reads a clock: callers pass the time as an argument.

mod any_certificate;
mod asked;
mod authority;
pub mod code;
mod error;
mod import;
mod inspect;
mod key;
pub mod leaf;
mod random;
mod request;
mod secret;
mod service_account;
mod sign;
mod signature;

pub use any_certificate::AnyCertificate;
pub use asked::{RequestFacts, inspect_request};
pub use authority::{Authority, AuthorityKind};
pub use error::PkiError;
pub use inspect::{
    CertificateFacts, KeyFacts, inspect, inspect_der, inspect_key, is_current, issued_by,
    key_matches, subject,
};
pub use leaf::{Issued, LeafRequest, Usage};
pub use random::{random_encryption_key, random_id, random_token};
pub use request::SigningRequest;
pub use secret::{REDACTED, Secret};
pub use service_account::ServiceAccountKey;
pub use signature::{PublicKeys, Signed};
