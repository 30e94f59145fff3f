//! Reads a release file: a tar archive with a signed manifest, signing keys and the OS image parts
//! (see image/release.sh).

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use machine_plan::release::ReleaseManifest;
use machined_proto::v1::prepare_upgrade_request::Part;
use machined_proto::v1::{PrepareUpgradeRequest, UpgradeWish};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::failure::Failure;
use crate::fetch::{download, file_sha256, parse_digest};
use crate::files;

/// How many bytes are uploaded per message.
const CHUNK_SIZE: usize = 1 << 20;

/// The maximum size in bytes of the manifest, key and signature files in a release.
const MAX_METADATA_BYTES: u64 = 256 << 10;

/// A release file that has been opened and indexed for upload.
pub struct ReleaseFile {
    path: PathBuf,
    /// The OS version from the release's manifest.
    pub version: String,
    /// The manifest, keys and signatures, which are sent before the image parts.
    pub metadata: UpgradeWish,
    /// The offset and length in bytes of each image part in the file.
    parts: Vec<(u64, u64)>,
    /// The temporary directory of a downloaded release, which is deleted on drop.
    _download_dir: Option<tempfile::TempDir>,
}

impl ReleaseFile {
    /// Opens a release from a local path or an HTTP(S) URL, and checks it against `digest`. A URL
    /// requires a digest.
    pub fn open(release: &Path, digest: Option<&str>) -> Result<Self, Failure> {
        let url = release
            .to_str()
            .filter(|text| text.starts_with("http://") || text.starts_with("https://"));
        let digest = digest.map(parse_digest).transpose()?;
        let (path, fetched) = match url {
            None => (release.to_owned(), None),
            Some(_) if digest.is_none() => {
                return Err(Failure::usage(
                    "a release URL requires a digest to verify the download",
                )
                .with_next_step("add the release's digest: --digest sha256:…"));
            }
            Some(url) => {
                let folder = tempfile::tempdir().map_err(|error| {
                    Failure::failed(format!(
                        "cannot create a temporary directory to download the release into: {error}"
                    ))
                })?;
                (download(url, folder.path())?, Some(folder))
            }
        };
        if let Some(digest) = digest {
            let found = file_sha256(&path)?;
            if found != digest {
                let message = format!(
                    "release digest mismatch for {}: expected {digest}, but found {found}",
                    release.display()
                );
                return Err(Failure::refused(message)
                    .with_next_step("check the release's digest with whoever published it, and do not use a release file that does not match"));
            }
        }
        let mut opened = read_release(&path)?;
        opened._download_dir = fetched;
        Ok(opened)
    }

    /// Returns the upload stream for a machine: the metadata, then the image parts in chunks.
    pub fn stream(&self) -> Result<ReceiverStream<PrepareUpgradeRequest>, Failure> {
        let file = File::open(&self.path)
            .map_err(|error| invalid_release(&self.path, &files::describe_io_error(&error)))?;
        let (sender, receiver) = mpsc::channel(4);
        let (metadata, parts) = (self.metadata.clone(), self.parts.clone());
        tokio::task::spawn_blocking(move || {
            let send = |part| {
                sender
                    .blocking_send(PrepareUpgradeRequest { part: Some(part) })
                    .is_ok()
            };
            let mut sending = send(Part::Wish(metadata));
            for (mut at, bytes) in parts {
                let end = at + bytes;
                while sending && at < end {
                    let length = usize::try_from(end - at)
                        .unwrap_or(CHUNK_SIZE)
                        .min(CHUNK_SIZE);
                    let mut chunk = vec![0; length];
                    // A read error ends the stream early, and the machine then reports the missing
                    // data.
                    sending = file.read_exact_at(&mut chunk, at).is_ok() && send(Part::Blob(chunk));
                    at += length as u64;
                }
            }
        });
        Ok(ReceiverStream::new(receiver))
    }
}

fn invalid_release(path: &Path, why: &str) -> Failure {
    Failure::usage(format!("{}: {why}", path.display()))
        .with_next_step("specify a release file, such as one built by `just release-file`")
}

