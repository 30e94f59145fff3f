//! The commands that start an etcd operation on one machine: `etcd leave`, `etcd join` and `etcd
//! recover`.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use machine_plan::backup::is_name;
use machined_proto::v1::etcd_recover_request::Part;
use machined_proto::v1::{
    EncryptedSecret, EtcdJoinRequest, EtcdLeaveRequest, EtcdRecoverRequest, EtcdRecoverResponse,
    EtcdRecoverWish,
};

use super::backups;
use super::whose::Whose;
use crate::args::{Common, RecoverArgs};
use crate::client::Link;
use crate::command;
use crate::encrypted as age;
use crate::failure::Failure;
use crate::files;
use crate::session::Session;
use crate::time;
use machine_plan::snapshot::{Checked, Encrypted, encrypted};

/// The size in bytes of each snapshot chunk that is read or uploaded.
const PART: usize = 256 << 10;

/// The slowest upload rate that the timeout for sending a snapshot allows for.
const BYTES_A_SECOND: u64 = 256 << 10;

/// Extra time for a recovery request, because the machine first queries every etcd member and waits
/// for the unreachable ones.
const SURVEY: Duration = Duration::from_secs(90);

pub(super) async fn leave(session: &Session, discard: bool, force: bool) -> Result<(), Failure> {
    let verb = "etcd leave";
    let target = session.target(verb)?;
    let link = session.connect(&target).await?;
    let mut machine = link.machine();
    let call = machine.etcd_leave(EtcdLeaveRequest { discard, force });
    let order = link.call(verb, call).await?.order;
    let (node, said) = (target.label(), session.said(&target));
    let then = if discard {
        command!("the machine will rejoin etcd with empty data. Follow it with: machinectl status --wait -n {}", said)
    } else {
        command!("the machine stays out of etcd until you run: machinectl etcd join -n {}", said)
    };
    files::print(&format!("{node}: etcd leave requested ({order}); {then}\n"))
}

pub(super) async fn join(session: &Session) -> Result<(), Failure> {
    let verb = "etcd join";
    let target = session.target(verb)?;
    let link = session.connect(&target).await?;
    let mut machine = link.machine();
    link.call(verb, machine.etcd_join(EtcdJoinRequest {}))
        .await?;
    let status = command!("machinectl status --wait -n {}", session.said(&target));
    files::print(&format!("{}: joining etcd. Follow it with: {status}\n", target.label()))
}

pub(super) async fn recover(
    common: &Common,
    session: &Session,
    args: &RecoverArgs,
) -> Result<(), Failure> {
    let verb = "etcd recover";
    let target = session.target(verb)?;
    let mut snapshot = match &args.from {
        Some(path) => Some(Snapshot::find(common, session, path, args.identity.as_deref()).await?),
        None => None,
    };
    let wish = |dry_run| EtcdRecoverWish {
        sha256: snapshot
            .as_ref()
            .map_or_else(String::new, |s| s.sha256.clone()),
        bytes: snapshot.as_ref().map_or(0, |s| s.bytes),
        dry_run,
        force: args.force,
        set_aside_by: args.from_backup.clone().unwrap_or_default(),
        authorities: snapshot
            .as_ref()
            .map_or_else(Vec::new, |s| s.authorities.clone()),
        encrypted: snapshot
            .as_ref()
            .map_or_else(Vec::new, |s| s.encrypted.clone()),
        without_key: args.without_key,
    };
    let (dry, real) = (wish(true), wish(false));
    let link = session.connect(&target).await?;
    let limit = session.limits.call + SURVEY;
    let explained = send(&link, limit, dry, stream::empty()).await?;
    for line in &explained.explanation {
        files::print(&format!("- {line}\n"))?;
    }
    if !explained.refused.is_empty() {
        return Err(Failure::failed(format!(
            "{}: {verb}: refused: {}",
            link.target(),
            explained.refused
        )));
    }
    if args.dry_run {
        return files::print("dry run: nothing was changed. To recover etcd, run the command again without --dry-run\n");
    }
    let limit = limit + Duration::from_secs(real.bytes / BYTES_A_SECOND);
    let parts = snapshot.as_mut().map(Snapshot::parts).transpose()?;
    let parts = match parts {
        Some(parts) => parts.left_stream(),
        None => stream::empty().right_stream(),
    };
    let ordered = send(&link, limit, real, parts).await?;
    let status = command!("machinectl status --wait -n {}", session.said(&target));
    let (node, order) = (target.label(), ordered.order);
    files::print(&format!("{node}: etcd recovery requested ({order}). Follow it with: {status}\n"))
}

