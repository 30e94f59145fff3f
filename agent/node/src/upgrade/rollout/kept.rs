//! Caches the release of the open rollout on each control plane machine, to serve the machines that
//! do not have it yet.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use futures_util::{Stream, StreamExt, stream};
use machine_plan::digest::digest;
use machine_plan::release::{Manifest, no_room};
use machined_proto::v1::prepare_upgrade_request::Part;
use machined_proto::v1::{PrepareUpgradeRequest, UpgradeWish};
use sha2::{Digest, Sha256};
use tokio::fs::File;
use tokio::io::AsyncReadExt;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tonic::Status;

use crate::durable;
use crate::upgrade::release;

const PARTS: &str = "parts";

/// The release's metadata files. The manifest is written last and removed first, so its presence
/// means that the release is complete.
const HEAD: [&str; 4] = ["keys.pem", "keys.sig", "manifest.sig", "manifest.json"];

/// The number of bytes sent per message.
const PIECE: u64 = 256 << 10;

/// A directory that caches one release.
#[derive(Debug, Clone)]
pub struct Kept {
    folder: PathBuf,
    changing: Arc<Mutex<()>>,
}

/// Exclusive write access to the release cache.
#[derive(Debug)]
pub struct Changing {
    folder: PathBuf,
    _alone: OwnedMutexGuard<()>,
}

/// A complete release in the cache.
#[derive(Debug, Clone)]
pub struct Release {
    head: UpgradeWish,
    parts: Vec<PathBuf>,
}

impl Kept {
    /// Creates a cache in `dir`. The directory does not have to exist yet.
    pub fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            changing: Arc::default(),
        }
    }

    /// Returns the cached release if its manifest has the digest `wanted`.
    pub fn open(&self, wanted: &str) -> Option<Release> {
        let [keys, keys_signatures, manifest_signatures, manifest] =
            HEAD.map(|name| std::fs::read(self.folder.join(name)).ok());
        let manifest = manifest.filter(|manifest| digest(manifest) == wanted)?;
        let parts = Manifest::read(&manifest).ok()?.parts;
        Some(Release {
            parts: parts
                .iter()
                .map(|part| self.folder.join(PARTS).join(&part.name))
                .collect(),
            head: UpgradeWish {
                manifest,
                manifest_signatures: manifest_signatures?,
                keys: keys?,
                keys_signatures: keys_signatures?,
                dry_run: false,
            },
        })
    }

    /// Locks the cache for writing. Returns `None` if it is already locked.
    pub fn change(&self) -> Option<Changing> {
        let alone = Arc::clone(&self.changing).try_lock_owned().ok()?;
        Some(Changing {
            folder: self.folder.clone(),
            _alone: alone,
        })
    }

    /// Waits until the cache is unlocked, then locks it for writing.
    pub async fn wait(&self) -> Changing {
        Changing {
            folder: self.folder.clone(),
            _alone: Arc::clone(&self.changing).lock_owned().await,
        }
    }

    /// Verifies the cached release and removes it if it is damaged. A machine's report of a bad
    /// part is not enough, because this may be the last copy.
    pub(super) async fn forget_if_damaged(&self) {
        let Some(changing) = self.change() else {
            return;
        };
        let checked = tokio::task::spawn_blocking(move || {
            if changing.is_whole() {
                Ok(())
            } else {
                changing.forget()
            }
        });
        if let Ok(Err(error)) = checked.await {
            tracing::warn!("cannot remove the damaged release: {error}");
        }
    }
}

impl Changing {
    /// Returns an error message if the disk has too little space for the release. Twice its size is
    /// needed, because this machine holds a second copy while it stages the release.
    pub fn no_room(&self, manifest: &Manifest) -> Option<String> {
        let room = rustix::fs::statvfs(self.folder.parent()?).ok()?;
        let parts = std::fs::read_dir(self.folder.join(PARTS))
            .into_iter()
            .flatten()
            .flatten();
        let replaced: u64 = parts
            .filter_map(|part| Some(part.metadata().ok()?.len()))
            .sum();
        no_room(
            manifest.bytes().saturating_mul(2),
            room.f_bavail
                .saturating_mul(room.f_frsize)
                .saturating_add(replaced),
        )
    }

    /// Receives a release and replaces the cached one. If the transfer fails, the cache is left
    /// empty.
    pub async fn receive(
        &self,
        head: &UpgradeWish,
        blobs: impl Stream<Item = Result<Vec<u8>, Status>> + Unpin,
        came: impl Fn(u32),
    ) -> Result<(), Status> {
        let manifest = Manifest::read(&head.manifest).map_err(Status::failed_precondition)?;
        if let Some(why) = self.no_room(&manifest) {
            return Err(Status::failed_precondition(why));
        }
        let failed = |e: std::io::Error| Status::internal(format!("cannot store the release: {e}"));
        self.forget().map_err(failed)?;
        let kept = async {
            release::receive(&self.folder.join(PARTS), &manifest, blobs, came).await?;
            let files = [
                &head.keys,
                &head.keys_signatures,
                &head.manifest_signatures,
                &head.manifest,
            ];
            let mut files = HEAD.iter().zip(files);
            files
                .try_for_each(|(name, bytes)| {
                    durable::replace(&self.folder.join(name), bytes, 0o600)
                })
                .map_err(failed)
        };
        kept.await.inspect_err(|_| drop(self.forget()))
    }

