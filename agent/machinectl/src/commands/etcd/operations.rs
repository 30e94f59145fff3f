//! The commands that start an etcd operation on one machine: `etcd leave`, `etcd join` and `etcd
//! recover`.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use machine_plan::etcd::backup::is_backup_name;
use machine_plan::etcd::snapshot::{
    EncryptedValue, SnapshotChecksumVerifier, sample_encrypted_values,
};
use machined_proto::v1::etcd_recover_request::Part;
use machined_proto::v1::{
    EncryptedSecret, EtcdJoinRequest, EtcdLeaveRequest, EtcdRecoverRequest, EtcdRecoverResponse,
    EtcdRecoverWish,
};

use super::backups;
use super::ca_scanner::SnapshotCaScanner;
use crate::args::RecoverArgs;
use crate::client::connection::ApiConnection;
use crate::client::session::{GlobalArgs, Session};
use crate::failure::Failure;
use crate::secrets_file::encrypted as age;
use crate::{command, files, time};

/// The size in bytes of each snapshot chunk that is read or uploaded.
const CHUNK_SIZE: usize = 256 << 10;

/// The slowest upload rate that the timeout for sending a snapshot allows for.
const MIN_UPLOAD_BYTES_PER_SECOND: u64 = 256 << 10;

/// Extra time for a recovery request, because the machine first queries every etcd member and waits
/// for the unreachable ones.
const MEMBER_SURVEY_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) async fn leave(session: &Session, discard: bool, force: bool) -> Result<(), Failure> {
    let verb = "etcd leave";
    let target = session.single_target(verb)?;
    let link = session.connect(&target).await?;
    let mut machine = link.machine_client();
    let call = machine.etcd_leave(EtcdLeaveRequest { discard, force });
    let operation_id = link.await_response(verb, call).await?.order;
    let (node, node_flag_value) = (target.label(), session.node_flag_value(&target));
    let then = if discard {
        command!(
            "the machine will rejoin etcd with empty data. Follow it with: machinectl status --wait -n {}",
            node_flag_value
        )
    } else {
        command!(
            "the machine stays out of etcd until you run: machinectl etcd join -n {}",
            node_flag_value
        )
    };
    files::print_to_stdout(&format!(
        "{node}: etcd leave requested (operation {operation_id}); {then}\n"
    ))
}

pub(super) async fn join(session: &Session) -> Result<(), Failure> {
    let verb = "etcd join";
    let target = session.single_target(verb)?;
    let link = session.connect(&target).await?;
    let mut machine = link.machine_client();
    link.await_response(verb, machine.etcd_join(EtcdJoinRequest {}))
        .await?;
    let status = command!(
        "machinectl status --wait -n {}",
        session.node_flag_value(&target)
    );
    files::print_to_stdout(&format!(
        "{}: joining etcd. Follow it with: {status}\n",
        target.label()
    ))
}

pub(super) async fn recover(
    common: &GlobalArgs,
    session: &Session,
    args: &RecoverArgs,
) -> Result<(), Failure> {
    let verb = "etcd recover";
    let target = session.single_target(verb)?;
    let mut snapshot = match &args.from {
        Some(path) => Some(
            VerifiedSnapshot::open_or_download(common, session, path, args.identity.as_deref())
                .await?,
        ),
        None => None,
    };
    let options = |dry_run| EtcdRecoverWish {
        sha256: snapshot
            .as_ref()
            .map_or_else(String::new, |s| s.sha256.clone()),
        bytes: snapshot.as_ref().map_or(0, |s| s.bytes),
        dry_run,
        force: args.force,
        set_aside_by: args.from_backup.clone().unwrap_or_default(),
        authorities: snapshot
            .as_ref()
            .map_or_else(Vec::new, |s| s.ca_fingerprints.clone()),
        encrypted: snapshot
            .as_ref()
            .map_or_else(Vec::new, |s| s.encrypted.clone()),
        without_key: args.without_key,
    };
    let (dry, real) = (options(true), options(false));
    let link = session.connect(&target).await?;
    let limit = session.limits.call + MEMBER_SURVEY_TIMEOUT;
    let preview = send_recover_request(&link, limit, dry, stream::empty()).await?;
    for line in &preview.explanation {
        files::print_to_stdout(&format!("- {line}\n"))?;
    }
    if !preview.refused.is_empty() {
        return Err(Failure::failed(format!(
            "{}: {verb}: refused: {}",
            link.target(),
            preview.refused
        )));
    }
    if args.dry_run {
        return files::print_to_stdout(
            "dry run: nothing was changed. To recover etcd, run the command again without --dry-run\n",
        );
    }
    let limit = limit + Duration::from_secs(real.bytes / MIN_UPLOAD_BYTES_PER_SECOND);
    let parts = snapshot
        .as_mut()
        .map(VerifiedSnapshot::chunks)
        .transpose()?;
    let parts = match parts {
        Some(parts) => parts.left_stream(),
        None => stream::empty().right_stream(),
    };
    let response = send_recover_request(&link, limit, real, parts).await?;
    let status = command!(
        "machinectl status --wait -n {}",
        session.node_flag_value(&target)
    );
    let (node, operation_id) = (target.label(), response.order);
    files::print_to_stdout(&format!(
        "{node}: etcd recovery requested (operation {operation_id}). Follow it with: {status}\n"
    ))
}

