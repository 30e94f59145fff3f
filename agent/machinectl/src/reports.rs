//! Fetches and formats what machines report, for the commands, the dashboard and the support bundle.

pub(crate) mod etcd;
pub(crate) mod health;
pub(crate) mod host;
pub(crate) mod logs;
pub(crate) mod machine;
pub(crate) mod rollout;
