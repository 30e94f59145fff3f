//! The error type for requests to the Kubernetes API server.

use std::io;

use super::connector::TlsConfigError;
use super::kubeconfig::KubeconfigError;

/// A failed Kubernetes API request. The message shows only the innermost cause, because the outer
/// layers add nothing but "error trying to connect".
#[derive(Debug, thiserror::Error)]
pub enum KubeError {
    /// The API server responded with an error status.
    #[error("{message}")]
    Refused {
        /// The HTTP status code.
        code: u16,
        /// The `message` of the Status object, or the whole body if it is not a Status.
        message: String,
    },
    /// The cluster does not serve this kind of object, or does not yet.
    #[error("the cluster does not serve kind {kind} in API version {version}")]
    UnknownKind {
        /// The object's `kind`.
        kind: String,
        /// The object's `apiVersion`.
        version: String,
    },
    /// The TCP connection or the TLS handshake failed.
    #[error(transparent)]
    Connect(io::Error),
    /// The connection failed during a request.
    #[error("{}", root_cause(.0))]
    Broken(#[from] hyper::Error),
    /// The request timed out after this many seconds.
    #[error("no response within {0} s")]
    Timeout(u64),
    /// The request could not be built, or the response could not be parsed.
    #[error("cannot parse the API server's response: {0}")]
    Unreadable(String),
    /// The kubelet's kubeconfig refers to a certificate that has not been issued yet.
    #[error("kubelet has not yet received its client certificate from the cluster")]
    NoKubeletCertificate,
    /// The kubeconfig file could not be read.
    #[error("cannot read the kubeconfig {path}: {error}")]
    ReadKubeconfig { path: String, error: io::Error },
    /// The kubeconfig is malformed or incomplete.
    #[error("{path}: {error}")]
    InvalidKubeconfig {
        path: String,
        error: KubeconfigError,
    },
    /// The kubeconfig's server URL could not be parsed.
    #[error("invalid kubeconfig {path}: the server URL is not of the form https://HOST:PORT")]
    InvalidServerUrl { path: String },
    /// The kubeconfig's host name, certificates or key are unusable.
    #[error("{path}: {error}")]
    InvalidTlsConfig { path: String, error: TlsConfigError },
    /// A sequence of requests exceeded its overall deadline.
    #[error("the API server did not respond")]
    NoResponse,
}

impl KubeError {
    /// Whether the connection was refused because nothing listens on the port.
    pub fn is_connection_refused(&self) -> bool {
        matches!(self, Self::Connect(e) if e.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Whether the connection attempt or the request timed out.
    pub fn is_timeout(&self) -> bool {
        match self {
            Self::Connect(e) => e.kind() == io::ErrorKind::TimedOut,
            Self::Timeout(_) => true,
            _ => false,
        }
    }
}

fn root_cause(error: &hyper::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

impl KubeError {
    /// Whether requests for other objects can still succeed. The API server also returns 500 for an
    /// unreachable webhook or a malformed object, and 503 for an aggregated API that is down.
    pub(super) fn is_specific_to_object(&self) -> bool {
        match self {
            Self::UnknownKind { .. }
            | Self::Refused {
                code: 400..=428, ..
            } => true,
            Self::Refused {
                code: 500 | 503,
                message,
            } => !message.contains("etcdserver:"),
            _ => false,
        }
    }
}
