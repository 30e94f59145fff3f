//! The error type for actions that change the machine.

use std::io::ErrorKind;

use machine_plan::network::tunnel::TUNNEL_DEVICE;

use crate::ledger::LedgerError;

/// A failed action on the machine. The message names the operation and the object.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A file could not be changed.
    #[error("cannot {operation} {path}: {source}")]
    File {
        /// The verb phrase that follows "cannot" in the message.
        operation: &'static str,
        path: String,
        source: std::io::Error,
    },
    /// systemd rejected a request or did not respond.
    #[error("cannot {operation} {unit}: {why}")]
    Unit {
        /// The verb phrase that follows "cannot" in the message.
        operation: &'static str,
        /// The unit's full name, including its suffix.
        unit: String,
        why: String,
    },
    /// A leaf certificate could not be issued.
    #[error("cannot issue certificate {leaf}: {why}")]
    Leaf {
        /// The name of the certificate.
        leaf: String,
        why: String,
    },
    /// The Kubernetes API server rejected a request or did not respond.
    #[error("cannot {operation} {object}: {why}")]
    Kube {
        /// The verb phrase that follows "cannot" in the message.
        operation: &'static str,
        /// The kind and name of the Kubernetes object.
        object: String,
        why: String,
    },
    /// A static pod did not exit in time before a reboot or shutdown.
    #[error("pod {name} is still running after {seconds} s; the machine shuts down anyway")]
    PodStillRunning { name: String, seconds: u64 },
    /// kubelet stopped while a reboot or shutdown was waiting for pods to exit.
    #[error(
        "kubelet is not running and cannot stop the pods; the machine shuts down with the pods still running"
    )]
    KubeletStoppedBeforePods,
    /// The API server rejected an applied object or did not respond.
    #[error("cannot apply {object}: {why}")]
    Apply {
        /// The kind and name of the Kubernetes object.
        object: String,
        /// The API server's error.
        why: String,
    },
    /// The API server rejected an object, and all other objects were tried.
    #[error("cannot apply {object}: {why}")]
    ObjectRefused {
        /// The kind and name of the first rejected Kubernetes object.
        object: String,
        /// The API server's error.
        why: String,
    },
    /// The etcd cluster rejected a request or did not respond.
    #[error("cannot {operation} {object}: {why}")]
    Etcd {
        /// The verb phrase that follows "cannot" in the message.
        operation: &'static str,
        /// The target of the request, such as an etcd member.
        object: String,
        why: String,
    },
    /// The kernel rejected a route.
    #[error("cannot set the route {object}: {why}")]
    Route {
        /// A description of the route.
        object: String,
        why: String,
    },
    /// The kernel did not remove a network interface.
    #[error("cannot remove the network interface {name}: {why}")]
    Link { name: String, why: String },
    /// The pod network's WireGuard device or its key could not be changed.
    #[error("cannot {operation} the WireGuard interface {TUNNEL_DEVICE}: {why}")]
    Tunnel {
        /// The verb phrase that follows "cannot" in the message.
        operation: &'static str,
        why: String,
    },
    /// The action was planned for an operation that has since been cancelled.
    #[error("the machine operation was cancelled before this planned action ran")]
    Cancelled,
    /// A machine operation, such as a reboot or a reset, could not be completed.
    #[error("{0}")]
    Operation(String),
    /// The last run of the etcd backup helper failed.
    #[error("{why}")]
    BackupFailed { why: String },
    /// The ledger could not be written.
    #[error(transparent)]
    Ledger(#[from] LedgerError),
}

impl NodeError {
    /// The kind of the I/O error behind a failed file operation.
    pub fn io_kind(&self) -> Option<ErrorKind> {
        match self {
            Self::File { source, .. } | Self::Ledger(LedgerError::Io { source, .. }) => {
                Some(source.kind())
            }
            _ => None,
        }
    }

    /// The kind and name of the Kubernetes object that could not be applied.
    pub fn object_that_failed_to_apply(&self) -> Option<&str> {
        match self {
            Self::Apply { object, .. } | Self::ObjectRefused { object, .. } => Some(object),
            _ => None,
        }
    }
}

/// Formats an error and its causes as one line, separated by colons.
pub fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let inner_text = inner.to_string();
        if !text.ends_with(&inner_text) {
            text = format!("{text}: {inner_text}");
        }
        cause = inner.source();
    }
    text
}
