//! Uploads backups to S3 by running `machined-offsite`. The S3 client is a separate binary because
//! it is half as large as the agent.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use machine_pki::Secret;
use machine_plan::backup::{Failure, Progress, RunEnd, Sending, Store, superfluous, time_for};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use super::folder::Kept;
use super::job::Job;
use super::{Backup, now};

/// The name of the binary that uploads to S3.
const PROGRAM: &str = "machined-offsite";

/// The extra time that the uploader gets after its own deadline, in which it aborts an incomplete
/// upload and exits.
const ENDS: Duration = Duration::from_secs(300);

const UNSENT: &str =
    "check cluster.etcd.backup.s3 in the config and backupStore in the ClusterSecrets; the upload is retried automatically";

const UNPRUNED: &str = "allow the S3 access key to list and delete objects; or set cluster.etcd.backup.s3.keep to 0 and \
 add a lifecycle rule to the bucket that removes old backups";

/// Returns the remedy for a failed upload, based on the standard S3 error code in the message.
fn next_step(why: &str) -> &'static str {
    let says = |code: &str| why.contains(code);
    match () {
        () if says("RequestTimeTooSkewed") => {
            "set this machine's clock, or configure machine.network.timeServers; the upload is retried automatically"
        }
        () if says("AuthorizationHeaderMalformed") || says("PermanentRedirect") => {
            "set cluster.etcd.backup.s3.region to the bucket's region"
        }
        () => UNSENT,
    }
}

impl Backup {
    /// Uploads the pending backups, if the job has an S3 bucket, and returns the outcome.
    pub async fn sent(&self, job: &Job) -> RunEnd {
        let mut end = RunEnd::default();
        if let Some(store) = &job.store {
            match self.send(store).await {
                Ok(unpruned) => end.unpruned = unpruned,
                Err(unsent) => end.unsent = Some(unsent),
            }
        }
        end
    }

    /// Uploads pending backups, newest first because the newest is the most valuable. The list is
    /// read again after each upload to pick up new backups. Returns the pruning failure, if any.
    async fn send(&self, store: &Store) -> Result<Option<Failure>, Failure> {
        let place = &store.place;
        let failed = |name: &str, why: String| Failure {
            next: next_step(&why).to_owned(),
            why: format!("cannot upload {name} to bucket {}: {why}", place.bucket),
        };
        let mut unpruned = None;
        loop {
            let kept = self.folder.list();
            let kept = kept.map_err(|error| failed("a backup", error.to_string()))?;
            let names: Vec<_> = kept.iter().map(|copy| copy.name.as_str()).collect();
            // Skip backups that the bucket's retention limit would delete immediately.
            let vain = match place.keep {
                0 => Vec::new(),
                keep => superfluous(&names, now(), keep),
            };
            let unsent = kept
                .iter()
                .find(|copy| copy.sent.is_none() && !vain.contains(&&*copy.name));
            let Some(copy) = unsent else {
                return Ok(unpruned);
            };
            let over = self.send_one(store, copy).await;
            let over = over.map_err(|error| failed(&copy.name, format!("{error:#}")))?;
            unpruned = over.map(|why| Failure {
                why: format!("cannot delete old backups from bucket {}: {why}", place.bucket),
                next: UNPRUNED.to_owned(),
            });
            let noted = self.folder.note(&Kept {
                sent: Some(now()),
                ..copy.clone()
            });
            noted.map_err(|error| failed(&copy.name, error.to_string()))?;
        }
    }

    /// Uploads one backup. Returns the reason if old backups could not be deleted from the bucket.
    async fn send_one(&self, store: &Store, copy: &Kept) -> anyhow::Result<Option<String>> {
        let limit = time_for(copy.bytes);
        let sending = Sending {
            store: store.clone(),
            name: copy.name.clone(),
            path: self.folder.data(&copy.name).display().to_string(),
            seconds: limit.as_secs(),
        };
        let told = Secret::new(serde_json::to_string(&sending)?);
        let mut unpruned = None;
        let mut shown = 0;
        let hear = |progress| match progress {
            Progress::Sent(bytes) => {
                let tenths = bytes * 10 / copy.bytes.max(1);
                if tenths > shown {
                    shown = tenths;
                    let (done, all) = (bytes >> 20, copy.bytes >> 20);
                    tracing::info!("backup {}: uploaded {done} of {all} MiB", copy.name);
                }
            }
            Progress::Versions => tracing::info!(
                "bucket {} has versioning enabled: deleted backups use space until a lifecycle rule removes them",
                store.place.bucket
            ),
            Progress::Unpruned(why) => unpruned = Some(why),
        };
        let program = self.programs.join(PROGRAM).display().to_string();
        let done = tokio::time::timeout(limit + ENDS, told_by(&program, told, hear)).await;
        done.with_context(|| format!("{PROGRAM} did not exit in time"))??;
        tracing::info!("uploaded backup {} to bucket {}", copy.name, store.place.bucket);
        Ok(unpruned)
    }
}

/// Runs the uploader with `request` on stdin and passes its progress to `on_progress`. If it fails,
/// the error is the last line of its stderr.
async fn told_by(
    program: &str,
    told: Secret,
    mut hear: impl FnMut(Progress),
) -> anyhow::Result<()> {
    let mut child = Command::new(program)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let tell = async {
        if let Some(mut stdin) = stdin {
            // If the uploader does not read its input, it reports the cause on stderr.
            let _ = stdin.write_all(told.expose().as_bytes()).await;
        }
    };
    let heard = async {
        let Some(stdout) = stdout else { return };
        let mut lines = BufReader::new(stdout).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            // Ignore unknown lines, which a newer uploader may print.
            if let Ok(progress) = serde_json::from_str(&line) {
                hear(progress);
            }
        }
    };
    let complains = async {
        let mut said = Vec::new();
        if let Some(mut stderr) = stderr {
            let _ = stderr.read_to_end(&mut said).await;
        }
        said
    };
    let ((), (), said, status) = tokio::join!(tell, heard, complains, child.wait());
    let status = status.with_context(|| format!("cannot wait for {program} to exit"))?;
    if !status.success() {
        let said = String::from_utf8_lossy(&said);
        let last = said.lines().rfind(|line| !line.trim().is_empty());
        bail!("{}", last.unwrap_or("the uploader failed without an error message"));
    }
    Ok(())
}
