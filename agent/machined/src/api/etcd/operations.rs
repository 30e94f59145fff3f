//! Preflight checks for operations on this machine's etcd member: leave, discard and recover.
//! Accepted operations are stored in the ledger and carried out by the reconciler.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use machine_node::etcd::cluster::{filter_undecryptable, secrets_key_prefix};
use machine_node::ledger::Ledger;
use machine_plan::etcd::maintenance_lock::LockPurpose;
use machine_plan::etcd::membership::{
    EtcdMember, MemberId, reason_not_to_discard_member_data, reason_not_to_remove_member,
};
use machine_plan::etcd::operation::{EtcdOperationKind, RecoverySource};
use machine_plan::etcd::recovery::undecryptable_secrets_message;
use machine_plan::etcd::snapshot::EncryptedValue;
use machine_plan::health::probe::Probe;
use machine_plan::render::ENCRYPTED_ETCD_VALUE_PREFIX;
use machined_proto::v1;
use machined_proto::v1::etcd_recover_request::Part;
use sha2::{Digest, Sha256};
use tokio::fs::OpenOptions;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;
use tonic::Status;

use crate::api::{NodeControl, convert};

/// A snapshot is a database, whose size is a multiple of this many bytes, followed by its digest.
const SNAPSHOT_PAGE_SIZE: u64 = 512;
const SNAPSHOT_DIGEST_SIZE: u64 = 32;

/// How long a client may be idle during a snapshot upload.
pub(in crate::api) const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

const ROTATED_SNAPSHOT_WARNING: &str = "the snapshot is from before a CA rotation. The machines keep the new CAs, but the tokens in \
     the snapshot's token Secrets are signed with a retired key, and must be recreated";

/// The warning for a snapshot whose API servers used a different CA.
const FOREIGN_SNAPSHOT_WARNING: &str = "the snapshot is from another cluster: it contains that \
                                        cluster's nodes, tokens and Secrets, and no client of \
                                        this cluster would be trusted";

/// The file extension of an incomplete upload. It follows a number that is unique to each call.
const PARTIAL_EXTENSION: &str = "part";
static UPLOAD_COUNTER: AtomicU64 = AtomicU64::new(0);

/// Checks that this machine may leave etcd or discard its data, and returns the operation to store.
pub(in crate::api) async fn check_leave_or_discard_data(
    control: &dyn NodeControl,
    request: v1::EtcdLeaveRequest,
) -> Result<EtcdOperationKind, Status> {
    let survey = control
        .survey_for_recovery()
        .await
        .map_err(|e| Status::failed_precondition(e.to_string()))?;
    let own = |members: &[EtcdMember]| {
        let is =
            |m: &&EtcdMember| Some(m.id) == survey.own_id || m.peer_urls.contains(&survey.peer_url);
        members.iter().find(is).map(|m| m.id)
    };
    if request.discard {
        if !request.force {
            let members = control.list_members_via_peer().await.map_err(|why| {
                Status::failed_precondition(format!(
                    "refusing to discard this machine's etcd data: cannot confirm that another \
                     etcd member with quorum has this data or newer data: {why}"
                ))
            })?;
            match own(&members) {
                // Like this machine, the other members predate a recovery, so their quorum need not
                // be preserved.
                Some(id)
                    if survey.own_id == Some(id)
                        && members.iter().any(EtcdMember::is_replaced_by_other_cluster) => {}
                Some(id) => check_can_discard(control, &members, id).await?,
                None if survey.own_id.is_none() && survey.data != Probe::Absent => {
                    return Err(Status::failed_precondition(format!(
                        "this machine has no record of its etcd member ID, and no member is \
                         listed at {}: if machinectl etcd members confirms that it is not a \
                         member, use --force to discard its data",
                        survey.peer_url
                    )));
                }
                None => {}
            }
        }
        return Ok(EtcdOperationKind::Discard);
    }
    let members = control
        .list_members()
        .await
        .map_err(|e| Status::unavailable(e.to_string()))?;
    let id = own(&members).ok_or_else(|| {
        Status::failed_precondition("this machine is not an etcd member, so it cannot leave etcd")
    })?;
    match reason_not_to_remove_member(&members, id) {
        Some(why) => Err(Status::failed_precondition(why)),
        None => Ok(EtcdOperationKind::Leave),
    }
}

