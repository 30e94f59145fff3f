//! Decisions about the rotation of the cluster's CAs and service account key.

pub mod key_rotation;
pub mod retired_ca;