async fn send_recover_request(
    link: &ApiConnection,
    limit: Duration,
    options: EtcdRecoverWish,
    parts: impl Stream<Item = Vec<u8>> + Send + 'static,
) -> Result<EtcdRecoverResponse, Failure> {
    let verb = "etcd recover";
    let part = |part| EtcdRecoverRequest { part: Some(part) };
    let first = stream::iter([part(Part::Wish(options))]);
    let messages = first.chain(parts.map(move |blob| part(Part::Blob(blob))));
    let mut machine = link.machine_client();
    match tokio::time::timeout(limit, machine.etcd_recover(messages)).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(link.grpc_status_to_failure(verb, &status)),
        Err(_) => Err(Failure::unreachable(format!(
            "{}: {verb}: no response within {}",
            link.target(),
            time::format_duration(limit)
        ))),
    }
}

/// Extracts encrypted Secrets from a snapshot, so that the machine can check whether its keys
/// decrypt them.
fn encrypted_secrets(file: &File) -> Vec<EncryptedSecret> {
    let read = sample_encrypted_values(|at, length| {
        let mut part = vec![0; length];
        file.read_exact_at(&mut part, at)?;
        Ok(part)
    });
    let to_proto = |sample: EncryptedValue| EncryptedSecret {
        name: sample.name,
        value: sample.value,
    };
    match read {
        Ok(found) => found.into_iter().map(to_proto).collect(),
        Err(why) => {
            crate::tell!(
                "cannot determine which encryption keys the etcd snapshot's Secrets need, so the \
                 recovery continues without that check: {why}"
            );
            Vec::new()
        }
    }
}

/// An open etcd snapshot file whose checksum has been verified.
struct VerifiedSnapshot {
    file: File,
    sha256: String,
    bytes: u64,
    ca_fingerprints: Vec<String>,
    encrypted: Vec<EncryptedSecret>,
}

impl VerifiedSnapshot {
    /// Opens the snapshot file at `path`. If no such file exists and `path` is a backup name,
    /// downloads that backup from a machine.
    async fn open_or_download(
        common: &GlobalArgs,
        session: &Session,
        path: &Path,
        identity: Option<&Path>,
    ) -> Result<Self, Failure> {
        let name = path.to_str().filter(|name| is_backup_name(name));
        let Some(name) = name.filter(|_| !path.exists()) else {
            return Self::open(path, identity);
        };
        let (link, backup) = backups::find_machine_with_backup(session, name).await?;
        let failed = |e: std::io::Error| {
            Failure::failed(format!(
                "cannot store etcd backup {name} in a temporary file: {e}"
            ))
        };
        // The temporary file is unnamed, so nothing is left behind even if this process is killed.
        let mut file = tempfile::tempfile().map_err(failed)?;
        let write = |part: &[u8]| file.write_all(part).map_err(failed);
        backups::download_and_verify(common, &link, &backup, write).await?;
        file.rewind().map_err(failed)?;
        Self::from_file(file, path)
    }

    fn open(path: &Path, identity: Option<&Path>) -> Result<Self, Failure> {
        let failed =
            |e: std::io::Error| Failure::usage(format!("cannot read {}: {e}", path.display()));
        let file = File::open(path).map_err(failed)?;
        Self::from_file(age::decrypt_if_needed(file, path, identity)?, path)
    }

    fn from_file(mut file: File, path: &Path) -> Result<Self, Failure> {
        let failed =
            |e: std::io::Error| Failure::usage(format!("cannot read {}: {e}", path.display()));
        let (mut checked, mut scanner) = (
            SnapshotChecksumVerifier::default(),
            SnapshotCaScanner::default(),
        );
        let mut part = vec![0; CHUNK_SIZE];
        loop {
            let read = file.read(&mut part).map_err(failed)?;
            if read == 0 {
                break;
            }
            checked.hash_chunk(&part[..read]);
            scanner.scan_chunk(&part[..read]);
        }
        let bytes = checked.size();
        let sha256 = checked.verify_and_return_sha256().map_err(|_| {
            Failure::usage(format!(
                "{} is not a complete etcd snapshot",
                path.display()
            ))
        })?;
        Ok(Self {
            sha256,
            bytes,
            ca_fingerprints: scanner.into_ca_fingerprints(),
            encrypted: encrypted_secrets(&file),
            file,
        })
    }

    // Streams the snapshot in chunks. A read error ends the stream early; the machine then detects
    // the incomplete upload and changes nothing.
    fn chunks(&mut self) -> Result<impl Stream<Item = Vec<u8>> + Send + 'static, Failure> {
        let failed = |e: std::io::Error| {
            Failure::failed(format!(
                "cannot read the snapshot file to upload it for the etcd recovery: {e}"
            ))
        };
        self.file.rewind().map_err(failed)?;
        let file = self.file.try_clone().map_err(failed)?;
        Ok(stream::unfold(file, async |mut file| {
            let mut part = vec![0; CHUNK_SIZE];
            let read = file.read(&mut part).ok().filter(|read| *read > 0)?;
            part.truncate(read);
            Some((part, file))
        }))
    }
}
