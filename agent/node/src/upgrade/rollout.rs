//! Adapters for the control plane machine that leads a rollout: the rollout record, queries of the
//! cluster and its machines, and the cached release.

pub mod cluster;
mod grpc_status;
pub mod record;
mod release_cache;
mod remote;
mod seal;

pub use release_cache::{CachedRelease, ReleaseCache, ReleaseCacheError, ReleaseCacheWriter};
pub use remote::{RemoteError, RolloutClient};

#[cfg(test)]
mod tests {
    mod real;
}
