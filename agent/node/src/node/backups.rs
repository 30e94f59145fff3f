//! Copies of etcd's data, as the reconciler sees them: begun here, taken and sent by units.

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

/// For so long after its start a unit may not have begun.
const BEGINS: Duration = Duration::from_secs(10);

impl Node {
    /// What there is to see. `sends`: whether the config has storage for them. What was wrong with that of another config is
    /// over.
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

    /// systemd is asked only while one runs.
    async fn runs(&self, work: &Work) -> Runs {
        let runs = work.runs();
        let running = runs.last.as_ref().filter(|run| run.ended.is_none());
        let since = running.map(|run| Duration::from_secs(run.began));
        if since.is_none_or(|began| crate::boot::uptime() <= began + BEGINS) {
            return runs;
        }
        let ended = self.systemd.has_ended(work.unit).await;
        // It may have ended while systemd was asked.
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

    /// Whether there is a proven copy here that was taken just now; if not, one is on its way. The error is why the last one failed.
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

    /// Has one taken, or sent. Nobody waits for it: its end wakes the loop.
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
            object: "a copy of its data".to_owned(),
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

/// Of one whose program has said nothing.
fn broken_off(work: &Work) -> RunEnd {
    let unit = work.unit.trim_end_matches(".service");
    let failure = |what: &str| Failure {
        why: format!("{what} was broken off: its program ended without a word"),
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
            failed: Some(failure("the copy")),
            ..end
        }
    }
}
