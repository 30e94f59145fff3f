//! Caches the releases of the open rollout on each control plane machine, to serve the machines that
//! do not have them yet.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use futures_util::{Stream, StreamExt, stream};
use machine_config::Architecture;
use machine_plan::formats::digest::digest;
use machine_plan::upgrade::release::{
    ReleaseManifest, ReleaseManifestError, insufficient_space_message,
};
use machined_proto::v1::prepare_upgrade_request::Part;
use machined_proto::v1::{PrepareUpgradeRequest, UpgradeWish};
use sha2::{Digest, Sha256};
use tokio::fs::File;
use tokio::io::AsyncReadExt;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::durable;
use crate::upgrade::release::{self, ReceiveError};

const PARTS_DIR: &str = "parts";

/// The release's metadata files. The manifest is written last and removed first, so its presence
/// means that the release is complete.
const METADATA_FILES: [&str; 4] = ["keys.pem", "keys.sig", "manifest.sig", "manifest.json"];

/// The number of bytes sent per message.
const CHUNK_SIZE: u64 = 256 << 10;

/// Caches one release for each CPU architecture.
#[derive(Debug, Clone)]
pub struct ReleaseCache {
    dir: PathBuf,
    write_lock: Arc<Mutex<()>>,
}

/// Exclusive write access to the release cache.
#[derive(Debug)]
pub struct ReleaseCacheWriter {
    dir: PathBuf,
    _guard: OwnedMutexGuard<()>,
}

/// A complete release in the cache.
#[derive(Debug, Clone)]
pub struct CachedRelease {
    metadata: UpgradeWish,
    parts: Vec<PathBuf>,
    /// The level of the extensions that fit the release.
    pub extension_level: String,
}

/// A release could not be cached. `E` is the error type of the stream that delivers the release.
#[derive(Debug, thiserror::Error)]
pub enum ReleaseCacheError<E> {
    #[error("{0}")]
    InvalidManifest(ReleaseManifestError),
    #[error("{message}")]
    InsufficientSpace { message: String },
    #[error("{0}")]
    Receive(ReceiveError<E>),
    #[error("cannot store the release in the rollout's release cache: {0}")]
    Store(std::io::Error),
}

/// Returns the directory of an architecture's release. The x86-64 release is in `dir` itself, where an
/// older agent finds it after a rollback, and each other release is in a directory beside `dir`.
fn release_dir(dir: &Path, architecture: Architecture) -> PathBuf {
    let mut path = dir.as_os_str().to_owned();
    if architecture != Architecture::X86_64 {
        path.push(format!("-{architecture}"));
    }
    path.into()
}