async fn send(
    link: &Link,
    limit: Duration,
    wish: EtcdRecoverWish,
    parts: impl Stream<Item = Vec<u8>> + Send + 'static,
) -> Result<EtcdRecoverResponse, Failure> {
    let verb = "etcd recover";
    let part = |part| EtcdRecoverRequest { part: Some(part) };
    let first = stream::iter([part(Part::Wish(wish))]);
    let messages = first.chain(parts.map(move |blob| part(Part::Blob(blob))));
    let mut machine = link.machine();
    match tokio::time::timeout(limit, machine.etcd_recover(messages)).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(link.told(verb, &status)),
        Err(_) => Err(Failure::unreachable(format!(
            "{}: {verb}: no response within {}",
            link.target(),
            time::span(limit)
        ))),
    }
}

/// Extracts encrypted Secrets from a snapshot, so that the machine can check whether its keys
/// decrypt them.
fn locked(file: &File) -> Vec<EncryptedSecret> {
    let read = encrypted(|at, length| {
        let mut part = vec![0; length];
        file.read_exact_at(&mut part, at)?;
        Ok(part)
    });
    let told = |one: Encrypted| EncryptedSecret {
        name: one.name,
        value: one.value,
    };
    match read {
        Ok(found) => found.into_iter().map(told).collect(),
        Err(why) => {
            crate::tell!("cannot determine which encryption keys the snapshot's Secrets need: {why}");
            Vec::new()
        }
    }
}

/// An open etcd snapshot file whose checksum has been verified.
struct Snapshot {
    file: File,
    sha256: String,
    bytes: u64,
    authorities: Vec<String>,
    encrypted: Vec<EncryptedSecret>,
}

impl Snapshot {
    /// Opens the snapshot file at `path`. If no such file exists and `path` is a backup name,
    /// downloads that backup from a machine.
    async fn find(
        common: &Common,
        session: &Session,
        path: &Path,
        identity: Option<&Path>,
    ) -> Result<Self, Failure> {
        let name = path.to_str().filter(|name| is_name(name));
        let Some(name) = name.filter(|_| !path.exists()) else {
            return Self::open(path, identity);
        };
        let (link, told) = backups::find(session, name).await?;
        let failed = |e: std::io::Error| Failure::failed(format!("cannot store backup {name} in a temporary file: {e}"));
        // The temporary file is unnamed, so nothing is left behind even if this process is killed.
        let mut file = tempfile::tempfile().map_err(failed)?;
        let write = |part: &[u8]| file.write_all(part).map_err(failed);
        backups::get(common, &link, &told, write).await?;
        file.rewind().map_err(failed)?;
        Self::of(file, path)
    }

    fn open(path: &Path, identity: Option<&Path>) -> Result<Self, Failure> {
        let failed = |e: std::io::Error| Failure::usage(format!("cannot read {}: {e}", path.display()));
        let file = File::open(path).map_err(failed)?;
        Self::of(age::plain(file, path, identity)?, path)
    }

    fn of(mut file: File, path: &Path) -> Result<Self, Failure> {
        let failed = |e: std::io::Error| Failure::usage(format!("cannot read {}: {e}", path.display()));
        let (mut checked, mut whose) = (Checked::default(), Whose::default());
        let mut part = vec![0; PART];
        loop {
            let read = file.read(&mut part).map_err(failed)?;
            if read == 0 {
                break;
            }
            checked.push(&part[..read]);
            whose.push(&part[..read]);
        }
        let bytes = checked.size();
        let sha256 = checked
            .finish()
            .map_err(|_| Failure::usage(format!("{} is not a complete etcd snapshot", path.display())))?;
        Ok(Self {
            sha256,
            bytes,
            authorities: whose.finish(),
            encrypted: locked(&file),
            file,
        })
    }

    // Streams the snapshot in chunks. A read error ends the stream early; the machine then detects
    // the incomplete upload and changes nothing.
    fn parts(&mut self) -> Result<impl Stream<Item = Vec<u8>> + Send + 'static, Failure> {
        let failed = |e: std::io::Error| Failure::failed(format!("cannot read the snapshot: {e}"));
        self.file.rewind().map_err(failed)?;
        let file = self.file.try_clone().map_err(failed)?;
        Ok(stream::unfold(file, async |mut file| {
            let mut part = vec![0; PART];
            let read = file.read(&mut part).ok().filter(|read| *read > 0)?;
            part.truncate(read);
            Some((part, file))
        }))
    }
}
