//! Another version of this system: received and judged here, written by what systemd starts for that (`node/release.rs`).

use std::path::Path;

use data_encoding::HEXLOWER;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use machine_node::release::{self, System};
use machine_node::{durable, image};
use machine_pki::{PublicKeys, Signed};
use machine_plan::machine_order::MachineVerb;
use machine_plan::release::{Here, Manifest, Part, Version, refusals};
use machined_proto::v1;
use machined_proto::v1::prepare_upgrade_request::Part as Sent;
use sha2::{Digest, Sha256};
use tokio::fs::File;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::Machine;
use super::power;
use crate::api::audit::Record;
use crate::api::etcd::orders::SILENCE;
use crate::api::peer::Peer;

/// What a caller hears.
pub(super) type Answers = BoxStream<'static, Result<v1::PrepareUpgradeResponse, Status>>;

/// Of all the work, in per cent: until it has come, and until it is written.
const RECEIVED: u64 = 40;

/// Manifests and keys are short.
const HEAD: usize = 256 << 10;

type Answer = mpsc::Sender<Result<v1::PrepareUpgradeResponse, Status>>;

impl Machine {
    /// Judges a release and, unless that is all that was asked for, puts it beside the system that runs.
    pub(super) async fn prepare(
        &self,
        peer: Peer,
        parts: impl Stream<Item = Result<v1::PrepareUpgradeRequest, Status>> + Send + Unpin + 'static,
    ) -> Result<Answers, Status> {
        let mut parts = parts;
        let record = Record::new(&peer, "PrepareUpgrade");
        let first = timeout(SILENCE, parts.next()).await;
        let first =
            first.map_err(|_| Status::deadline_exceeded("nothing was said of the release"))?;
        let Some(Sent::Wish(wish)) = first.transpose()?.and_then(|first| first.part) else {
            return Err(Status::invalid_argument(
                "the first message says what the release is",
            ));
        };
        let dry_run = wish.dry_run;
        let system = self.parts.control.system();
        let judged = self.judged(wish, &system);
        let object = judged.as_ref().map_or_else(
            |_| "no release".to_owned(),
            |(manifest, _)| manifest.version.to_string(),
        );
        let record = record.object(object);
        let (manifest, refused) = match dry_run {
            true => judged?,
            false => self.written_down(record, judged, |_| None).await?,
        };
        if dry_run || !refused.is_empty() {
            let answer = v1::PrepareUpgradeResponse {
                refused,
                ..Default::default()
            };
            return Ok(futures_util::stream::iter([Ok(answer)]).boxed());
        }
        let Ok(turn) = self.upgrades.clone().try_lock_owned() else {
            return Err(Status::failed_precondition(
                "another release is being prepared here: ask again when it is done",
            ));
        };
        let (tell, answers) = mpsc::channel(16);
        let (control, board) = (self.parts.control.clone(), self.parts.board.clone());
        tokio::spawn(async move {
            let _turn = turn;
            let object = format!("version {}", manifest.version);
            let prepared = async {
                receive(&system.folder, &manifest, parts, &tell).await?;
                let mut progress = control.write_release();
                while let Some(step) = progress.next().await {
                    let step = step.map_err(Status::failed_precondition)?;
                    let percent = RECEIVED + u64::from(step.percent) * (100 - RECEIVED) / 100;
                    said(&tell, &step.step, percent).await;
                }
                Ok::<_, Status>(())
            };
            match prepared.await {
                Ok(()) => drop(board.emit(
                    "upgrade",
                    object,
                    "is prepared: it starts with machinectl upgrade",
                )),
                Err(status) => {
                    board.emit(
                        "upgrade",
                        object,
                        format!("was not prepared: {}", status.message()),
                    );
                    // Whoever has gone does not hear it.
                    let _ = tell.send(Err(status)).await;
                }
            }
        });
        Ok(ReceiverStream::new(answers).boxed())
    }

