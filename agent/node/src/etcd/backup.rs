//! A copy of etcd's data: taken, restored into an etcd that nobody else knows, read there, and only then kept. A program
//! of its own for as long as that takes, `machined etcd-backup`, so that the agent keeps no memory for it and the machine's
//! member of etcd goes before it. Another, `machined etcd-send`, sends what there is to storage: that may take hours, and must
//! not keep the next copy waiting. When they run is the planner's business; what is left of them are files.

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

/// Where they are taken, and sent, by whom.
pub(crate) const TAKES: Work = Work {
    unit: "machined-etcd-backup.service",
    job: "etcd-backup.json",
    end: "etcd-backup-end.json",
};
pub(crate) const SENDS: Work = Work {
    unit: "machined-etcd-send.service",
    job: "etcd-send.json",
    end: "etcd-send-end.json",
};

const LOGS: &str = "machinectl logs machined-etcd-backup tells more; it is tried again by itself";

/// What one is taken with; tests bring their own.
pub struct Backup {
    /// Where copies are kept.
    pub folder: Folder,
    /// The way to etcd.
    pub etcd: EtcdClient,
    /// Where `etcd`, `etcdutl` and `machined-offsite` are; nowhere: on the PATH.
    pub programs: PathBuf,
    /// How much room there is beside a file.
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

/// Takes a copy as the agent has written it down, and writes down what became of it.
pub async fn take() -> anyhow::Result<()> {
    TAKES
        .run(async |job| Backup::default().taken(job).await)
        .await
}

/// Sends what there is.
pub async fn send() -> anyhow::Result<()> {
    SENDS
        .run(async |job| Backup::default().sent(job).await)
        .await
}

impl Backup {
    /// What becomes of one that is taken.
    pub async fn taken(&self, job: &Job) -> RunEnd {
        let mut end = RunEnd::default();
        if let Err(error) = self.folder.tidy() {
            end.failed = Some(failure(format!("cannot use {}: {error}", self.folder)));
            return end;
        }
        match self.take(job).await {
            Ok(Some(name)) => tracing::info!("{name} is taken, proven and kept"),
            Ok(None) => end.early = true,
            Err(failure) => end.failed = Some(failure),
        }
        end
    }

    /// Its name; none where there is nothing to copy yet, or another machine was quicker.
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
                // A database that is full takes no keys, and is worth a copy all the more.
                Err(why) => tracing::warn!("the others are not told of this copy: {why}"),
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
            tracing::warn!("the others are not told what became of this copy: {why}");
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
                "the copy that was just taken is no good, and not kept: {error:#}"
            ))
        })?;
        if !proof.begun {
            let why = format!(
                "the copy that was just taken has no {}: that is no data of Kubernetes",
                job.first_key
            );
            // A cluster that has just begun has nothing in it yet.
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
        done.map_err(|error| failure(format!("cannot keep {name} in {}: {error}", self.folder)))?;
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
