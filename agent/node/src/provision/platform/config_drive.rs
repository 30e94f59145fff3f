//! Reads files from an OpenStack config drive, the disk labelled `config-2`.

use std::io::{ErrorKind, Read};
use std::path::Path;

use rustix::fs::{Mode, OFlags};

use super::error::MetadataError;
use super::http_client::{Document, MAX_DOCUMENT_BYTES};
use crate::error::format_error_chain;
use crate::host::systemd::Systemd;

const MOUNT_UNIT: &str = "run-machined\\x2dconfigdrive.mount";
const MOUNT_POINT: &str = "/run/machined-configdrive";

/// The content of a file, or `None` if the file does not exist.
type FileResult = Result<Option<Document>, MetadataError>;

/// Mounts the drive, reads the files, and unmounts the drive even if the caller is cancelled.
pub(super) async fn read_files<const N: usize>(
    paths: [&'static str; N],
) -> Result<[FileResult; N], MetadataError> {
    tokio::spawn(Box::pin(mount_read_and_unmount(paths)))
        .await
        .map_err(drive_error)?
}

async fn mount_read_and_unmount<const N: usize>(
    paths: [&'static str; N],
) -> Result<[FileResult; N], MetadataError> {
    // Two readers would unmount the drive under each other.
    static READER: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _only_reader = READER.lock().await;
    let systemd = Systemd::default();
    systemd.start(MOUNT_UNIT).await.map_err(drive_error)?;
    let read = move || paths.map(|path| read_file(Path::new(MOUNT_POINT), path));
    let files = tokio::task::spawn_blocking(read).await;
    systemd.stop(MOUNT_UNIT).await.map_err(drive_error)?;
    files.map_err(drive_error)
}

/// Reads a regular file. No part of `path` may be a symlink, which could lead off the drive.
pub(super) fn read_file(root: &Path, path: &str) -> FileResult {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let root = rustix::fs::open(root, flags, Mode::empty()).map_err(drive_error)?;
    let opened = path.split('/').try_fold(root, |parent, name| {
        rustix::fs::openat(parent, name, flags, Mode::empty())
    });
    let file = match opened {
        Ok(descriptor) => std::fs::File::from(descriptor),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(drive_error(error)),
    };
    if !file.metadata().map_err(drive_error)?.is_file() {
        return Err(MetadataError::ConfigDrive(format!(
            "{path} is not a regular file"
        )));
    }
    let mut bytes = Document::default();
    file.take(MAX_DOCUMENT_BYTES as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(drive_error)?;
    if bytes.len() > MAX_DOCUMENT_BYTES {
        return Err(MetadataError::ResponseTooLarge);
    }
    Ok(Some(bytes))
}

fn drive_error(error: impl std::error::Error) -> MetadataError {
    MetadataError::ConfigDrive(format_error_chain(&error))
}
