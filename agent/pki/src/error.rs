//! The error type of this crate. Each message names the operation and the object.

use crate::CaKind;

/// An error in creating or reading a CA, certificate or key.
///
/// No variant contains key material: the texts come from parsers that only name the problem.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PkiError {
    /// The operating system's random number generator failed.
    #[error("cannot generate {what}: the operating system's random number generator failed")]
    Random {
        /// A description of the value that was being generated.
        what: &'static str,
    },
    /// The text has no valid PEM section of the expected kind.
    #[error("cannot read {what} from PEM: {problem}")]
    Pem {
        /// A description of the expected PEM section, such as "a certificate".
        what: &'static str,
        /// The PEM parser's error message.
        problem: String,
    },
    /// A CA's PEM text contains several certificates instead of exactly one.
    #[error("cannot load the {kind} CA: the PEM text contains more than one certificate")]
    MultipleCertificates {
        /// The CA that was being loaded.
        kind: CaKind,
    },
    /// The certificate is not well-formed X.509.
    #[error("cannot parse the certificate: {problem}")]
    Certificate {
        /// The X.509 parser's error message.
        problem: String,
    },
    /// A certificate signing request failed strict inspection: it is malformed, ambiguous or not
    /// signed by its own key.
    #[error("cannot parse the certificate signing request: {problem}")]
    InvalidCsr {
        /// A description of the problem with the request.
        problem: String,
    },
    /// The private key is invalid or of an unsupported type.
    #[error("cannot read the private key: {problem}")]
    Key {
        /// A description of the problem with the key.
        problem: String,
    },
    /// A certificate that was given as a CA is not allowed to sign certificates.
    #[error("cannot load the {kind} CA: \"{common_name}\" is not a CA certificate: {problem}")]
    NotACa {
        /// The CA that was being loaded.
        kind: CaKind,
        /// The common name in the certificate's subject.
        common_name: String,
        /// A description of the CA property that the certificate lacks.
        problem: &'static str,
    },
    /// A CA's private key does not match its certificate.
    #[error("cannot load the {kind} CA: the private key does not match the certificate")]
    KeyMismatch {
        /// The CA that was being loaded.
        kind: CaKind,
    },
    /// Certificates issued by the CA would fail verification, because its subject name or algorithm
    /// is unsupported.
    #[error(
        "cannot load the {kind} CA: certificates that it signs would fail verification: {problem}"
    )]
    UnsupportedCa {
        /// The CA that was being loaded.
        kind: CaKind,
        /// A description of the unsupported property.
        problem: &'static str,
    },
    /// The current time is outside the CA's validity period. Usually the clock is wrong.
    #[error(
        "cannot issue certificate \"{common_name}\": the current time {now} is outside the \
         validity period of the {kind} CA ({not_before} to {not_after}, in Unix seconds); check \
         the clock"
    )]
    OutsideCaValidity {
        /// The common name of the requested certificate.
        common_name: String,
        /// The CA that was asked to issue the certificate.
        kind: CaKind,
        /// The current time, in Unix seconds.
        now: i64,
        /// The start of the CA's validity period, in Unix seconds.
        not_before: i64,
        /// The end of the CA's validity period, in Unix seconds.
        not_after: i64,
    },
    /// A validity date is outside the range that X.509 can represent.
    #[error(
        "cannot create certificate \"{common_name}\": its validity dates are out of range; check the clock"
    )]
    DatesOutOfRange {
        /// The common name of the requested certificate.
        common_name: String,
    },
    /// The requested fields cannot be encoded in a certificate.
    #[error("cannot create certificate \"{common_name}\": {problem}")]
    Request {
        /// The common name of the requested certificate.
        common_name: String,
        /// A description of the invalid field.
        problem: String,
    },
    /// The certificate signing request is malformed or not signed by its own key.
    #[error("cannot read the certificate signing request: {problem}")]
    SigningRequest {
        /// A description of the problem with the request.
        problem: String,
    },
    /// No trusted key has signed the release.
    #[error("cannot verify the release signature: {problem}")]
    Signature {
        /// The reason why verification failed.
        problem: String,
    },
    /// The cryptographic signing of a certificate failed.
    #[error("cannot sign certificate \"{common_name}\": {problem}")]
    Sign {
        /// The common name of the requested certificate.
        common_name: String,
        /// The signing library's error message.
        problem: String,
    },
}
