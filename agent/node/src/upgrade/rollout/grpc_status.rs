//! Converts a release cache error to the gRPC status that the machine API returns to the sender.

use tonic::{Code, Status};

use super::release_cache::ReleaseCacheError;

impl From<ReleaseCacheError<Status>> for Status {
    fn from(error: ReleaseCacheError<Status>) -> Self {
        let code = match error {
            ReleaseCacheError::Receive(error) => return error.into(),
            ReleaseCacheError::InvalidManifest(_) | ReleaseCacheError::InsufficientSpace { .. } => {
                Code::FailedPrecondition
            }
            ReleaseCacheError::Store(_) => Code::Internal,
        };
        Self::new(code, error.to_string())
    }
}
