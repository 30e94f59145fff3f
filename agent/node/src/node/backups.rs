//! The reconciler's side of etcd backups: starts the systemd units that take and upload them, and
//! observes their results.

use std::time::Duration;

use machine_plan::backup::{BackupsSeen, Failure, RecordSeen, RunEnd, Runs};
use machine_plan::membership::MemberId;
use machine_plan::minors::{FreshCopy, fresh_copy};
use machine_plan::observed::Probe;

use crate::etcd::backup::folder::Folder;
use crate::etcd::backup::job::{Job, Work};
use crate::etcd::backup::{SENDS, TAKES};
use crate::ledger::Entry;
use crate::time::now_ms;
use crate::{Node, NodeError, facts, files};

/// How long a unit may take to start before it is checked for an early exit.
const BEGINS: Duration = Duration::from_secs(10);

impl Node {
    /// Observes the backup and upload runs. Upload results are ignored unless the config has S3
    /// storage (`uploads`), so that failures under an earlier config clear.
    pub(crate) async fn backups(&self, record: Probe<RecordSeen>, sends: bool) -> BackupsSeen {
        BackupsSeen {
            record,
            taking: self.runs(&TAKES).await,
            sending: if sends {
                self.runs(&SENDS).await
            } else {
                Runs::default()
            },
        }
    }

    /// Reads a helper's runs, and detects a process that exited without a result. systemd is
    /// queried only while a run is open.
    async fn runs(&self, work: &Work) -> Runs {
        let runs = work.runs();
        let running = runs.last.as_ref().filter(|run| run.ended.is_none());
        let since = running.map(|run| Duration::from_secs(run.began));
        if since.is_none_or(|began| crate::boot::uptime() <= began + BEGINS) {
            return runs;
        }
        let ended = self.systemd.has_ended(work.unit).await;
        // Read again, because the run may have finished during the systemd query.
        let mut runs = work.runs();
        if let Some(run) = runs.last.as_mut().filter(|run| run.ended.is_none())
            && ended
        {
            let end = broken_off(work);
            run.ended = Some(end.clone());
            runs.end = Some(end);
        }
        runs
    }

    /// Whether this machine has a verified backup that was just taken. If not, starts one unless
    /// one is running. The error is the reason why the last backup failed.
    pub async fn has_fresh_copy(&self, entry: &Entry, member: MemberId) -> Result<bool, String> {
        let last = self.runs(&TAKES).await.last;
        let copies = Folder::default().list().unwrap_or_default();
        let proven: Vec<_> = copies.iter().map(|one| one.proven).collect();
        match fresh_copy(&proven, last.as_ref(), now_ms() / 1000) {
            FreshCopy::There => Ok(true),
            FreshCopy::OnItsWay => Ok(false),
            FreshCopy::Failed(why) => Err(why),
            FreshCopy::Missing => self
                .begin_backup(entry, member, true, None)
                .await
                .map(|()| false)
                .map_err(|e| e.to_string()),
        }
    }

    /// Starts the unit that takes a backup (`take`) or uploads backups, without waiting. The unit's
    /// exit wakes the reconciler.
    pub(crate) async fn begin_backup(
        &self,
        entry: &Entry,
        member: MemberId,
        take: bool,
        over: Option<i64>,
    ) -> Result<(), NodeError> {
        let config = &entry.bundle.config;
        let secrets = entry.bundle.secrets.as_ref();
        let host = self.facts(entry);
        let by = |url: &str| machine_plan::render::proxy_for(config, &host, secrets, url);
        let job = Job::new(
            config,
            secrets,
            member,
            facts::look(config).node_ip,
            over,
            by,
        );
        let text = job.written().map_err(|error| NodeError::Etcd {
            operation: "begin",
            object: "an etcd backup".to_owned(),
            why: format!("{error:#}"),
        })?;
        let folder = Folder::default();
        folder.make().map_err(|source| NodeError::File {
            operation: "make",
            path: folder.to_string(),
            source,
        })?;
        let work = if take { &TAKES } else { &SENDS };
        files::set_note(&work.path(), text.expose())?;
        self.systemd.begin(work.unit).await
    }
}

/// Returns the result for a run whose process exited without writing one.
fn broken_off(work: &Work) -> RunEnd {
    let unit = work.unit.trim_end_matches(".service");
    let failure = |what: &str| Failure {
        why: format!("{what} was interrupted: its process exited without reporting a result"),
        next: format!("machinectl logs {unit}"),
    };
    let end = RunEnd {
        at: now_ms() / 1000,
        ..RunEnd::default()
    };
    if work.unit == SENDS.unit {
        RunEnd {
            unsent: Some(failure("sending")),
            ..end
        }
    } else {
        RunEnd {
            failed: Some(failure("the etcd backup")),
            ..end
        }
    }
}
