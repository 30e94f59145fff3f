//! The `etcd backups` command, which lists the automatic etcd backups on the machines and downloads
//! a backup by name.

use std::time::Instant;

use machined_proto::v1::{EtcdBackupInfo, EtcdBackupRequest, EtcdBackupsRequest};
use serde_json::json;

use super::receive;
use crate::args::{BackupsArgs, BackupsCommand, Common, Output};
use crate::client::Link;
use crate::failure::Failure;
use crate::files::{self, NewFile};
use crate::fleet;
use crate::output::{self, table};
use crate::session::Session;
use crate::target::Target;
use crate::time;

const VERB: &str = "etcd backups";

pub(super) async fn run(
    common: &Common,
    session: &Session,
    args: BackupsArgs,
) -> Result<(), Failure> {
    match args.command {
        None => list(session, args.output).await,
        Some(BackupsCommand::Get { name, file, force }) => {
            let began = Instant::now();
            let mut new = NewFile::open(&file, force)?;
            let (link, told) = find(session, &name).await?;
            let got = get(common, &link, &told, |part| new.write(part)).await?;
            new.keep()?;
            files::print(&format!(
                "{}: {got}, in {}\n",
                file.display(),
                time::span(began.elapsed())
            ))
        }
    }
}

async fn of(session: &Session, target: &Target) -> Result<(Link, Vec<EtcdBackupInfo>), Failure> {
    let link = session.connect(target).await?;
    let mut machine = link.machine();
    let listed = link.call(VERB, machine.etcd_backups(EtcdBackupsRequest {}));
    let backups = listed.await?.backups;
    Ok((link, backups))
}

async fn list(session: &Session, output: Output) -> Result<(), Failure> {
    let outcomes = fleet::ask(session.targets()?, |target| async move {
        Ok(of(session, &target).await?.1)
    })
    .await;
    let mut all: Vec<_> = fleet::good(&outcomes)
        .flat_map(|(node, backups)| backups.iter().map(move |one| (node, one)))
        .collect();
    all.sort_by(|(_, one), (_, other)| other.name.cmp(&one.name));
    let value =
        json!({ "backups": all.iter().map(|(node, one)| shape(node, one)).collect::<Vec<_>>() });
    output::show(output.format, &value, || {
        let header = [
            "NAME", "MACHINE", "TAKEN", "REVISION", "SIZE", "PROVEN", "SENT",
        ];
        let sent = |ms: i64| match ms {
            0 => "no".to_owned(),
            ms => time::shown(ms),
        };
        let rows = all.iter().map(|(node, one)| {
            vec![
                one.name.clone(),
                (*node).to_owned(),
                time::shown(one.taken_ms),
                one.revision.to_string(),
                format!("{} MiB", one.bytes.div_ceil(super::MIB)),
                time::shown(one.proven_ms),
                sent(one.sent_ms),
            ]
        });
        table(&header, rows)
    })?;
    fleet::conclude(outcomes)
}

fn shape(node: &str, one: &EtcdBackupInfo) -> serde_json::Value {
    let moment = |ms: i64| (ms != 0).then(|| time::shown(ms));
    json!({
        "name": one.name,
        "machine": node,
        "taken": moment(one.taken_ms),
        "revision": one.revision,
        "keys": one.keys,
        "bytes": one.bytes,
        "sha256": one.sha256,
        "proven": moment(one.proven_ms),
        "sent": moment(one.sent_ms),
    })
}

/// Finds a machine that has the named backup. Searches the selected targets first, then every other
/// machine in the context.
pub(super) async fn find(session: &Session, name: &str) -> Result<(Link, EtcdBackupInfo), Failure> {
    let mut asked = Vec::new();
    let mut silent = None;
    for target in session.targets()?.into_iter().chain(session.everyone()) {
        if asked.contains(&target) {
            continue;
        }
        match of(session, &target).await {
            Ok((link, backups)) => {
                if let Some(found) = backups.into_iter().find(|one| one.name == name) {
                    return Ok((link, found));
                }
            }
            Err(failure) => silent = silent.or(Some(failure)),
        }
        asked.push(target);
    }
    let none = Failure::usage(format!(
        "no reachable machine has an etcd backup named {name}"
    ));
    let none = none.next("list the available backups: machinectl etcd backups");
    Err(match silent {
        Some(failure) => Failure {
            message: format!("{}; {}", none.message, failure.message),
            ..none
        },
        None => none,
    })
}

/// Downloads a backup into `write` and checks it against the digest that the machine recorded when
/// it verified the backup. Returns the size and digest as text.
pub(super) async fn get(
    common: &Common,
    link: &Link,
    told: &EtcdBackupInfo,
    write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<String, Failure> {
    let verb = "etcd backups get";
    let mut machine = link.machine();
    let name = told.name.clone();
    let call = machine.etcd_backup(EtcdBackupRequest { name });
    let stream = link.call(verb, call).await?;
    let (size, digest) = receive(common, link, verb, stream, write).await?;
    if digest == told.sha256 {
        Ok(format!("{size} bytes, sha256 {digest}"))
    } else {
        Err(Failure::failed(format!(
            "{}: etcd backup {} no longer matches its verified checksum, so the machine's disk may be failing; the download was discarded",
            link.target(),
            told.name
        ))
        .next("choose another backup: machinectl etcd backups"))
    }
}
