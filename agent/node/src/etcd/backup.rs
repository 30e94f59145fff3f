//! Takes etcd backups. Each snapshot is restored into an isolated etcd and read there, and is kept
//! only if that succeeds.
//!
//! A backup runs in its own process, `machined etcd-backup`, so that the agent does not hold the
//! memory for it and the local etcd member has priority over it. A second process, `machined
//! etcd-send`, uploads backups to S3, because an upload can take hours and must not delay the next
//! backup. The planner decides when each runs, and both report their results in files.

mod conditions;
pub mod folder;
pub mod job;
mod proof;
mod receive;
mod send;
#[cfg(test)]
pub(crate) mod tests;

use std::path::{Path, PathBuf};

use machine_plan::backup::{Failure, LastBackup, RunEnd, Taking, name, superfluous};
use machine_plan::observed::Room;

use crate::etcd::cluster::EtcdClient;
use crate::time::now_ms;
pub use conditions::conditions;
use folder::{Folder, Kept};
use job::{Job, Work};

/// The systemd unit and the files of the helper process that takes backups.
pub(crate) const TAKES: Work = Work {
    unit: "machined-etcd-backup.service",
    job: "etcd-backup.json",
    end: "etcd-backup-end.json",
};
/// The systemd unit and the files of the helper process that uploads backups.
pub(crate) const SENDS: Work = Work {
    unit: "machined-etcd-send.service",
    job: "etcd-send.json",
    end: "etcd-send-end.json",
};

const LOGS: &str = "see machinectl logs machined-etcd-backup for details; the backup is retried automatically";

/// Takes and uploads etcd backups. Tests replace the fields with their own.
pub struct Backup {
    /// The directory in which backups are stored.
    pub folder: Folder,
    /// The client that downloads the snapshot and updates the shared backup record.
    pub etcd: EtcdClient,
    /// The directory that contains `etcd`, `etcdutl` and `machined-offsite`. If it is empty, `PATH`
    /// is searched.
    pub programs: PathBuf,
    /// Returns the size and free space of the file system that would hold the given file.
    pub room: fn(&Path) -> std::io::Result<Room>,
}

impl Default for Backup {
    fn default() -> Self {
        Self {
            folder: Folder::default(),
            etcd: EtcdClient::default(),
            programs: PathBuf::new(),
            room: receive::room,
        }
    }
}

/// Implements `machined etcd-backup`: takes the backup that the job file describes, and writes the
/// result file.
pub async fn take() -> anyhow::Result<()> {
    TAKES
        .run(async |job| Backup::default().taken(job).await)
        .await
}

/// Implements `machined etcd-send`: uploads pending backups to S3, and writes the result file.
pub async fn send() -> anyhow::Result<()> {
    SENDS
        .run(async |job| Backup::default().sent(job).await)
        .await
}

impl Backup {
    /// Cleans up after any interrupted run, takes a backup and returns the outcome.
    pub async fn taken(&self, job: &Job) -> RunEnd {
        let mut end = RunEnd::default();
        if let Err(error) = self.folder.tidy() {
            end.failed = Some(failure(format!("cannot use the backup directory {}: {error}", self.folder)));
            return end;
        }
        match self.take(job).await {
            Ok(Some(name)) => tracing::info!("etcd backup {name} was taken, verified and stored"),
            Ok(None) => end.early = true,
            Err(failure) => end.failed = Some(failure),
        }
        end
    }

    /// Claims and takes a backup, and returns its name. Returns `None` if the cluster has no data
    /// yet or another machine claimed the backup first.
    async fn take(&self, job: &Job) -> Result<Option<String>, Failure> {
        let at = [job.address].into();
        let taken = now();
        let taking = Taking {
            member: job.member,
            since: taken,
        };
        let mut first = false;
        if let Some(over) = job.over {
            match self.etcd.claim_backup(&at, taking, over).await {
                Ok(Some(last)) => first = last.is_none(),
                Ok(None) => return Ok(None),
                // A full etcd database rejects writes, but that makes a backup more important, so
                // continue.
                Err(why) => tracing::warn!("cannot record the start of this backup in etcd: {why}"),
            }
        }
        let name = name(taken, &job.machine);
        let copied = self.copy(job, &name, taken, first).await;
        self.folder.forget(&name);
        let last = matches!(copied, Ok(Some(()))).then(|| LastBackup {
            name: name.clone(),
            taken,
        });
        if job.over.is_some()
            && let Err(why) = self.etcd.finish_backup(&at, job.member, last).await
        {
            tracing::warn!("cannot record the result of this backup in etcd: {why}");
        }
        Ok(copied?.map(|()| name))
    }

    async fn copy(
        &self,
        job: &Job,
        name: &str,
        taken: i64,
        first: bool,
    ) -> Result<Option<()>, Failure> {
        let part = self.folder.part(name);
        let received = receive::receive(self, job, &part).await?;
        let scratch = self.folder.scratch();
        let programs = job
            .programs
            .as_ref()
            .map_or(self.programs.as_path(), Path::new);
        let proof = proof::prove(programs, &part, &scratch, &job.first_key).await;
        let proof = proof.map_err(|error| {
            failure(format!(
                "the new etcd snapshot failed verification and was discarded: {error:#}"
            ))
        })?;
        if !proof.begun {
            let why = format!(
                "the new etcd snapshot lacks the key {}, so it does not contain a Kubernetes cluster's data",
                job.first_key
            );
            // A cluster that was just bootstrapped has no data yet.
            return if first { Ok(None) } else { Err(failure(why)) };
        }
        let kept = Kept {
            version: Kept::VERSION,
            name: name.to_owned(),
            machine: job.machine.clone(),
            taken,
            revision: proof.revision,
            keys: proof.keys,
            bytes: received.bytes,
            sha256: received.sha256,
            proven: now(),
            sent: None,
        };
        let done = self.folder.keep(&kept).and_then(|()| {
            let names: Vec<_> = self
                .folder
                .list()?
                .into_iter()
                .map(|one| one.name)
                .collect();
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            let mut gone = superfluous(&names, taken, job.keep).into_iter();
            gone.try_for_each(|name| self.folder.remove(name))
        });
        done.map_err(|error| failure(format!("cannot store backup {name} in {}: {error}", self.folder)))?;
        Ok(Some(()))
    }
}

fn failure(why: String) -> Failure {
    Failure {
        why,
        next: LOGS.to_owned(),
    }
}

fn now() -> i64 {
    now_ms() / 1000
}
