//! Reads a release file: a tar archive with a signed manifest, signing keys and the OS image parts
//! (see image/release.sh).

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use machine_plan::release::Manifest;
use machined_proto::v1::prepare_upgrade_request::Part;
use machined_proto::v1::{PrepareUpgradeRequest, UpgradeWish};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::failure::Failure;
use crate::fetch::{checked, digest_of, fetched};
use crate::files;

/// How many bytes are uploaded per message.
const PIECE: usize = 1 << 20;

/// The maximum size in bytes of the manifest, key and signature files in a release.
const HEAD: u64 = 256 << 10;

/// A release file that has been opened and indexed for upload.
pub struct Release {
    path: PathBuf,
    /// The OS version from the release's manifest.
    pub version: String,
    /// The manifest, keys and signatures, which are sent before the image parts.
    pub wish: UpgradeWish,
    /// The offset and length in bytes of each image part in the file.
    parts: Vec<(u64, u64)>,
    /// The temporary directory of a downloaded release, which is deleted on drop.
    _fetched: Option<tempfile::TempDir>,
}

impl Release {
    /// Opens a release from a local path or an HTTP(S) URL, and checks it against `digest`. A URL
    /// requires a digest.
    pub fn open(release: &Path, digest: Option<&str>) -> Result<Self, Failure> {
        let url = release
            .to_str()
            .filter(|text| text.starts_with("http://") || text.starts_with("https://"));
        let digest = digest.map(checked).transpose()?;
        let (path, fetched) = match url {
            None => (release.to_owned(), None),
            Some(_) if digest.is_none() => {
                return Err(Failure::usage("a release URL requires a digest to verify the download")
                    .next("add the release's digest: --digest sha256:…"));
            }
            Some(url) => {
                let folder = tempfile::tempdir().map_err(|error| {
                    Failure::failed(format!("cannot create a temporary directory for the release: {error}"))
                })?;
                (fetched(url, folder.path())?, Some(folder))
            }
        };
        if let Some(digest) = digest {
            let found = digest_of(&path)?;
            if found != digest {
                let message = format!(
                    "digest mismatch for {}: expected {digest}, but found {found}",
                    release.display()
                );
                return Err(Failure::refused(message)
                    .next("check the digest with whoever published it, and do not use a file that does not match"));
            }
        }
        let mut opened = read(&path)?;
        opened._fetched = fetched;
        Ok(opened)
    }

    /// Returns the upload stream for a machine: the metadata, then the image parts in chunks.
    pub fn stream(&self) -> Result<ReceiverStream<PrepareUpgradeRequest>, Failure> {
        let file =
            File::open(&self.path).map_err(|error| cannot(&self.path, &files::plain(&error)))?;
        let (sender, receiver) = mpsc::channel(4);
        let (wish, parts) = (self.wish.clone(), self.parts.clone());
        tokio::task::spawn_blocking(move || {
            let send = |part| {
                sender
                    .blocking_send(PrepareUpgradeRequest { part: Some(part) })
                    .is_ok()
            };
            let mut goes_on = send(Part::Wish(wish));
            for (mut at, bytes) in parts {
                let end = at + bytes;
                while goes_on && at < end {
                    let length = usize::try_from(end - at).unwrap_or(PIECE).min(PIECE);
                    let mut piece = vec![0; length];
                    // A read error ends the stream early, and the machine then reports the missing
                    // data.
                    goes_on = file.read_exact_at(&mut piece, at).is_ok() && send(Part::Blob(piece));
                    at += length as u64;
                }
            }
        });
        Ok(ReceiverStream::new(receiver))
    }
}

fn cannot(path: &Path, why: &str) -> Failure {
    Failure::usage(format!("{}: {why}", path.display()))
        .next("specify a release file, such as one built by `just release-file`")
}

fn read(path: &Path) -> Result<Release, Failure> {
    // Drop the tar error, because it quotes the file's content, and the file may be a config with
    // secrets.
    let fail = |_: std::io::Error| cannot(path, "not a release file");
    let file = File::open(path).map_err(|error| cannot(path, &files::plain(&error)))?;
    let length = file.metadata().map_err(fail)?.len();
    let mut archive = tar::Archive::new(file);
    let (mut wish, mut found) = (UpgradeWish::default(), Vec::new());
    for entry in archive.entries_with_seek().map_err(fail)? {
        let mut entry = entry.map_err(fail)?;
        let name = entry.path().map_err(fail)?.display().to_string();
        let head = match name.as_str() {
            "manifest.json" => &mut wish.manifest,
            "manifest.sig" => &mut wish.manifest_signatures,
            "keys.pem" => &mut wish.keys,
            "keys.sig" => &mut wish.keys_signatures,
            _ => {
                found.push((name, entry.raw_file_position(), entry.size()));
                continue;
            }
        };
        (&mut entry).take(HEAD).read_to_end(head).map_err(fail)?;
    }
    if wish.manifest.is_empty() {
        return Err(cannot(path, "not a release file: the archive has no manifest"));
    }
    // The signature is not checked here; each machine verifies it.
    let manifest = Manifest::read(&wish.manifest).map_err(|why| cannot(path, &why))?;
    let mut parts = Vec::new();
    for part in &manifest.parts {
        let there = found.iter().find(|(name, at, size)| {
            *name == part.name && *size == part.bytes && at + size <= length
        });
        let (_, at, size) = there
            .ok_or_else(|| cannot(path, &format!("the release file is incomplete: {} is missing", part.name)))?;
        parts.push((*at, *size));
    }
    Ok(Release {
        path: path.to_owned(),
        version: manifest.version.to_string(),
        wish,
        parts,
        _fetched: None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio_stream::StreamExt;

    use super::*;

    fn file(folder: &Path, kernel: &[u8], told: usize) -> PathBuf {
        let manifest = json!({
            "format": 1, "product": "machined", "architecture": "x86-64", "version": "1.2.0", "kubernetes": "v1.37.3", "etcd": "v3.7.4",
            "parts": [
                { "name": "usr", "bytes": 3, "sha256": "0a".repeat(32), "to": { "partition": {
                    "type": "8484680c-9521-48c6-9c11-b0720656f69e", "name": "usr-1.2.0", "id": "8484680c-9521-48c6-9c11-b0720656f69e",
                } } },
                { "name": "kernel.efi", "bytes": told, "sha256": "0a".repeat(32), "to": { "file": "EFI/machined/1.2.0.efi" } },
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
    async fn parts_are_sent_in_the_order_of_the_manifest() {
        let folder = tempfile::tempdir().unwrap();
        let kernel = vec![7; PIECE + 1];
        let path = file(folder.path(), &kernel, kernel.len());
        let release = Release::open(&path, Some(&digest_of(&path).unwrap())).unwrap();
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
    fn what_is_no_whole_release_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let told =
            |path: &Path, digest: Option<&str>| Release::open(path, digest).err().unwrap().message;
        let short = file(folder.path(), b"short", 6);
        assert!(told(&short, None).contains("kernel.efi is missing"));
        assert!(told(&short, Some(&"00".repeat(32))).contains("digest mismatch"));
        assert!(told(Path::new("https://releases.example/1"), None).contains("URL"));
        assert!(told(folder.path(), None).contains("release"));
        let other = folder.path().join("other");
        files::write(&other, b"not a tar archive at all", files::Access::Everyone).unwrap();
        assert!(told(&other, None).contains("not a release file"));
    }
}