/// Checks that the open etcd operation may be cancelled. A leave whose member is already removed
/// must finish, because nothing else would set the member's stale data aside.
pub(in crate::api) async fn check_can_cancel_operation(
    control: &dyn NodeControl,
    ledger: &Ledger,
) -> Result<(), Status> {
    let operation = ledger
        .etcd_operation()
        .map_err(|e| convert::ledger_error_status(&e))?;
    if !operation
        .is_some_and(|operation| !operation.done && operation.verb == EtcdOperationKind::Leave)
    {
        return Ok(());
    }
    let survey = control
        .survey_for_recovery()
        .await
        .map_err(|e| Status::unavailable(e.to_string()))?;
    let elsewhere = control.list_members_via_peer().await;
    let is_removed =
        |members: &Vec<EtcdMember>| !members.iter().any(|m| Some(m.id) == survey.own_id);
    if elsewhere.is_ok_and(|members| is_removed(&members)) {
        Err(Status::failed_precondition(
            "cannot cancel the operation because this machine is leaving etcd and has not set its data aside yet: retry in a few seconds",
        ))
    } else {
        Ok(())
    }
}

/// Checks that etcd keeps its quorum without this member, and takes the maintenance lock so that no
/// other member goes down meanwhile.
async fn check_can_discard(
    control: &dyn NodeControl,
    members: &[EtcdMember],
    id: MemberId,
) -> Result<(), Status> {
    match reason_not_to_discard_member_data(members, id) {
        Some(why) => Err(Status::failed_precondition(format!(
            "{why}: run machinectl etcd leave and then etcd join, which removes the member before its data is discarded"
        ))),
        None => control
            .acquire_maintenance_lock(LockPurpose::Leave)
            .await
            .map_err(|e| Status::failed_precondition(e.to_string())),
    }
}

/// Returns the source of a recovery, with an explanation of its effects and the reason if it is
/// refused.
pub(in crate::api) async fn plan_recovery(
    control: &dyn NodeControl,
    ledger: &Ledger,
    options: &v1::EtcdRecoverWish,
) -> Result<(RecoverySource, v1::EtcdRecoverResponse), Status> {
    let from = parse_recovery_source(options)?;
    let survey = control
        .survey_for_recovery()
        .await
        .map_err(|e| Status::failed_precondition(e.to_string()))?;
    let foreign_warning = survey
        .is_from_other_cluster(&options.authorities)
        .then_some(FOREIGN_SNAPSHOT_WARNING);
    let refused = survey.reason_recovery_is_impossible(&from).or_else(|| {
        let refused = survey.reason_recovery_is_unsafe(&from);
        refused
            .or_else(|| foreign_warning.map(str::to_owned))
            .filter(|_| !options.force)
    });
    // `force` does not override this check. Restoring old data always needs `force`, which does not
    // imply accepting a cluster with unreadable Secrets.
    let key_problem = missing_key_problem(control, ledger, &from, options).await;
    let refused = refused.or_else(|| key_problem.clone().filter(|_| !options.without_key));
    let mut explanation = survey.describe_state_and_consequences(&from);
    explanation.extend(foreign_warning.map(str::to_owned));
    if survey.is_from_before_rotation(&options.authorities) {
        explanation.push(ROTATED_SNAPSHOT_WARNING.to_owned());
    }
    explanation.extend(key_problem);
    let response = v1::EtcdRecoverResponse {
        order: String::new(),
        refused: refused.unwrap_or_default(),
        explanation,
    };
    Ok((from, response))
}

/// Returns a message if the data to restore has Secrets that this machine's keys cannot decrypt.
/// Data that cannot be read now is checked during the restore.
async fn missing_key_problem(
    control: &dyn NodeControl,
    ledger: &Ledger,
    from: &RecoverySource,
    options: &v1::EtcdRecoverWish,
) -> Option<String> {
    let from_proto = |secret: &v1::EncryptedSecret| EncryptedValue {
        name: secret.name.clone(),
        value: secret.value.clone(),
    };
    let encrypted = match from {
        RecoverySource::Snapshot { .. } => options.encrypted.iter().map(from_proto).collect(),
        RecoverySource::Aside { order: operation } => control
            .set_aside_encrypted_secrets(operation.clone())
            .await
            .ok()?,
        // The current data was written with the current keys.
        RecoverySource::Data => return None,
    };
    let entry = ledger.active_config()?;
    // On an etcd-only machine, other machines' API servers decrypt the data.
    if !entry.bundle.config.role().is_control_plane() {
        return None;
    }
    let keys = &entry.bundle.secrets.as_ref()?.encryption;
    let undecryptable =
        filter_undecryptable(&encrypted, keys, &secrets_key_prefix(&entry.bundle.config));
    let secretbox = |one: &&EncryptedValue| {
        one.value
            .starts_with(ENCRYPTED_ETCD_VALUE_PREFIX.as_bytes())
    };
    let secretbox = undecryptable.iter().any(secretbox);
    let names: Vec<_> = undecryptable.iter().map(|one| one.name.as_str()).collect();
    undecryptable_secrets_message(&names, secretbox)
}

