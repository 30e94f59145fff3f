//! Reads the container format of releases and extensions: a tar archive with a signed manifest, the
//! signing keys and the images. The signature is not checked here; each machine verifies it.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use machined_proto::v1::UpgradeWish;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::wrong_download;
use crate::files;

/// How many bytes are uploaded per message.
pub const CHUNK_SIZE: usize = 1 << 20;

/// The size limit for the manifest and for each key and signature file. The agent's limit is lower.
const MAX_METADATA_BYTES: u64 = 2 << 20;

/// The offset and the length of a file in the archive, in bytes.
pub type Extent = (u64, u64);

/// An archive whose small files have been read, and whose other files have been indexed.
#[derive(Debug)]
pub struct SignedArchive {
    pub path: PathBuf,
    /// The manifest, keys and signatures.
    pub metadata: UpgradeWish,
    /// The other files that are complete.
    members: Vec<(String, Extent)>,
}

impl SignedArchive {
    /// Reads an archive. `kind` names the expected file in errors, such as "a release file".
    pub fn read(path: &Path, kind: &str) -> Result<Self, String> {
        // Drop the tar error, because it quotes the file's content, and the file may be a config with
        // secrets.
        let fail = |_: std::io::Error| format!("not {kind}");
        let describe = |error| files::describe_io_error(&error);
        // Opening a named pipe would wait for a writer.
        if !std::fs::metadata(path).map_err(describe)?.is_file() {
            return Err(format!("not {kind}"));
        }
        if let Some(why) = wrong_download::describe(path) {
            return Err(format!("not {kind}: {why}"));
        }
        let file = File::open(path).map_err(describe)?;
        let length = file.metadata().map_err(fail)?.len();
        let mut archive = tar::Archive::new(file);
        let (mut metadata, mut members) = (UpgradeWish::default(), Vec::new());
        for entry in archive.entries_with_seek().map_err(fail)? {
            let entry = entry.map_err(fail)?;
            let name = entry.path().map_err(fail)?.display().to_string();
            let content = match name.as_str() {
                "manifest.json" => &mut metadata.manifest,
                "manifest.sig" => &mut metadata.manifest_signatures,
                "keys.pem" => &mut metadata.keys,
                "keys.sig" => &mut metadata.keys_signatures,
                _ => {
                    members.push((name, (entry.raw_file_position(), entry.size())));
                    continue;
                }
            };
            content.clear();
            entry
                .take(MAX_METADATA_BYTES)
                .read_to_end(content)
                .map_err(fail)?;
        }
        if metadata.manifest.is_empty() {
            return Err(format!("not {kind}: the archive has no manifest"));
        }
        members.retain(|(_, (at, size))| at.saturating_add(*size) <= length);
        let path = path.to_owned();
        Ok(Self {
            path,
            metadata,
            members,
        })
    }

    /// Returns where a file is, if the archive has all of its `bytes`.
    pub fn find(&self, name: &str, bytes: u64) -> Result<Extent, String> {
        let mut members = self.members.iter();
        let member = members.find(|(other, (_, size))| other == name && *size == bytes);
        member.map(|(_, extent)| *extent).ok_or_else(|| {
            format!("the file is incomplete: {name} is missing or has the wrong size")
        })
    }

    /// Returns an upload stream: `header`, then the extents in chunks, each converted by `to_message`.
    pub fn stream<T: Send + 'static>(
        &self,
        header: T,
        extents: Vec<Extent>,
        to_message: fn(Vec<u8>) -> T,
    ) -> Result<ReceiverStream<T>, String> {
        let file = File::open(&self.path).map_err(|error| files::describe_io_error(&error))?;
        let (sender, receiver) = mpsc::channel(4);
        tokio::task::spawn_blocking(move || {
            let send = |message| sender.blocking_send(message).is_ok();
            let mut sending = send(header);
            for (mut at, bytes) in extents {
                let end = at + bytes;
                while sending && at < end {
                    let length = usize::try_from(end - at)
                        .unwrap_or(CHUNK_SIZE)
                        .min(CHUNK_SIZE);
                    let mut chunk = vec![0; length];
                    // A read error ends the stream early, and the machine then reports the missing
                    // data.
                    sending = file.read_exact_at(&mut chunk, at).is_ok() && send(to_message(chunk));
                    at += length as u64;
                }
            }
        });
        Ok(ReceiverStream::new(receiver))
    }
}