impl ReleaseCache {
    /// Creates a cache in `dir`. The directory does not have to exist yet.
    pub fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            write_lock: Arc::default(),
        }
    }

    /// Returns the cached release whose manifest has the digest `wanted`.
    pub fn find_by_digest(&self, wanted: &str) -> Option<CachedRelease> {
        let mut dirs = Architecture::ALL
            .into_iter()
            .map(|one| release_dir(&self.dir, one));
        dirs.find_map(|dir| Self::find_in(&dir, wanted))
    }

    fn find_in(dir: &Path, wanted: &str) -> Option<CachedRelease> {
        let [keys, keys_signatures, manifest_signatures, manifest] =
            METADATA_FILES.map(|name| std::fs::read(dir.join(name)).ok());
        let manifest = manifest.filter(|manifest| digest(manifest) == wanted)?;
        let ReleaseManifest {
            parts,
            extension_level,
            ..
        } = ReleaseManifest::parse(&manifest).ok()?;
        Some(CachedRelease {
            extension_level,
            parts: parts
                .iter()
                .map(|part| dir.join(PARTS_DIR).join(&part.name))
                .collect(),
            metadata: UpgradeWish {
                manifest,
                manifest_signatures: manifest_signatures?,
                keys: keys?,
                keys_signatures: keys_signatures?,
                ..UpgradeWish::default()
            },
        })
    }

    /// Locks the cache for writing. Returns `None` if it is already locked.
    pub fn try_lock(&self) -> Option<ReleaseCacheWriter> {
        let guard = Arc::clone(&self.write_lock).try_lock_owned().ok()?;
        Some(ReleaseCacheWriter {
            dir: self.dir.clone(),
            _guard: guard,
        })
    }

    /// Waits until the cache is unlocked, then locks it for writing.
    pub async fn lock(&self) -> ReleaseCacheWriter {
        ReleaseCacheWriter {
            dir: self.dir.clone(),
            _guard: Arc::clone(&self.write_lock).lock_owned().await,
        }
    }

    /// Verifies the cached releases and removes those that are damaged. A machine's report of a bad
    /// part is not enough, because this may be the last copy.
    pub(super) async fn remove_if_damaged(&self) {
        let Some(writer) = self.try_lock() else {
            return;
        };
        let checked = tokio::task::spawn_blocking(move || {
            let mut damaged = Architecture::ALL
                .into_iter()
                .filter(|one| !writer.is_intact(*one));
            damaged.try_for_each(|one| writer.remove(one))
        });
        if let Ok(Err(error)) = checked.await {
            tracing::warn!(
                "cannot remove the damaged release from the rollout's release cache: {error}"
            );
        }
    }
}

impl ReleaseCacheWriter {
    /// Returns an error message if the disk has too little space for the releases. The largest counts
    /// twice, because this machine holds a second copy while it stages its own release.
    pub fn describe_insufficient_disk_space(
        &self,
        manifests: &[&ReleaseManifest],
    ) -> Option<String> {
        let stats = rustix::fs::statvfs(self.dir.parent()?).ok()?;
        let dirs = manifests
            .iter()
            .map(|one| release_dir(&self.dir, one.architecture));
        let parts = dirs
            .filter_map(|dir| std::fs::read_dir(dir.join(PARTS_DIR)).ok())
            .flatten()
            .flatten();
        let replaced: u64 = parts
            .filter_map(|part| Some(part.metadata().ok()?.len()))
            .sum();
        let sizes = manifests.iter().map(|one| one.total_bytes());
        let largest = sizes.clone().max()?;
        insufficient_space_message(
            sizes.fold(largest, u64::saturating_add),
            stats
                .f_bavail
                .saturating_mul(stats.f_frsize)
                .saturating_add(replaced),
        )
    }

    /// Receives a release and replaces the cached one of its architecture. If the transfer fails, the
    /// cache has no release for that architecture.
    pub async fn receive_and_replace<E>(
        &self,
        metadata: &UpgradeWish,
        blobs: impl Stream<Item = Result<Vec<u8>, E>> + Unpin,
        on_progress: impl Fn(u32),
    ) -> Result<(), ReleaseCacheError<E>> {
        let manifest = ReleaseManifest::parse(&metadata.manifest)
            .map_err(ReleaseCacheError::InvalidManifest)?;
        if let Some(message) = self.describe_insufficient_disk_space(&[&manifest]) {
            return Err(ReleaseCacheError::InsufficientSpace { message });
        }
        self.remove(manifest.architecture)
            .map_err(ReleaseCacheError::Store)?;
        let dir = release_dir(&self.dir, manifest.architecture);
        let stored = async {
            release::receive_release(&dir.join(PARTS_DIR), &manifest, blobs, on_progress)
                .await
                .map_err(ReleaseCacheError::Receive)?;
            let files = [
                &metadata.keys,
                &metadata.keys_signatures,
                &metadata.manifest_signatures,
                &metadata.manifest,
            ];
            let mut files = METADATA_FILES.iter().zip(files);
            files
                .try_for_each(|(name, bytes)| {
                    durable::write_atomically(&dir.join(name), bytes, 0o600)
                })
                .map_err(ReleaseCacheError::<E>::Store)
        };
        stored
            .await
            .inspect_err(|_| drop(self.remove(manifest.architecture)))
    }

