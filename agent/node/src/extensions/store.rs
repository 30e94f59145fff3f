//! The builds of extensions on the state partition.
//!
//! Each build is a directory named by its ID. A build appears and disappears by one rename, so it is
//! either complete or absent.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use data_encoding::HEXLOWER;
use futures_util::{Stream, StreamExt};
use machine_config::Architecture;
use machine_plan::extensions::{
    ExtensionImage, ExtensionManifest, StoredExtension, insufficient_space_for_extension,
    is_extension_id,
};
use machined_proto::v1::ExtensionHeader;
use rustix::fs::{Advice, fadvise, statvfs};
use sha2::{Digest, Sha256};
use tokio::io::AsyncWriteExt;
use tokio::sync::{Mutex, Notify};

use super::records::{read_json, write_json};
use super::verify::{TrustedKeys, VerifiedExtension};
use crate::time::now_ms;
use crate::{durable, paths};

const BUILDS_DIR: &str = "builds";
const INCOMING_DIR: &str = "incoming";
const IMAGE_FILE: &str = "image";
const RECORD_FILE: &str = "record.json";
const HEADER_FILES: [&str; 4] = ["manifest.json", "manifest.sig", "keys.pem", "keys.sig"];

/// A transfer fails if no data arrives for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A machine's extensions and the records about them. Clones share one lock.
#[derive(Debug, Clone)]
pub struct ExtensionStore {
    pub(super) dir: PathBuf,
    pub(super) runtime_dir: PathBuf,
    write_lock: Arc<Mutex<()>>,
    sync_requested: Arc<Notify>,
}

/// Whether an extension file was uploaded to this machine or downloaded from a control plane.
#[derive(Debug, Clone, Copy)]
pub enum Receipt {
    /// An operator or a rollout sent the build. With `activate`, this machine is to use it.
    Sent { activate: bool },
    /// The machine fetched the build from a control plane, which received it at this time.
    Fetched { received_ms: i64 },
}

/// An extension could not be stored.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveExtensionError {
    #[error("{}", .0.message())]
    Transport(tonic::Status),
    #[error("the transfer of the extension timed out: no data was received for a minute")]
    IdleTimeout,
    #[error(
        "the extension's image does not match its signed checksum: the file is truncated or damaged"
    )]
    Damaged,
    #[error("{0}")]
    InsufficientSpace(String),
    #[error("cannot store the extension: {0}")]
    Store(#[from] io::Error),
}

impl Default for ExtensionStore {
    fn default() -> Self {
        Self::new(
            Path::new(paths::EXTENSIONS_DIR),
            Path::new(paths::EXTENSIONS_RUNTIME_DIR),
        )
    }
}