fn parse_recovery_source(options: &v1::EtcdRecoverWish) -> Result<RecoverySource, Status> {
    if options.sha256.is_empty() && options.bytes != 0 {
        let why = "a snapshot upload requires sha256; to recover from this machine's own data, leave sha256 empty and set bytes to 0";
        return Err(Status::invalid_argument(why));
    }
    if !options.sha256.is_empty() && !options.set_aside_by.is_empty() {
        let why = "invalid etcd recovery request: sha256 (a snapshot) and set_aside_by (data on this machine) cannot both be set";
        return Err(Status::invalid_argument(why));
    }
    if options.sha256.is_empty() {
        return Ok(match options.set_aside_by.as_str() {
            "" => RecoverySource::Data,
            operation => RecoverySource::Aside {
                order: operation.to_owned(),
            },
        });
    }
    let sha256 = options.sha256.clone();
    let hex = |c: char| c.is_ascii_digit() || ('a'..='f').contains(&c);
    if sha256.len() != 64 || !sha256.chars().all(hex) {
        let why = "the etcd snapshot's sha256 must be 64 lower-case hexadecimal digits";
        return Err(Status::invalid_argument(why));
    }
    match options.bytes % SNAPSHOT_PAGE_SIZE {
        SNAPSHOT_DIGEST_SIZE if options.bytes > SNAPSHOT_DIGEST_SIZE => {
            Ok(RecoverySource::Snapshot { sha256 })
        }
        _ => Err(Status::invalid_argument(format!(
            "a file of {} bytes is not an etcd snapshot, which consists of \
             {SNAPSHOT_PAGE_SIZE}-byte pages and a {SNAPSHOT_DIGEST_SIZE}-byte digest",
            options.bytes
        ))),
    }
}

/// Receives and stores a snapshot, after verifying both the announced SHA-256 and the snapshot's
/// own trailing digest.
pub(in crate::api) async fn receive_snapshot(
    ledger: &Ledger,
    options: &v1::EtcdRecoverWish,
    parts: impl Stream<Item = Result<v1::EtcdRecoverRequest, Status>>,
) -> Result<(), Status> {
    let path = ledger.etcd_snapshot_path(&options.sha256);
    // Use a unique file name: a call whose client has vanished may still be waiting while the same
    // snapshot is sent again.
    let call = UPLOAD_COUNTER.fetch_add(1, Ordering::Relaxed);
    let part = PartialUpload(path.with_extension(format!("{call}.{PARTIAL_EXTENSION}")));
    write_and_verify(&part.0, options, parts).await?;
    let renamed = machine_node::durable::rename_without_sync(&part.0, &path);
    let synced = renamed.and_then(|()| match path.parent() {
        Some(dir) => machine_node::durable::sync(dir),
        None => Ok(()),
    });
    synced.map_err(|e| {
        Status::internal(format!(
            "cannot store the etcd snapshot that was uploaded for recovery: {e}"
        ))
    })
}

/// A partial upload. It contains every Secret, so it is deleted when the call ends, even if the
/// client disconnects.
struct PartialUpload(PathBuf);