    fn is_intact(&self, architecture: Architecture) -> bool {
        let dir = release_dir(&self.dir, architecture);
        let [.., manifest] = METADATA_FILES.map(|name| dir.join(name));
        let manifest = std::fs::read(manifest)
            .ok()
            .and_then(|bytes| ReleaseManifest::parse(&bytes).ok());
        let digest_of_part = |name: &str| {
            let (mut file, mut sum) = (
                std::fs::File::open(dir.join(PARTS_DIR).join(name)).ok()?,
                Sha256::new(),
            );
            let mut chunk = vec![0; 1 << 16];
            while let read @ 1.. = file.read(&mut chunk).ok()? {
                sum.update(&chunk[..read]);
            }
            Some(HEXLOWER.encode(&sum.finalize()))
        };
        manifest.is_some_and(|manifest| {
            manifest
                .parts
                .iter()
                .all(|part| digest_of_part(&part.name).as_ref() == Some(&part.sha256))
        })
    }

    /// Deletes all cached releases.
    pub fn clear(&self) -> std::io::Result<()> {
        Architecture::ALL
            .into_iter()
            .try_for_each(|one| self.remove(one))
    }

    fn remove(&self, architecture: Architecture) -> std::io::Result<()> {
        let dir = release_dir(&self.dir, architecture);
        if !dir.exists() {
            return Ok(());
        }
        let [.., manifest] = METADATA_FILES.map(|name| dir.join(name));
        if manifest.exists() {
            durable::remove_without_sync(&manifest)?;
            durable::sync(&dir)?;
        }
        durable::remove_tree_without_sync(&dir)
    }
}

impl CachedRelease {
    /// Streams the release as `PrepareUpgrade` messages. An unreadable part is skipped, and the
    /// receiver reports the error.
    pub fn into_upload_stream(self) -> impl Stream<Item = PrepareUpgradeRequest> + Send + 'static {
        let chunks = |file: File| {
            stream::unfold(file, |mut file| async {
                let mut chunk = Vec::new();
                (&mut file)
                    .take(CHUNK_SIZE)
                    .read_to_end(&mut chunk)
                    .await
                    .ok()?;
                (!chunk.is_empty()).then_some((Part::Blob(chunk), file))
            })
        };
        let files =
            stream::iter(self.parts).filter_map(|path| async { File::open(path).await.ok() });
        let parts = stream::iter([Part::Wish(self.metadata)]).chain(files.flat_map(chunks));
        parts.map(|part| PrepareUpgradeRequest { part: Some(part) })
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::durable::steps;
    use crate::testing::{Scratch, manifest};

    fn upload<const N: usize>(
        chunks: [Vec<u8>; N],
    ) -> impl Stream<Item = Result<Vec<u8>, Infallible>> + Unpin {
        stream::iter(chunks.map(Ok))
    }