impl ExtensionStore {
    /// Creates a handle. Neither directory has to exist.
    pub fn new(dir: &Path, runtime_dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            runtime_dir: runtime_dir.to_owned(),
            write_lock: Arc::default(),
            sync_requested: Arc::default(),
        }
    }

    /// Whether the machine has ever received an extension.
    pub fn exists(&self) -> bool {
        self.dir.exists()
    }

    /// Asks the task that fetches and deletes builds to run soon.
    pub fn request_sync(&self) {
        self.sync_requested.notify_one();
    }

    pub async fn wait_for_sync_request(&self) {
        self.sync_requested.notified().await;
    }

    fn build_dir(&self, id: &str) -> PathBuf {
        self.dir.join(BUILDS_DIR).join(id)
    }

    pub(super) fn image_path(&self, id: &str) -> PathBuf {
        self.build_dir(id).join(IMAGE_FILE)
    }

    /// Lists the builds, sorted by name and then oldest first.
    pub fn list(&self) -> Vec<StoredExtension> {
        let entries = std::fs::read_dir(self.dir.join(BUILDS_DIR))
            .into_iter()
            .flatten()
            .flatten();
        let mut builds: Vec<_> = entries
            .filter_map(|entry| self.find(entry.file_name().to_str()?))
            .collect();
        builds.sort_by(|a, b| (&a.name, a.received_ms).cmp(&(&b.name, b.received_ms)));
        builds
    }

    pub fn find(&self, id: &str) -> Option<StoredExtension> {
        let path = is_extension_id(id).then(|| self.build_dir(id).join(RECORD_FILE))?;
        read_json::<StoredExtension>(&path).filter(|build| build.id == id)
    }

    /// Returns a stored build's manifest and signatures, unverified.
    pub(super) fn header(&self, id: &str) -> io::Result<ExtensionHeader> {
        let [manifest, manifest_signatures, keys, keys_signatures] =
            HEADER_FILES.map(|name| std::fs::read(self.build_dir(id).join(name)));
        Ok(ExtensionHeader {
            manifest: manifest?,
            manifest_signatures: manifest_signatures?,
            keys: keys?,
            keys_signatures: keys_signatures?,
            ..ExtensionHeader::default()
        })
    }

    /// Returns a stored build's manifest if a trusted key has signed it and this machine can run it.
    pub fn verified_manifest(
        &self,
        id: &str,
        keys: &TrustedKeys,
    ) -> anyhow::Result<ExtensionManifest> {
        let header = self.header(id).context("its file is not on this machine")?;
        let manifest = keys.verify_extension(header)?.manifest;
        match Architecture::NATIVE.describe_mismatch("extension", manifest.architecture) {
            Some(why) => bail!(why),
            None => Ok(manifest),
        }
    }

    /// Reads a build back from the disk. A damaged build is deleted, so that it is fetched again.
    pub(crate) fn verify_or_delete(&self, id: &str) -> anyhow::Result<()> {
        if !self.build_dir(id).exists() {
            bail!("its file is not on this machine");
        }
        let manifest = self.header(id).ok().map(|header| header.manifest);
        let manifest = manifest.filter(|bytes| machine_plan::formats::digest::digest(bytes) == id);
        let image = manifest.and_then(|bytes| Some(ExtensionManifest::parse(&bytes).ok()?.image));
        if image.is_some_and(|image| {
            file_sha256(&self.image_path(id)).is_ok_and(|sum| sum == image.sha256)
        }) {
            return Ok(());
        }
        self.delete(id)
            .context("its file is damaged, and cannot be deleted")?;
        bail!("its file was damaged on this machine's disk, and has been deleted")
    }

    /// Returns a message if `bytes` of extensions do not fit on the state partition.
    pub fn describe_insufficient_space(&self, bytes: u64) -> Option<String> {
        let stats = self.dir.ancestors().find_map(|dir| statvfs(dir).ok())?;
        let [free, total] =
            [stats.f_bavail, stats.f_blocks].map(|n| n.saturating_mul(stats.f_frsize));
        insufficient_space_for_extension(bytes, free, total)
    }

    /// Stores a build, and returns once it is durable. If the build is stored already, `chunks` is not
    /// read, and only the receipt is recorded.
    pub async fn receive(
        &self,
        extension: &VerifiedExtension,
        receipt: Receipt,
        chunks: impl Stream<Item = Result<Vec<u8>, tonic::Status>> + Unpin,
        on_progress: impl Fn(u32),
    ) -> Result<(), ReceiveExtensionError> {
        let _guard = self.write_lock.lock().await;
        if let Some(build) = self.find(&extension.id) {
            return Ok(self.record_receipt(build, receipt)?);
        }
        let (incoming, image) = (self.dir.join(INCOMING_DIR), &extension.manifest.image);
        let _ = std::fs::remove_dir_all(&incoming);
        if let Some(message) = self.describe_insufficient_space(image.bytes) {
            return Err(ReceiveExtensionError::InsufficientSpace(message));
        }
        durable::make_directories(&incoming)?;
        let stored = async {
            write_image(&incoming.join(IMAGE_FILE), image, chunks, on_progress).await?;
            Ok(self.commit_incoming(extension, receipt)?)
        };
        stored
            .await
            .inspect_err(|_| drop(std::fs::remove_dir_all(&incoming)))
    }

    /// Adds the small files to the received image, and moves the directory into place.
    pub(crate) fn commit_incoming(
        &self,
        extension: &VerifiedExtension,
        receipt: Receipt,
    ) -> io::Result<()> {
        let VerifiedExtension {
            id,
            manifest,
            signed,
        } = extension;
        let incoming = self.dir.join(INCOMING_DIR);
        let contents = [
            &signed.message,
            &signed.signatures,
            &signed.keys,
            &signed.keys_signatures,
        ];
        for (name, content) in HEADER_FILES.iter().zip(contents) {
            durable::write_atomically(&incoming.join(name), content, 0o600)?;
        }
        let build = StoredExtension {
            id: id.clone(),
            name: manifest.name.clone(),
            version: manifest.version.clone(),
            level: manifest.level.clone(),
            bytes: manifest.image.bytes,
            is_foreign: manifest.architecture != Architecture::NATIVE,
            ..StoredExtension::default()
        };
        write_json(
            &incoming.join(RECORD_FILE),
            &self.with_receipt(build, receipt),
        )?;
        durable::make_directories(&self.dir.join(BUILDS_DIR))?;
        // A directory whose record is unreadable may be in the way.
        self.delete(id)?;
        durable::rename_without_sync(&incoming, &self.build_dir(id))?;
        durable::sync(&self.dir.join(BUILDS_DIR))?;
        durable::sync(&self.dir)
    }

    /// Records another receipt of a stored build.
    pub fn record_receipt(&self, build: StoredExtension, receipt: Receipt) -> io::Result<()> {
        let path = self.build_dir(&build.id).join(RECORD_FILE);
        write_json(&path, &self.with_receipt(build, receipt))
    }

    /// Makes this machine prefer a stored build, without offering it to other machines as the newest.
    pub(crate) fn prefer(&self, id: &str) -> io::Result<()> {
        let mut build = self.find(id).ok_or(io::ErrorKind::NotFound)?;
        build.requested_ms = Some(self.next_timestamp());
        write_json(&self.build_dir(id).join(RECORD_FILE), &build)
    }

    fn with_receipt(&self, mut build: StoredExtension, receipt: Receipt) -> StoredExtension {
        match receipt {
            Receipt::Fetched { received_ms } => {
                build.received_ms = build.received_ms.max(received_ms)
            }
            Receipt::Sent { activate } => {
                build.received_ms = self.next_timestamp();
                build.requested_ms = build
                    .requested_ms
                    .max(activate.then_some(build.received_ms));
            }
        }
        build
    }

    /// Returns the current time, or a later one if the clock has been set back.
    fn next_timestamp(&self) -> i64 {
        let builds = self.list().into_iter();
        let times = builds.map(|build| build.received_ms.max(build.requested_ms.unwrap_or(0)));
        times.fold(now_ms(), |now, time| now.max(time.saturating_add(1)))
    }

    /// Deletes the builds that `select` returns. No transfer runs meanwhile.
    pub async fn delete_selected(&self, select: impl FnOnce() -> Vec<String>) -> io::Result<()> {
        let _guard = self.write_lock.lock().await;
        let _ = std::fs::remove_dir_all(self.dir.join(INCOMING_DIR));
        select().iter().try_for_each(|id| self.delete(id))
    }

    pub(crate) fn delete(&self, id: &str) -> io::Result<()> {
        let (build, trash) = (
            self.build_dir(id),
            self.dir.join(BUILDS_DIR).join(".deleted"),
        );
        if trash.exists() {
            durable::remove_tree_without_sync(&trash)?;
        }
        if !build.exists() {
            return Ok(());
        }
        durable::rename_without_sync(&build, &trash)?;
        durable::sync(&self.dir.join(BUILDS_DIR))?;
        durable::remove_tree_without_sync(&trash)
    }
}