fn read_release(path: &Path) -> Result<ReleaseFile, Failure> {
    // Drop the tar error, because it quotes the file's content, and the file may be a config with
    // secrets.
    let fail = |_: std::io::Error| invalid_release(path, "not a release file");
    let file = File::open(path)
        .map_err(|error| invalid_release(path, &files::describe_io_error(&error)))?;
    let length = file.metadata().map_err(fail)?.len();
    let mut archive = tar::Archive::new(file);
    let (mut metadata, mut found) = (UpgradeWish::default(), Vec::new());
    for entry in archive.entries_with_seek().map_err(fail)? {
        let mut entry = entry.map_err(fail)?;
        let name = entry.path().map_err(fail)?.display().to_string();
        let head = match name.as_str() {
            "manifest.json" => &mut metadata.manifest,
            "manifest.sig" => &mut metadata.manifest_signatures,
            "keys.pem" => &mut metadata.keys,
            "keys.sig" => &mut metadata.keys_signatures,
            _ => {
                found.push((name, entry.raw_file_position(), entry.size()));
                continue;
            }
        };
        (&mut entry)
            .take(MAX_METADATA_BYTES)
            .read_to_end(head)
            .map_err(fail)?;
    }
    if metadata.manifest.is_empty() {
        return Err(invalid_release(
            path,
            "not a release file: the archive has no manifest",
        ));
    }
    // The signature is not checked here; each machine verifies it.
    let manifest = ReleaseManifest::parse(&metadata.manifest)
        .map_err(|why| invalid_release(path, &why.to_string()))?;
    let mut parts = Vec::new();
    for part in &manifest.parts {
        let entry_of_part = found.iter().find(|(name, at, size)| {
            *name == part.name && *size == part.bytes && at + size <= length
        });
        let (_, at, size) = entry_of_part.ok_or_else(|| {
            invalid_release(
                path,
                &format!(
                    "the release file is incomplete: {} is missing or has the wrong size",
                    part.name
                ),
            )
        })?;
        parts.push((*at, *size));
    }
    Ok(ReleaseFile {
        path: path.to_owned(),
        version: manifest.version.to_string(),
        metadata,
        parts,
        _download_dir: None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio_stream::StreamExt;

    use super::*;

    fn write_release_file(folder: &Path, kernel: &[u8], declared_size: usize) -> PathBuf {
        let manifest = json!({
            "format": 1, "product": "machined", "architecture": "x86-64", "version": "1.2.0", "kubernetes": "v1.37.3", "etcd": "v3.7.4",
            "parts": [
                { "name": "usr", "bytes": 3, "sha256": "0a".repeat(32), "to": { "partition": {
                    "type": "8484680c-9521-48c6-9c11-b0720656f69e", "name": "usr-1.2.0", "id": "8484680c-9521-48c6-9c11-b0720656f69e",
                } } },
                { "name": "kernel.efi", "bytes": declared_size, "sha256": "0a".repeat(32), "to": { "file": "EFI/machined/1.2.0.efi" } },
            ],
            "start": { "image": "EFI/machined/1.2.0.efi", "arguments": "quiet" },
        });
        let path = folder.join("release");
        let mut archive = tar::Builder::new(File::create(&path).unwrap());
        let manifest = manifest.to_string();
        for (name, content) in [
            ("manifest.json", manifest.as_bytes()),
            ("manifest.sig", b"sig"),
            ("kernel.efi", kernel),
            ("usr", b"usr"),
        ] {
            let mut header = tar::Header::new_ustar();
            header.set_size(content.len() as u64);
            header.set_cksum();
            archive.append_data(&mut header, name, content).unwrap();
        }
        archive.finish().unwrap();
        path
    }

    #[tokio::test]
    async fn release_stream_sends_the_signed_header_then_usr_then_the_kernel() {
        let folder = tempfile::tempdir().unwrap();
        let kernel = vec![7; CHUNK_SIZE + 1];
        let path = write_release_file(folder.path(), &kernel, kernel.len());
        let release = ReleaseFile::open(&path, Some(&file_sha256(&path).unwrap())).unwrap();
        assert_eq!(release.version, "1.2.0");
        let sent: Vec<_> = release
            .stream()
            .unwrap()
            .map(|request| request.part.unwrap())
            .collect()
            .await;
        let [Part::Wish(wish), rest @ ..] = sent.as_slice() else {
            panic!("the stream does not start with a header")
        };
        assert_eq!(wish.manifest_signatures, b"sig");
        let blobs = rest.iter().map(|part| match part {
            Part::Blob(blob) => &blob[..],
            Part::Wish(_) => panic!("the stream has a second header"),
        });
        assert!(
            blobs
                .flatten()
                .copied()
                .eq(b"usr".iter().chain(&kernel).copied())
        );
    }

    #[test]
    fn invalid_release_file_is_rejected_with_the_reason() {
        let folder = tempfile::tempdir().unwrap();
        let open_error = |path: &Path, digest: Option<&str>| {
            ReleaseFile::open(path, digest).err().unwrap().message
        };
        let short = write_release_file(folder.path(), b"short", 6);
        assert!(open_error(&short, None).contains("kernel.efi is missing"));
        assert!(open_error(&short, Some(&"00".repeat(32))).contains("digest mismatch"));
        assert!(open_error(Path::new("https://releases.example/1"), None).contains("URL"));
        assert!(open_error(folder.path(), None).contains("release"));
        let other = folder.path().join("other");
        files::write_atomically(
            &other,
            b"not a tar archive at all",
            files::FilePermissions::Everyone,
        )
        .unwrap();
        assert!(open_error(&other, None).contains("not a release file"));
    }
}