    #[tokio::test]
    async fn cache_serves_a_release_unchanged_and_only_while_it_is_intact() {
        let scratch = Scratch::new();
        let cache = ReleaseCache::new(&scratch.path().join("rollout"));
        let dir = release_dir(&cache.dir, Architecture::NATIVE);
        let (usr, kernel) = (vec![1; 300 << 10], vec![2; 7]);
        let head = UpgradeWish {
            coming_extensions: Default::default(),
            manifest: manifest("1.2.0", &usr, &kernel),
            manifest_signatures: b"signed".to_vec(),
            keys: b"keys".to_vec(),
            keys_signatures: b"vouched".to_vec(),
            dry_run: false,
        };
        let (manifest_digest, writer) = (digest(&head.manifest), cache.try_lock().unwrap());
        assert!(cache.try_lock().is_none());
        writer
            .receive_and_replace(&head, upload([usr.clone(), kernel.clone()]), drop)
            .await
            .unwrap();
        assert!(cache.find_by_digest(&digest(b"another")).is_none());
        let sent: Vec<_> = cache
            .find_by_digest(&manifest_digest)
            .unwrap()
            .into_upload_stream()
            .map(|sent| sent.part.unwrap())
            .collect()
            .await;
        let (first, rest) = usr.split_at(256 << 10);
        assert!(
            sent == [
                Part::Wish(head.clone()),
                Part::Blob(first.to_vec()),
                Part::Blob(rest.to_vec()),
                Part::Blob(kernel)
            ]
        );

        let assert_not_served = |_| {
            assert!(
                cache.find_by_digest(&manifest_digest).is_none(),
                "the release must not be served while its parts are replaced"
            )
        };
        writer
            .receive_and_replace(&head, upload([usr.clone()]), assert_not_served)
            .await
            .unwrap_err();
        assert!(!dir.exists());

        writer
            .receive_and_replace(&head, upload([usr, vec![2; 7]]), drop)
            .await
            .unwrap();
        drop(writer);
        cache.remove_if_damaged().await;
        assert!(cache.find_by_digest(&manifest_digest).is_some());
        durable::write_atomically(&dir.join("parts/kernel.efi"), &[3; 7], 0o600).unwrap();
        cache.remove_if_damaged().await;
        assert!(!dir.exists());
    }

    #[tokio::test]
    async fn releases_of_two_architectures_arrive_in_one_stream_and_are_damaged_separately() {
        let scratch = Scratch::new();
        let cache = ReleaseCache::new(&scratch.path().join("rollout"));
        let heads = Architecture::ALL.map(|architecture| {
            let mut manifest =
                ReleaseManifest::parse(&manifest("1.2.0", &[1; 9], &[1; 7])).unwrap();
            manifest.architecture = architecture;
            UpgradeWish {
                manifest: serde_json::to_vec(&manifest).unwrap(),
                ..UpgradeWish::default()
            }
        });
        let cached = || {
            heads
                .each_ref()
                .map(|head| cache.find_by_digest(&digest(&head.manifest)).is_some())
        };
        let mut blobs = upload([vec![1; 16], vec![1; 16]]);
        for head in &heads {
            cache
                .lock()
                .await
                .receive_and_replace(head, &mut blobs, drop)
                .await
                .unwrap();
        }
        assert_eq!(cached(), [true, true]);
        let part = scratch.path().join("rollout/parts/usr");
        durable::write_atomically(&part, &[2; 9], 0o600).unwrap();
        cache.remove_if_damaged().await;
        assert_eq!(cached(), [false, true]);
        cache.lock().await.clear().unwrap();
        assert!(!scratch.path().join("rollout-arm64").exists());
    }

    #[tokio::test]
    async fn interrupted_cache_update_leaves_a_complete_release_or_none() {
        let scratch = Scratch::new();
        let cache = ReleaseCache::new(&scratch.path().join("rollout"));
        let writer = cache.try_lock().unwrap();
        let head = |byte| UpgradeWish {
            manifest: manifest("1.2.0", &[byte; 9], &[byte; 7]),
            ..UpgradeWish::default()
        };
        let receive = async |byte| {
            let blobs = upload([vec![byte; 16]]);
            writer.receive_and_replace(&head(byte), blobs, drop).await
        };
        let has = |byte| {
            cache
                .find_by_digest(&digest(&head(byte).manifest))
                .is_some()
        };
        for count in 0.. {
            receive(1).await.unwrap();
            assert!(
                has(1) && writer.is_intact(Architecture::NATIVE),
                "after step {count}"
            );
            steps::record(count);
            let interrupted = receive(2).await.is_err();
            steps::recorded();
            assert!(
                !(has(1) || has(2)) || writer.is_intact(Architecture::NATIVE),
                "after step {count}"
            );
            if !interrupted {
                assert!(
                    has(2) && count > 10,
                    "the update must succeed and take more than ten disk steps"
                );
                break;
            }
        }
    }
}