    fn is_whole(&self) -> bool {
        let [.., manifest] = HEAD.map(|name| self.folder.join(name));
        let manifest = std::fs::read(manifest)
            .ok()
            .and_then(|bytes| Manifest::read(&bytes).ok());
        let found = |name: &str| {
            let (mut file, mut sum) = (
                std::fs::File::open(self.folder.join(PARTS).join(name)).ok()?,
                Sha256::new(),
            );
            let mut piece = vec![0; 1 << 16];
            while let read @ 1.. = file.read(&mut piece).ok()? {
                sum.update(&piece[..read]);
            }
            Some(HEXLOWER.encode(&sum.finalize()))
        };
        manifest.is_some_and(|manifest| {
            manifest
                .parts
                .iter()
                .all(|part| found(&part.name).as_ref() == Some(&part.sha256))
        })
    }

    /// Deletes the cached release.
    pub fn forget(&self) -> std::io::Result<()> {
        if !self.folder.exists() {
            return Ok(());
        }
        let [.., manifest] = HEAD.map(|name| self.folder.join(name));
        if manifest.exists() {
            durable::remove(&manifest)?;
            durable::sync(&self.folder)?;
        }
        durable::remove_all(&self.folder)
    }
}

impl Release {
    /// Streams the release as `PrepareUpgrade` messages. An unreadable part is skipped, and the
    /// receiver reports the error.
    pub fn stream(self) -> impl Stream<Item = PrepareUpgradeRequest> + Send + 'static {
        let pieces = |file: File| {
            stream::unfold(file, |mut file| async {
                let mut piece = Vec::new();
                (&mut file).take(PIECE).read_to_end(&mut piece).await.ok()?;
                (!piece.is_empty()).then_some((Part::Blob(piece), file))
            })
        };
        let files =
            stream::iter(self.parts).filter_map(|path| async { File::open(path).await.ok() });
        let parts = stream::iter([Part::Wish(self.head)]).chain(files.flat_map(pieces));
        parts.map(|part| PrepareUpgradeRequest { part: Some(part) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable::steps;
    use crate::testing::{Scratch, manifest};

    #[tokio::test]
    async fn a_release_is_given_on_as_it_came_and_only_while_it_is_whole() {
        let scratch = Scratch::new();
        let kept = Kept::new(&scratch.path().join("rollout"));
        let (usr, kernel) = (vec![1; 300 << 10], vec![2; 7]);
        let head = UpgradeWish {
            manifest: manifest("1.2.0", &usr, &kernel),
            manifest_signatures: b"signed".to_vec(),
            keys: b"keys".to_vec(),
            keys_signatures: b"vouched".to_vec(),
            dry_run: false,
        };
        let (wanted, changing) = (digest(&head.manifest), kept.change().unwrap());
        assert!(kept.change().is_none());
        changing
            .receive(
                &head,
                stream::iter([Ok(usr.clone()), Ok(kernel.clone())]),
                drop,
            )
            .await
            .unwrap();
        assert!(kept.open(&digest(b"another")).is_none());
        let sent: Vec<_> = kept
            .open(&wanted)
            .unwrap()
            .stream()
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

        let gone = |_| assert!(kept.open(&wanted).is_none(), "the release must not be served while its parts are replaced");
        changing
            .receive(&head, stream::iter([Ok(usr.clone())]), gone)
            .await
            .unwrap_err();
        assert!(!kept.folder.exists());

        changing
            .receive(&head, stream::iter([Ok(usr), Ok(vec![2; 7])]), drop)
            .await
            .unwrap();
        drop(changing);
        kept.forget_if_damaged().await;
        assert!(kept.open(&wanted).is_some());
        durable::replace(
            &scratch.path().join("rollout/parts/kernel.efi"),
            &[3; 7],
            0o600,
        )
        .unwrap();
        kept.forget_if_damaged().await;
        assert!(!kept.folder.exists());
    }

    #[tokio::test]
    async fn whoever_is_ended_while_it_is_replaced_leaves_a_whole_release_or_none() {
        let scratch = Scratch::new();
        let kept = Kept::new(&scratch.path().join("rollout"));
        let changing = kept.change().unwrap();
        let head = |byte| UpgradeWish {
            manifest: manifest("1.2.0", &[byte; 9], &[byte; 7]),
            ..UpgradeWish::default()
        };
        let receive = async |byte| {
            let blobs = stream::iter([Ok(vec![byte; 16])]);
            changing.receive(&head(byte), blobs, drop).await
        };
        let has = |byte| kept.open(&digest(&head(byte).manifest)).is_some();
        for count in 0.. {
            receive(1).await.unwrap();
            assert!(has(1) && changing.is_whole(), "after step {count}");
            steps::record(count);
            let ended = receive(2).await.is_err();
            steps::recorded();
            assert!(
                !(has(1) || has(2)) || changing.is_whole(),
                "after step {count}"
            );
            if !ended {
                assert!(has(2) && count > 10, "the update must succeed and take more than ten disk steps");
                break;
            }
        }
    }
}