async fn write_image(
    path: &Path,
    image: &ExtensionImage,
    mut chunks: impl Stream<Item = Result<Vec<u8>, tonic::Status>> + Unpin,
    on_progress: impl Fn(u32),
) -> Result<(), ReceiveExtensionError> {
    let mut file = tokio::fs::File::create(path).await?;
    let (mut digest, mut written, mut reported) = (Sha256::new(), 0, 0);
    while written < image.bytes {
        let next = tokio::time::timeout(IDLE_TIMEOUT, chunks.next()).await;
        let next = next.map_err(|_| ReceiveExtensionError::IdleTimeout)?;
        let chunk = next.transpose().map_err(ReceiveExtensionError::Transport)?;
        let chunk = chunk
            .filter(|chunk| !chunk.is_empty())
            .ok_or(ReceiveExtensionError::Damaged)?;
        digest.update(&chunk);
        file.write_all(&chunk).await?;
        written += chunk.len() as u64;
        let percent = u32::try_from(written.min(image.bytes) * 99 / image.bytes).unwrap_or(99);
        if percent > reported {
            reported = percent;
            on_progress(percent);
        }
    }
    if HEXLOWER.encode(&digest.finalize()) != image.sha256 {
        return Err(ReceiveExtensionError::Damaged);
    }
    // Only `flush` reports an error from the last write.
    file.flush().await?;
    Ok(file.sync_all().await?)
}

/// Hashes a file as it is on the disk, not as it is in the page cache.
fn file_sha256(path: &Path) -> io::Result<String> {
    let mut file = std::fs::File::open(path)?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    let (mut digest, mut chunk) = (Sha256::new(), vec![0; 1 << 20]);
    while let read @ 1.. = file.read(&mut chunk)? {
        digest.update(&chunk[..read]);
    }
    Ok(HEXLOWER.encode(&digest.finalize()))
}
