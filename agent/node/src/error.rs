//! Why an effect on the machine did not happen.

use std::io::ErrorKind;

use crate::ledger::LedgerError;

/// Why an effect did not happen. Names the operation and the object.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A file could not be changed.
    #[error("cannot {operation} {path}: {source}")]
    File {
        /// In words.
        operation: &'static str,
        /// Which.
        path: String,
        /// Why.
        source: std::io::Error,
    },
    /// systemd refused or did not answer.
    #[error("cannot {operation} {unit}: {why}")]
    Unit {
        /// In words.
        operation: &'static str,
        /// Full name.
        unit: String,
        /// Why.
        why: String,
    },
    /// A leaf could not be made.
    #[error("cannot issue {leaf}: {why}")]
    Leaf {
        /// Its name.
        leaf: String,
        /// Why.
        why: String,
    },
    /// The cluster's API refused or did not answer.
    #[error("cannot {operation} {object}: {why}")]
    Kube {
        /// In words.
        operation: &'static str,
        /// Kind and name.
        object: String,
        /// Why.
        why: String,
    },
    /// The API server refused an object, or did not answer.
    #[error("cannot apply {object}: {why}")]
    Apply {
        /// Kind and name.
        object: String,
        /// The API server's error.
        why: String,
    },
    /// etcd's cluster refused or did not answer.
    #[error("cannot {operation} {object}: {why}")]
    Etcd {
        /// In words.
        operation: &'static str,
        /// Which member.
        object: String,
        /// Why.
        why: String,
    },
    /// The kernel refused a route.
    #[error("cannot set the route {object}: {why}")]
    Route {
        /// Which.
        object: String,
        /// Why.
        why: String,
    },
    /// The kernel keeps an interface.
    #[error("cannot remove the interface {name}: {why}")]
    Link {
        /// Its name.
        name: String,
        /// Why.
        why: String,
    },
    /// It was planned for an order that is open no more.
    #[error("the order was called off")]
    CalledOff,
    /// An order could not be ended.
    #[error("{0}")]
    Order(String),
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
    pub fn unapplied_object(&self) -> Option<&str> {
        match self {
            Self::Apply { object, .. } => Some(object),
            _ => None,
        }
    }
}

/// An error and its causes in one line.
pub fn chain(error: &dyn std::error::Error) -> String {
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
