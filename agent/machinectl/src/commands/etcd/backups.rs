//! The `etcd backups` command, which lists the automatic etcd backups on the machines and downloads
//! a backup by name.

use std::time::Instant;

use machined_proto::v1::{EtcdBackupInfo, EtcdBackupRequest, EtcdBackupsRequest};
use serde_json::json;

use crate::args::{BackupsArgs, BackupsCommand};
use crate::client::connection::ApiConnection;
use crate::client::fleet;
use crate::client::session::{GlobalArgs, Session};
use crate::client::target::{self, Target};
use crate::failure::Failure;
use crate::files::{self, AtomicFile};
use crate::operations::etcd_snapshot::receive_snapshot;
use crate::output::{self, OutputArgs, format_table};
use crate::time;

const VERB: &str = "etcd backups";

pub(super) async fn run(
    common: &GlobalArgs,
    session: &Session,
    args: BackupsArgs,
) -> Result<(), Failure> {
    match args.command {
        None => list(session, args.output).await,
        Some(BackupsCommand::Get { name, file, force }) => {
            let started = Instant::now();
            let mut new = AtomicFile::create_owner_only(&file, force)?;
            let (link, backup) = find_machine_with_backup(session, &name).await?;
            let summary =
                download_and_verify(common, &link, &backup, |chunk| new.write(chunk)).await?;
            new.commit()?;
            files::print_to_stdout(&format!(
                "{}: {summary}, in {}\n",
                file.display(),
                time::format_duration(started.elapsed())
            ))
        }
    }
}

async fn list_on_machine(
    session: &Session,
    target: &Target,
) -> Result<(ApiConnection, Vec<EtcdBackupInfo>), Failure> {
    let link = session.connect(target).await?;
    let mut machine = link.machine_client();
    let listed = link.await_response(VERB, machine.etcd_backups(EtcdBackupsRequest {}));
    let backups = listed.await?.backups;
    Ok((link, backups))
}

async fn list(session: &Session, output: OutputArgs) -> Result<(), Failure> {
    let outcomes = fleet::run_concurrently(session.targets()?, |target| async move {
        Ok(list_on_machine(session, &target).await?.1)
    })
    .await;
    let mut all: Vec<_> = fleet::successes(&outcomes)
        .flat_map(|(node, backups)| backups.iter().map(move |backup| (node, backup)))
        .collect();
    all.sort_by(|(_, backup), (_, other)| other.name.cmp(&backup.name));
    let value = json!({ "backups": all.iter().map(|(node, backup)| backup_to_json(node, backup)).collect::<Vec<_>>() });
    output::print_result(output.format, &value, || {
        let header = [
            "NAME", "MACHINE", "TAKEN", "REVISION", "SIZE", "VERIFIED", "UPLOADED",
        ];
        let format_upload_time = |ms: i64| match ms {
            0 => "no".to_owned(),
            ms => time::format_timestamp(ms),
        };
        let rows = all.iter().map(|(node, backup)| {
            vec![
                backup.name.clone(),
                (*node).to_owned(),
                time::format_timestamp(backup.taken_ms),
                backup.revision.to_string(),
                format!("{} MiB", backup.bytes.div_ceil(output::MIB)),
                time::format_timestamp(backup.proven_ms),
                format_upload_time(backup.sent_ms),
            ]
        });
        format_table(&header, rows)
    })?;
    fleet::report_failures(outcomes)
}

fn backup_to_json(node: &str, backup: &EtcdBackupInfo) -> serde_json::Value {
    let timestamp = |ms: i64| (ms != 0).then(|| time::format_timestamp(ms));
    json!({
        "name": backup.name,
        "machine": node,
        "taken": timestamp(backup.taken_ms),
        "revision": backup.revision,
        "keys": backup.keys,
        "bytes": backup.bytes,
        "sha256": backup.sha256,
        "proven": timestamp(backup.proven_ms),
        "sent": timestamp(backup.sent_ms),
    })
}

/// Finds a machine that has the named backup. Searches the selected targets first, then every other
/// machine in the context.
pub(super) async fn find_machine_with_backup(
    session: &Session,
    name: &str,
) -> Result<(ApiConnection, EtcdBackupInfo), Failure> {
    let mut searched = Vec::new();
    let mut first_failure = None;
    let known = target::resolve_targets(&[], &session.known_nodes()).unwrap_or_default();
    for target in session.targets()?.into_iter().chain(known) {
        if searched.contains(&target) {
            continue;
        }
        match list_on_machine(session, &target).await {
            Ok((link, backups)) => {
                if let Some(found) = backups.into_iter().find(|backup| backup.name == name) {
                    return Ok((link, found));
                }
            }
            Err(failure) => first_failure = first_failure.or(Some(failure)),
        }
        searched.push(target);
    }
    let not_found = Failure::usage(format!(
        "no reachable machine has an etcd backup named {name}"
    ));
    let not_found = not_found.with_next_step("list the available backups: machinectl etcd backups");
    Err(match first_failure {
        Some(failure) => Failure {
            message: format!("{}; {}", not_found.message, failure.message),
            ..not_found
        },
        None => not_found,
    })
}

/// Downloads a backup into `write` and checks it against the digest that the machine recorded when
/// it verified the backup. Returns the size and digest as text.
pub(super) async fn download_and_verify(
    common: &GlobalArgs,
    link: &ApiConnection,
    backup: &EtcdBackupInfo,
    write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<String, Failure> {
    let verb = "etcd backups get";
    let mut machine = link.machine_client();
    let name = backup.name.clone();
    let call = machine.etcd_backup(EtcdBackupRequest { name });
    let stream = link.await_response(verb, call).await?;
    let (size, digest) =
        receive_snapshot(common.request_timeout, link, verb, stream, write).await?;
    if digest == backup.sha256 {
        Ok(format!("{size} bytes, sha256 {digest}"))
    } else {
        Err(Failure::failed(format!(
            "{}: etcd backup {} no longer matches its verified checksum, so the machine's disk \
             may be failing; the download was discarded",
            link.target(),
            backup.name
        ))
        .with_next_step("choose another backup: machinectl etcd backups"))
    }
}
