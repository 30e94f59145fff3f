//! The errors of reading this machine's certificates.

use std::io;

use machine_pki::{CaKind, PkiError};

/// A leaf certificate or a CA cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error("cannot read {path}: {error}")]
    ReadFile { path: String, error: io::Error },
    #[error("cannot read kubeconfig {path}: {error}")]
    ReadKubeconfig { path: String, error: io::Error },
    #[error("kubeconfig {path} is not valid YAML")]
    MalformedKubeconfig { path: String },
    #[error("kubeconfig {path} has no field {pointer}")]
    MissingField { path: String, pointer: String },
    #[error("kubeconfig {path}: field {pointer} is not base64-encoded text")]
    InvalidBase64 { path: String, pointer: String },
    #[error("the cluster secrets contain no {kind:?} CA")]
    MissingCa { kind: CaKind },
    #[error("this machine does not have the private key of the {kind:?} CA")]
    MissingCaKey { kind: CaKind },
}
