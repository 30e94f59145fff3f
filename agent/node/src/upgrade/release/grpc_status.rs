//! Converts a failed release upload to the gRPC status that the machine API returns to the sender.

use tonic::{Code, Status};

use super::receive::ReceiveError;

impl From<ReceiveError<Status>> for Status {
    fn from(error: ReceiveError<Status>) -> Self {
        let code = match error {
            ReceiveError::Transport(status) => return status,
            ReceiveError::IdleTimeout => Code::DeadlineExceeded,
            ReceiveError::Truncated | ReceiveError::ChecksumMismatch { .. } => {
                Code::InvalidArgument
            }
            ReceiveError::Store(_) | ReceiveError::EncodeManifest(_) => Code::Internal,
        };
        Self::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_upload_error_has_its_status_code_and_message() {
        let part = "kernel.efi".to_owned();
        for (error, code, expected) in [
            (
                ReceiveError::Transport(Status::cancelled("disconnected")),
                Code::Cancelled,
                "disconnected",
            ),
            (
                ReceiveError::IdleTimeout,
                Code::DeadlineExceeded,
                "no data was received for 60 s",
            ),
            (
                ReceiveError::Truncated,
                Code::InvalidArgument,
                "upload ended early",
            ),
            (
                ReceiveError::ChecksumMismatch { part },
                Code::InvalidArgument,
                "release part kernel.efi does not match",
            ),
            (
                ReceiveError::Store(std::io::Error::other("disk full")),
                Code::Internal,
                "cannot store the release: disk full",
            ),
        ] {
            let status = Status::from(error);
            assert_eq!(status.code(), code, "{status}");
            assert!(status.message().contains(expected), "{status}");
        }
    }
}
