//! The groups of options that several commands and the cluster file share.

pub(crate) mod drain;
pub(crate) mod rollout;