    /// What it is, and what speaks against it.
    fn judged(
        &self,
        wish: v1::UpgradeWish,
        system: &System,
    ) -> Result<(Manifest, Vec<String>), Status> {
        let refused = |why: String| Status::failed_precondition(why);
        if wish.manifest.len().max(wish.keys.len()) > HEAD {
            return Err(Status::invalid_argument(
                "the head of the release is too long: is it one?",
            ));
        }
        let entry = self
            .parts
            .ledger
            .current()
            .ok_or_else(|| refused("there is no config".to_owned()))?;
        let own = entry.bundle.config.release_keys().join("\n");
        let own = PublicKeys::read(own.as_bytes()).unwrap_or_default();
        let roots = std::fs::read(&system.roots).unwrap_or_default();
        let roots = PublicKeys::read(&roots).unwrap_or_default();
        let signed = Signed {
            message: wish.manifest,
            signatures: wish.manifest_signatures,
            keys: wish.keys,
            keys_signatures: wish.keys_signatures,
        };
        let believed = signed
            .by(&roots, &own)
            .map_err(|e| refused(e.to_string()))?;
        let manifest = Manifest::read(believed).map_err(refused)?;
        let etcd = machine_plan::render::embedded_etcd();
        let here = Here {
            version: system.running,
            floor: system.floor,
            started_from_outside: !system.own_disk,
            trying: system.trying(),
            kubernetes: image::kubernetes(),
            etcd: &etcd,
            free: system.free,
            config: &entry.bundle.config,
        };
        let mut found = refusals(&manifest, &here);
        // It would be written over the version that is about to start, or be cut short.
        let open = self.parts.orders.open();
        found.extend(open.map(|open| {
            format!(
                "{} is being carried out: wait for it, or call it off with machinectl cancel",
                open.id
            )
        }));
        Ok((manifest, found))
    }

    /// Restarts the machine with the other version that is here.
    pub(super) async fn start_other(
        &self,
        peer: &Peer,
        request: v1::UpgradeRequest,
    ) -> Result<String, Status> {
        let wrong = |why: String| Status::invalid_argument(why);
        let version: Version = request.version.parse().map_err(wrong)?;
        let system = self.parts.control.system();
        let refused = match system.other {
            _ if !system.own_disk => Some(
                "this machine's kernel comes from outside its disk, which decides what starts"
                    .to_owned(),
            ),
            _ if system.on_trial || system.trying().is_some() => Some(
                "this machine has yet to prove itself with what it was started with: ask again in some minutes"
                    .to_owned(),
            ),
            _ if self.upgrades.try_lock().is_err() => {
                Some("a release is being prepared here: ask again when it is done".to_owned())
            }
            Some(other) if other == version && version < system.floor => Some(format!(
                "version {version} is older than {}, below which nobody goes back",
                system.floor
            )),
            Some(other) if other == version => None,
            Some(other) => Some(format!(
                "version {version} is not here: {other} is beside {}",
                system.running
            )),
            None => Some(format!(
                "there is no other version beside {}",
                system.running
            )),
        };
        let record = Record::new(peer, "Upgrade");
        if let Some(why) = refused {
            return self.noted(record, Err(why)).await;
        }
        let works = self.parts.control.works().await;
        let how = (request.drain_seconds, request.budget_seconds, request.force);
        self.give(
            record,
            power::order(peer, MachineVerb::Upgrade { version, works }, how)?,
        )
        .await
    }
}

/// Of this machine's status.
pub(super) fn versions(system: &System) -> v1::SystemVersions {
    let trial = system.trial.as_ref().filter(|trial| trial.to.is_some());
    let outcome = trial.and_then(|trial| trial.outcome.as_ref());
    let state = match (trial, outcome) {
        (None, _) => "",
        (_, None) => "trying",
        (_, Some(outcome)) if outcome.kept => "kept",
        _ => "went-back",
    };
    let text = |version: Option<Version>| {
        version
            .map(|version| version.to_string())
            .unwrap_or_default()
    };
    v1::SystemVersions {
        running: system.running.to_string(),
        other: text(system.other),
        tried: text(trial.and_then(|trial| trial.to)),
        state: state.to_owned(),
        message: match (trial, outcome) {
            (_, Some(outcome)) => outcome.why.clone(),
            (trial, None) => trial.map(|trial| trial.waits.clone()).unwrap_or_default(),
        },
        since_ms: outcome.map_or(0, |outcome| outcome.at_ms),
    }
}

async fn said(tell: &Answer, step: &str, percent: u64) {
    let percent = u32::try_from(percent).unwrap_or(100);
    let answer = v1::PrepareUpgradeResponse {
        refused: Vec::new(),
        step: step.to_owned(),
        percent,
    };
    // It goes on, whether anybody listens or not.
    let _ = tell.send(Ok(answer)).await;
}