impl Drop for PartialUpload {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

async fn write_and_verify(
    path: &PathBuf,
    request: &v1::EtcdRecoverWish,
    parts: impl Stream<Item = Result<v1::EtcdRecoverRequest, Status>>,
) -> Result<(), Status> {
    let failed = |e: std::io::Error| {
        Status::internal(format!(
            "cannot write the etcd snapshot that is being uploaded for recovery: {e}"
        ))
    };
    let _ = tokio::fs::remove_file(path).await;
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    let mut file = file.await.map_err(failed)?;
    let (mut file_hash, mut database_hash, mut size) = (Sha256::new(), Sha256::new(), 0);
    let mut trailing_digest = Vec::new();
    let mut parts = std::pin::pin!(parts);
    let timed_out = |_| {
        let why = format!(
            "the etcd snapshot upload timed out: no snapshot data was received for {} s",
            UPLOAD_IDLE_TIMEOUT.as_secs()
        );
        Status::deadline_exceeded(why)
    };
    while let Some(part) = timeout(UPLOAD_IDLE_TIMEOUT, parts.next())
        .await
        .map_err(timed_out)?
    {
        let Some(Part::Blob(blob)) = part?.part else {
            return Err(Status::invalid_argument(
                "invalid etcd recovery request: only the first message may contain the recovery \
                 options; later messages must contain snapshot data",
            ));
        };
        // Split the chunk where the database ends and its digest starts.
        let left = (request.bytes - SNAPSHOT_DIGEST_SIZE).saturating_sub(size);
        let split = usize::try_from(left).unwrap_or(usize::MAX).min(blob.len());
        size += blob.len() as u64;
        if size > request.bytes {
            break;
        }
        let (database, digest) = blob.split_at(split);
        database_hash.update(database);
        trailing_digest.extend_from_slice(digest);
        file_hash.update(&blob);
        file.write_all(&blob).await.map_err(failed)?;
    }
    let file_digest = data_encoding::HEXLOWER.encode(&file_hash.finalize());
    if size != request.bytes
        || file_digest != request.sha256
        || trailing_digest[..] != database_hash.finalize()[..]
    {
        return Err(Status::invalid_argument(format!(
            "the {size} bytes uploaded for etcd recovery do not match the snapshot's size or checksum; nothing was changed"
        )));
    }
    file.sync_all().await.map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use machine_node::testing::cluster;

    fn snapshot(data: &[u8]) -> (Vec<u8>, v1::EtcdRecoverWish) {
        let bytes = [data, &Sha256::digest(data)[..]].concat();
        let options = v1::EtcdRecoverWish {
            sha256: data_encoding::HEXLOWER.encode(&Sha256::digest(&bytes)),
            bytes: bytes.len() as u64,
            ..v1::EtcdRecoverWish::default()
        };
        (bytes, options)
    }

    fn parts(
        bytes: &[u8],
        chunk_size: usize,
    ) -> impl Stream<Item = Result<v1::EtcdRecoverRequest, Status>> {
        let part = |blob: &[u8]| {
            let part = Some(Part::Blob(blob.to_vec()));
            Ok(v1::EtcdRecoverRequest { part })
        };
        let parts: Vec<_> = bytes.chunks(chunk_size).map(part).collect();
        futures_util::stream::iter(parts)
    }

    #[tokio::test]
    async fn snapshot_upload_is_stored_only_if_complete_and_intact() {
        let scratch = machine_node::testing::Scratch::new();
        let ledger = cluster::ledger(scratch.path());
        let (bytes, options) = snapshot(&[7; 1024]);
        let path = ledger.etcd_snapshot_path(&options.sha256);
        assert!(parse_recovery_source(&options).is_ok());
        let mut corrupted = bytes.clone();
        corrupted[100] ^= 1;
        let too_long = [&bytes[..], b"x"].concat();
        for damaged in [&bytes[..1000], &corrupted[..], &too_long[..], &[]] {
            let received = receive_snapshot(&ledger, &options, parts(damaged, 100)).await;
            assert!(received.is_err() && !path.exists(), "{}", damaged.len());
        }
        // The declared SHA-256 matches the file, but the snapshot's own trailing digest is wrong.
        let mut other = bytes.clone();
        let last = other.len() - 1;
        other[last] ^= 1;
        let matching_options = v1::EtcdRecoverWish {
            sha256: data_encoding::HEXLOWER.encode(&Sha256::digest(&other)),
            ..options.clone()
        };
        assert!(
            receive_snapshot(&ledger, &matching_options, parts(&other, 100))
                .await
                .is_err()
        );
        for chunk_size in [1, 33, 1000, 5000] {
            receive_snapshot(&ledger, &options, parts(&bytes, chunk_size))
                .await
                .unwrap();
            assert_eq!(std::fs::read(&path).unwrap(), bytes);
        }
        let files = || {
            let files = std::fs::read_dir(path.parent().unwrap()).unwrap().flatten();
            let size = |file: &std::fs::DirEntry| file.metadata().map_or(0, |file| file.len());
            files
                .map(|file| (file.file_name(), size(&file)))
                .collect::<Vec<_>>()
        };
        // The client sends half of the snapshot, then stalls or disconnects.
        let half = || parts(&bytes[..500], 100).chain(futures_util::stream::pending());
        std::fs::remove_file(&path).unwrap();
        {
            let mut call = std::pin::pin!(receive_snapshot(&ledger, &options, half()));
            let arrived = async {
                while files().iter().all(|(_, size)| *size < 500) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::select! {
                result = &mut call => panic!("{result:?}"),
                arrived = timeout(UPLOAD_IDLE_TIMEOUT / 2, arrived) => arrived.unwrap(),
            }
            // The client retries before the server has noticed that the first upload is dead.
            receive_snapshot(&ledger, &options, parts(&bytes, 100))
                .await
                .unwrap();
            assert_eq!(files().len(), 2);
        }
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(files().len(), 1, "no partial file may remain");
        for (sha256, bytes) in [
            ("aa", 544),
            (&options.sha256[..], 512),
            (&options.sha256[..], 32),
        ] {
            let sha256 = sha256.to_owned();
            let options = v1::EtcdRecoverWish {
                sha256,
                bytes,
                ..options.clone()
            };
            assert!(parse_recovery_source(&options).is_err());
        }
    }
}