/// Keeps each part once it is what the manifest says, and then that all is there.
async fn receive(
    folder: &Path,
    manifest: &Manifest,
    mut parts: impl Stream<Item = Result<v1::PrepareUpgradeRequest, Status>> + Unpin,
    tell: &Answer,
) -> Result<(), Status> {
    let failed = |e: std::io::Error| Status::internal(format!("cannot keep the release: {e}"));
    // What an earlier one has left takes the room of this one.
    let _ = std::fs::remove_dir_all(folder);
    durable::make_directories(folder).map_err(failed)?;
    let (all, mut done, mut told) = (manifest.bytes().max(1), 0, 0);
    let mut rest = Vec::new();
    for part in &manifest.parts {
        let path = folder.join(&part.name);
        let mut file = File::create(&path).await.map_err(failed)?;
        let (mut digest, mut left) = (Sha256::new(), part.bytes);
        while left > 0 {
            if rest.is_empty() {
                rest = next(&mut parts).await?;
            }
            let taken = usize::try_from(left).unwrap_or(usize::MAX).min(rest.len());
            digest.update(&rest[..taken]);
            file.write_all(&rest[..taken]).await.map_err(failed)?;
            rest.drain(..taken);
            left -= taken as u64;
            done += taken as u64;
            let percent = done * RECEIVED / all;
            if percent > told {
                told = percent;
                said(tell, "receiving", percent).await;
            }
        }
        whole(part, &HEXLOWER.encode(&digest.finalize()))?;
        file.sync_all().await.map_err(failed)?;
    }
    let received = serde_json::to_vec(manifest).map_err(|e| Status::internal(e.to_string()))?;
    durable::replace(&folder.join(release::RECEIVED), &received, 0o600).map_err(failed)
}

async fn next(
    parts: &mut (impl Stream<Item = Result<v1::PrepareUpgradeRequest, Status>> + Unpin),
) -> Result<Vec<u8>, Status> {
    let next = timeout(SILENCE, parts.next()).await.map_err(|_| {
        Status::deadline_exceeded(format!(
            "nothing of the release came for {} s",
            SILENCE.as_secs()
        ))
    })?;
    match next.transpose()?.and_then(|next| next.part) {
        Some(Sent::Blob(blob)) if !blob.is_empty() => Ok(blob),
        _ => Err(Status::invalid_argument(
            "the release ended too early: is its file whole?",
        )),
    }
}

fn whole(part: &Part, found: &str) -> Result<(), Status> {
    match found == part.sha256 {
        true => Ok(()),
        false => Err(Status::invalid_argument(format!(
            "{} is not what the release was signed with: is its file damaged?",
            part.name
        ))),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use serde_json::json;

    use super::*;

    fn manifest(parts: &[(&str, &[u8])]) -> Manifest {
        let part = |(name, content): &(&str, &[u8])| {
            let sha256 = HEXLOWER.encode(&Sha256::digest(content));
            json!({ "name": name, "bytes": content.len(), "sha256": sha256, "to": { "file": format!("EFI/{name}") } })
        };
        serde_json::from_value(json!({
            "format": 1, "product": "machined", "architecture": "x86-64", "version": "1.2.0", "kubernetes": "v1.37.3", "etcd": "v3.7.4",
            "parts": parts.iter().map(part).collect::<Vec<_>>(), "start": { "image": "EFI/b", "arguments": "" },
        }))
        .unwrap()
    }

    #[tokio::test]
    async fn only_what_was_signed_is_kept_however_it_is_cut() {
        let scratch = machine_node::testing::Scratch::new();
        let folder = scratch.path().join("release");
        let (one, two) = (vec![1; 1000], vec![2; 37]);
        let manifest = manifest(&[("a", &one), ("b", &two)]);
        let all = [&one[..], &two].concat();
        let (tell, mut answers) = mpsc::channel(1000);
        let sent = |bytes: &[u8], step: usize| {
            let message = |blob: &[u8]| {
                Ok(v1::PrepareUpgradeRequest {
                    part: Some(Sent::Blob(blob.to_vec())),
                })
            };
            stream::iter(bytes.chunks(step).map(message).collect::<Vec<_>>())
        };
        for step in [1, 999, 1001, 5000] {
            receive(&folder, &manifest, sent(&all, step), &tell)
                .await
                .unwrap();
            assert_eq!(std::fs::read(folder.join("b")).unwrap(), two);
            assert!(folder.join(release::RECEIVED).exists());
        }
        let mut turned = all.clone();
        turned[1010] ^= 1;
        for (bytes, why) in [(&turned[..], "b is not what"), (&all[..1020], "too early")] {
            let told = receive(&folder, &manifest, sent(bytes, 100), &tell)
                .await
                .unwrap_err();
            assert!(told.message().contains(why), "{told}");
            assert!(!folder.join(release::RECEIVED).exists());
        }
        answers.close();
        let mut last = 0;
        while let Some(answer) = answers.recv().await {
            last = answer.unwrap().percent.max(last);
        }
        assert_eq!(u64::from(last), RECEIVED);
    }
}
